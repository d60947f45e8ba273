//! The list of all mutants.

/// A bug that can be planted in the production code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Term and vote are not persisted, so a restarted peer can vote or lead again in the same
    /// term.
    VoteNotPersisted,
    /// A follower acknowledges entries before they are durable. NATS JetStream did this from the
    /// start, with its default settings.
    AckBeforeFsync,
    /// A leader counts itself toward an entry's quorum before the entry is durable locally. It also
    /// applies committed entries before they are in its own log. The second safeguard alone would
    /// protect clients.
    OwnEntryBeforeFsync,
    /// Entries of earlier terms are committed by counting replicas (Raft, figure 8).
    OldTermCommittedByCount,
    /// A voter grants its vote without comparing logs.
    VoteForShorterLog,
    /// A voter that has voted in a term grants its vote to another candidate as well.
    VotedTwice,
    /// A follower keeps entries that conflict with the leader's instead of truncating them.
    ConflictKept,
    /// A follower appends entries without checking that the preceding entry matches the leader's.
    PreviousUnchecked,
    /// A learner's responses count toward a majority of voters. YugabyteDB counted the votes of
    /// non-voters.
    LearnerCounted,
    /// Half of an even number of voters counts as a majority.
    HalfIsEnough,
    /// In a joint configuration, a majority of the incoming voters alone is a quorum.
    JointHalfCounted,
    /// A read is confirmed by a heartbeat round that began before it, so a deposed leader returns
    /// stale data.
    ReadIndexReused,
    /// A new leader serves reads at its commit index before an entry of its own term is
    /// committed. etcd fixed this in 2017.
    ReadIndexBeforeOwnCommit,
    /// A read is served as soon as it is confirmed, before its read index is applied.
    ReadBeforeApplied,
    /// The lease starts when a round's acknowledgement arrives instead of when the round was sent.
    LeaseFromReceiveTime,
    /// A leader assumes that it leads until it learns otherwise, so its lease lasts until the
    /// quorum check. Some Raft libraries offer this as a fast read mode.
    LeaseWhileLeading,
    /// A new leader serves lease reads before it has applied the first entry of its own term.
    LeaseBeforeOwnEntry,
    /// The lease remains valid and published during a leadership transfer.
    LeaseKeptInTransfer,
    /// The lease lasts as long as the voters' promise not to vote, with no margin for clock drift.
    LeaseWithoutDrift,
    /// A voter grants votes during the period in which it promised not to.
    PromiseBroken,
    /// A restarted voter votes at once, though it may have promised not to before it restarted.
    PromiseForgotten,
    /// A peer installs a snapshot that is older than its applied or committed state.
    SnapshotOverNewerState,
    /// A command is applied although its region was split after the proposal. Epoch and range are
    /// checked only at proposal time.
    EpochIgnoredAtApply,
    /// A membership change does not increase the epoch.
    EpochUnraised,
    /// A compare-and-swap is evaluated against the stored state, ignoring earlier writes in the
    /// same apply batch.
    DecidedOnOldState,
    /// A caller waiting on an index receives the result of the entry applied there, even if another
    /// leader proposed that entry.
    IndexWithoutTerm,
    /// The parent's lease is renewed during a split, so the parent serves reads of keys that
    /// already belong to a child.
    ParentLeaseKeptInSplit,
    /// A split's child campaigns and votes immediately on every store, although the store may have
    /// promised the parent's leader not to.
    ChildUnbound,
    /// Replaying a split recreates a child that was already destroyed on this store.
    SplitOverTombstone,
    /// A long-delayed message recreates its recipient after that peer has been removed.
    DeadPeerRevived,
    /// A store loses its tombstones when it restarts.
    TombstonesForgotten,
    /// Tombstones are deleted as soon as they are reported to placement, although lagging peers may
    /// still contact the removed peers.
    TombstoneForgottenEarly,
    /// Installing a snapshot does not delete the data that it replaces.
    SnapshotLeavesOldKeys,
    /// A peer installs a snapshot before an applied split is flushed. After a crash, the older
    /// state is replayed over the newer one.
    SnapshotBeforeSplitFlushed,
    /// The log is truncated up to the applied index instead of the flushed index.
    LogCutToApplied,
    /// A flush records the current applied indexes instead of those of the flushed data. After a
    /// crash, entries count as applied although their data is lost.
    AppliedIndexAhead,
    /// Pending proposals are reported as rejected when leadership is lost, although the next leader
    /// may commit them. Clients have misread TiKV's `StaleCommand` in this way.
    DoubtCalledRefusal,
    /// A store proposes a request whose deadline has passed.
    ProposedAfterDeadline,
    /// A transactional read takes its snapshot without waiting for an in-flight commit that it must
    /// see.
    OpenCommitOverlooked,
    /// At the client's deadline, a store stops tracking a commit whose timestamp it chose, although
    /// the commit may still be applied.
    OpenCommitForgotten,
    /// A store ignores reads served by earlier leaders when it chooses commit timestamps.
    EarlierReadersForgotten,
    /// A store ignores the reads that it has served itself when it chooses commit timestamps.
    ReadersUnnoticed,
    /// An ordinary write changes a raw key that a transaction has locked.
    RawLockOverwritten,
    /// A read does not wait for the lock on a raw key.
    RawLockOverlooked,
    /// A lease read sees only flushed data. This bug shows without any injected fault.
    StaleRead,
    /// A backup leaves out a key that is still locked by a committed transaction.
    BackupOverlooksLock,
    /// A backup reuses a file from the previous backup, although the file lacks a version that was
    /// too new for that backup.
    BackupKeepsOutdatedFile,
    /// A backup of one moment reads each region at its own time.
    BackupPerRegion,
    /// A transaction on raw keys commits although it has lost a lock.
    LostRawLockPrepared,
    /// A range delete does not wait for the locks of transactions on raw keys.
    RangeDeleteIgnoresLocks,
    /// The record of a transaction on raw keys is removed while some of its locks remain.
    RawRecordForgottenEarly,
    /// A commit stops blocking readers before its writes are visible.
    CommitClosedEarly,
    /// A leader ignores the reads served by a region that was merged into its own.
    MergedReadersForgotten,
    /// A store chooses a commit timestamp above the requested one.
    CommitOneTooLate,
    /// A store accepts timestamps that placement has not allocated.
    FutureBelieved,
    /// A store derives commit timestamps from other computed timestamps instead of only from
    /// allocated ones.
    ComputedTimestampRaises,
    /// A historical read examines only one overwritten version.
    PastReadStopsEarly,
    /// An asynchronous commit is completed although one of its locks is missing.
    MissingLockOverlooked,
    /// The rollback of an asynchronous commit waits for its own outcome, and deadlocks.
    SettlingWaitsForItself,
    /// Compactions use the applied safe point instead of the flushed one.
    CollectedBeforeFlushed,
    /// Transaction decisions depend on records that other replicas may have garbage-collected.
    CollectedRecordsSeen,
    /// A key that is only checked for absence is not locked.
    CheckLeavesNoLock,
    /// Resolving a transaction below the safe point leaves its pessimistic lock in place.
    OldReservationStays,
    /// A long value is removed when it is overwritten instead of at the safe point.
    BodyDroppedEarly,
    /// The client retries a transaction whose outcome the stores have discarded.
    ForgottenCalledRolledBack,
    /// The client commits the secondary keys before the primary key is committed.
    SecondariesFirst,
    /// Resolving an expired pessimistic lock rolls back the prewrite lock that has replaced it.
    ReservationVerdictFinal,
    /// A new log segment is written without syncing its directory, so the file may be missing after
    /// a crash.
    LogDirectoryUnsynced,
    /// A new table is added to the MANIFEST without syncing its directory.
    TreeDirectoryUnsynced,
    /// A MANIFEST edit takes effect before it is durable.
    ManifestUnsynced,
    /// The log reports a successful sync without syncing.
    LogUnsynced,
    /// A failed log sync is retried, and the second result is trusted. PostgreSQL did this
    /// until 2018.
    FailedSyncRepeated,
    /// Running out of file descriptors while creating a spare segment is treated as a failed log
    /// sync.
    ShortageCalledFailedSync,
    /// A log sync that hits the disk quota is treated as a loss of acknowledged data.
    FullQuotaCalledFailedSync,
    /// Recovery ends the log at the highest watermark that it finds, although the last synced
    /// frames follow that watermark.
    LogEndsAtWatermark,
    /// Frames that an earlier recovery discarded reappear in the next recovery.
    CutOffComesBack,
    /// Recovery discards a last frame with a flipped bit as a torn write. Both safeguards are
    /// removed: the correction of the bit, and the watermark's file.
    DamagedTailCalledTorn,
    /// Recovery accepts a log file that was cut short. Both safeguards are removed: the check of its
    /// length, and the watermark's file.
    CutLogAccepted,
    /// A leader never probes below the index that a follower has acknowledged, so a follower whose
    /// log has become shorter never catches up.
    ShorterLogUnnoticed,
    /// A log segment is recycled while it still holds live hard states and tombstones.
    RecycledBeforeCopied,
    /// Compaction drops a tombstone although a deeper level holds an older value, so the value
    /// reappears.
    TombstoneDroppedEarly,
    /// A table's filter returns a false negative for one key in sixteen.
    FilterFalseNegative,
    /// After a restart, sequence numbers start below those in the tables, so old values hide new
    /// ones.
    SequenceRestarts,
    /// A restarted store reapplies the last entry of a group that its tree already contains, so an
    /// increment counts twice.
    AppliedTwice,
    /// The first write of a batch is skipped.
    BatchTorn,
    /// Timestamps are served from a window that was never persisted.
    TimestampBoundUnpersisted,
    /// A new leader's timestamps start at its wall clock instead of above the persisted bound.
    TimestampsFromClock,
    /// Placement's time follows the leader's wall clock directly, so a clock jump affects expiry.
    WallClockAdopted,
    /// Ids are allocated without advancing the durable counter past all of them.
    IdsUnpersisted,
    /// Placement accepts the most recent heartbeat instead of the one with the newer epoch.
    StaleHeartbeatTaken,
    /// A client resends a write that may already have been applied.
    ResentInDoubt,
    /// A scan resumes just above the boundary between two regions, and misses the key at the
    /// boundary.
    ScanSkipsBorder,
    /// The source of a merge keeps serving reads and accepting writes after its freeze was proposed
    /// and applied.
    FreezeForgotten,
    /// A merge is committed although a peer of the source lacks part of the log.
    MergedBeforeAllHaveIt,
    /// The target takes over the source's keys before the source's peer on the same store has
    /// applied its log.
    MergedWithoutSource,
    /// The source rolls back because its target has not committed the merge yet, so both the
    /// rollback and the merge may take effect.
    RolledBackUndecided,
    /// A merged peer is destroyed together with its data, which belongs to the target by then.
    MergedDataDropped,
    /// Placement forgets the address of a removed member that still has a peer in the group.
    RemovedMemberForgotten,
    /// A removed placement member is rejected and exits while its vote is still needed.
    LeavingMemberRefused,
    /// Placement's only voter is being removed, and tries to transfer leadership before its
    /// successor is a voter.
    LeftWithoutSuccessor,
    /// A commit whose outcome is unknown is answered with a plain region error.
    CommitDoubtHidden,
    /// A process with a hung or very slow disk keeps leading its groups.
    StallIgnored,
    /// The client commits asynchronously at the last region's timestamp instead of the latest one.
    AsyncCommitTooEarly,
    /// The client reports a failure although its unanswered prewrite may have committed.
    LostPrewriteCalledRolledBack,
    /// The client rolls back a lock that it meets, although the lock's transaction has committed.
    CommittedLockRolledBack,
    /// A peer votes although its store still renews its promise.
    BondIgnored,
    /// A peer votes as soon as its store has withdrawn its support, before the last promise expires.
    SupportHoldDropped,
    /// A restarted store counts its epochs from the start again.
    SupportEpochReused,
    /// A leader that abandons a transfer relies on bonds that its token has released.
    BondKeptAfterTransfer,
    /// A store counts a promise from its arrival instead of from its request.
    SupportFromReceiveTime,
    /// Support keeps renewing a parent's lease while its split is proposed.
    SupportedLeaseKeptInSplit,
    /// A replica that moves to another shard takes its unfinished writes for durable.
    MovedWriteTrusted,
    /// Effects are applied without checking the keys that were read.
    EffectsUnchecked,
    /// A check compares a value that has expired by the region's time.
    ExpiredHeadCompared,
    /// Neither the leader nor apply looks for a call's receipt.
    ReceiptUnchecked,
    /// Effects are applied to a locked key.
    EffectsIgnoreLock,
    /// Effects are applied after a hash field that they saw alive has expired.
    FieldExpiryIgnored,
    /// A collection's page changes without a new revision in its head.
    RevisionKept,
    /// A call is answered although its log entry was not applied.
    UnitAnsweredEarly,
    /// A repeated call that writes nothing leaves no receipt.
    RepeatWithoutReceipt,
    /// The pages of a locked key are swept.
    SweepIgnoresLock,
    /// A key that was locked late is missing from the committed record.
    LateKeyUnrecorded,
    /// The sweeper forgets a record after finishing the keys that it listed before the commit.
    ForgottenByOldList,
    /// A coordinator reads pages from a local replica without comparing its head.
    StalePagesTrusted,
    /// A blocked client waits for a change from the key's present state, not from what it saw.
    WaitIgnoresSeen,
    /// A script may access any key, whatever its caller's grants.
    UndeclaredKeyUngranted,
    /// A journal record is written in a later batch than its change.
    JournalInLaterBatch,
    /// A split or merge writes no hand-over into the journal that keys leave.
    HandOverLeftOut,
    /// A cursor that was handed over starts at its new journal's newest record.
    ChildStartsAtNewest,
    /// A merged region has a journal only if the merge's target had one.
    JoinForgetsJournal,
    /// A tail ignores the wake-ups that arrive while it reads, and those before it started.
    SubscribedAfterSnapshot,
    /// A commit that only locked a key is recorded as a change.
    LockOnlyCommitReported,
    /// A watched region ingests tables, which its journal does not record.
    WatchedIngestAccepted,
    /// The removal of an expired value is recorded on the replicas that still have the value.
    ExpiredDeleteRecorded,
    /// A page includes its cursor's own record.
    PageRepeatsRecord,
    /// A cursor passes a merge before the other region's cursor has reached it.
    MergeNotAwaited,
    /// A full page returns the cursor of a record that it does not include.
    CursorAheadOfChanges,
    /// A clone keeps its parent's journals.
    CloneKeepsJournals,
    /// A page is read although its cursor's record is gone.
    CursorUnchecked,
    /// A replica reports lost history without confirming that it is up to date.
    GoneFromLaggingReplica,
    /// Trimming removes the newest record of a region's own journal.
    TrimTakesNewest,
    /// A region's own journal counts as retired if it ends with a hand-over.
    OwnJournalRemoved,
    /// A tail continues although its last record is gone from the journal.
    TailKeptOverSnapshot,
    /// A resolved timestamp ignores the commits whose timestamps the leader chooses.
    ResolvedWithoutCommits,
    /// A resolved timestamp ignores locks.
    ResolvedWithoutLocks,
    /// A watcher needs a grant only on the first key of its range.
    FirstKeyGranted,
    /// A store serves a request that names another cluster.
    ClusterUnchecked,
    /// A store ignores the address that another announces, so it depends on placement to find a newcomer.
    AnnouncementIgnored,
    /// Heartbeats wait behind the entries on a slow link.
    HeartbeatBehindData,
    /// A follower serves a read with the answer to a question that was sent before the read arrived.
    QuestionBeforeArrival,
    /// A follower reads as soon as its leader has answered, before it has applied that commit index.
    FollowerReadBeforeApplied,
    /// A follower checks a read's epoch and range only before it waits, and so misses a split.
    FollowerEpochUnchecked,
    /// A leader serves lease reads before it has applied entries that its followers already show.
    LeaderReadsBehindFollower,
    /// A follower serves reads that are up to four times as stale as their bound.
    StalenessExceeded,
    /// A follower serves an MVCC read without registering its timestamp at the leader.
    FollowerReadUnregistered,
    /// Stores accept the messages of a removed store, whose vote requests recreate forgotten peers.
    DepartedStoreAdmitted,
    /// While placement is down, stores accept one that runs on an older copy of its directory.
    OldCopyAdmitted,
    /// A process starts although its engine is missing, and votes again.
    LostEngineIgnored,
    /// Placement serves from an older copy of its directories, although stores know a newer state.
    OldPlacementServes,
    /// A member learns of a newer state only from the calls of stores, and leads until then.
    StoresUnasked,
    /// An empty member founds a cluster although the processes of an existing one call it.
    SecondClusterFounded,
    /// An empty member adds itself to the first group that answers at a listed address.
    ForeignClusterJoined,
    /// A leader removes a voter without checking that a majority of the others still answers.
    UnconfirmedVoterRemoved,
    /// Placement moves a replica to a store that has no room for it.
    RoomIgnored,
    /// A store that is low on space keeps its replicas.
    LowStoreUnrelieved,
    /// The reserve is a constant, which ignores the size of a step and the contents of memtables.
    ConstantReserve,
    /// A leader accepts new data although a majority of its region's stores are full.
    FullMajorityIgnored,
    /// A flush writes all immutable memtables to one table, however large.
    FlushTakesAll,
    /// A compaction that does not fit is not divided into steps.
    CompactionOnlyWhole,
    /// Tables are cut by their own size, without the values to which they refer.
    ValuesNotWeighed,
    /// A leader that fails to open its region reports it at once, which repeats the attempt.
    FailedOpenReported,
    /// A lock's token is allocated before its key is claimed.
    TokenBeforeClaim,
    /// All claims of one acquisition are equal, so a late write of a token matches a later claim.
    ClaimReused,
    /// A lock's token is stored although its claim has expired.
    TokenStoredUnconditionally,
    /// A lock is renewed without comparing its value.
    RenewalUnconditional,
    /// A lock is released without comparing its value.
    ReleaseUnconditional,
    /// A fenced write checks its lock in an earlier request.
    FenceCheckedEarlier,
    /// A lock's lease starts when a renewal is acknowledged instead of when it was sent.
    LockTimedFromReply,
    /// A serializable commit repeats its gets, but not its scans.
    ValidationSkipsRanges,
    /// A serializable commit reads past the locks of open transactions.
    ValidationIgnoresLocks,
    /// A serializable commit does not repeat its reads after a new timestamp. Readers can also push
    /// its commit, without which it would need no second timestamp.
    ValidationNotRepeated,
    /// A serializable transaction keeps its snapshot after it has locked a key with a newer value.
    LockNewerThanSnapshot,
    /// A scan continues in the old snapshot after its transaction has moved to a newer one.
    ScanKeepsOldSnapshot,
    /// A caller's future requests the timestamps of all callers, instead of a task of the client.
    TimestampsServedByCaller,
    /// A region enters a series again, or an earlier one, on a late copy of the command.
    LateStartAccepted,
    /// Regions merge whatever their modes, and keep the higher series.
    MergeIgnoresSeries,
    /// An archive's journal lacks the pages of collections.
    PagesNotRecorded,
    /// An archive's journal lacks long transactional values.
    BodiesNotRecorded,
    /// An archive's journal lacks ingested tables.
    IngestNotRecorded,
    /// A standby applies a segment again. Neither the leader nor apply compares positions.
    ReplayRepeated,
    /// A standby region applies the whole of a range delete that exceeds it.
    ReplayNotClipped,
    /// A standby drops the last write of each segment.
    ReplayLosesWrite,
    /// A standby sweeps locks and collects pages and versions, like a primary.
    StandbyRunsUpkeep,
    /// A promoted region does not adopt the serial of the cut's locks.
    PromotionKeepsSerial,
    /// A store's background tasks propose during a pause.
    UpkeepIgnoresPause,
    /// A region that `recover` has set back continues its series.
    SeriesSurvivesRecovery,
    /// A coordinator replaces a batch that another has written.
    BatchOverwritten,
    /// Each store is captured as soon as it has paused.
    CaptureBeforeAllPaused,
    /// A leader's position counts without the terms of its voters.
    CutWithoutMajority,
    /// A leader that was elected during the pause counts for the cut.
    CutCountsNewLeader,
    /// A region that split or merged during the pause counts for the cut.
    CutIgnoresEpoch,
    /// A batch's segments are not ordered by the versions of their regions.
    ReplayIgnoresVersion,
    /// Records are trimmed before their batch exists.
    TrimBeforeBatch,
    /// A base is offered from a cut that is older than some of its parts.
    BaseUsedEarly,
    /// A promoted cluster's timestamps do not skip past those of the cut.
    PromotionKeepsTime,
    /// A switch-over seals only the first region, and its cut does not check the others.
    SwitchOverMissesRegion,
    /// A standby is promoted while only some regions have replayed a batch.
    PromotionInMidBatch,
    /// A store reports positions although its pause has expired.
    ExpiredPauseAccepted,
    /// A cut takes a leader's applied index, although a follower may have applied more.
    CutAtAppliedIndex,
    /// A cut takes a new leader's commit index before an entry of its term is committed.
    CutBeforeOwnCommit,
    /// A cut takes the position of a region that is frozen for a merge.
    CutCountsFrozenRegion,
    /// A batch lacks the records of regions that have been merged away.
    RetiredJournalSkipped,
    /// A prefix is restored without the keys that decide its locks.
    PrefixWithoutPrimaries,
    /// Only the coordinator looks for a promotion, and only after a new cut.
    FenceNeedsCut,
    /// A promotion claims to have stopped the old primary once it has raised the fence.
    FenceClaimedUnconfirmed,
    /// A store does not save that it has found its fence.
    FenceForgotten,
    /// The promotion of a past state raises the fence.
    FenceOfCopy,
    /// A cluster keeps its fence when it leaves its archive or goes back in time.
    FenceOfOldHistory,
    /// A forced promotion never raises the fence that it could not raise at once.
    FenceAbandoned,
    /// A cancelled promotion stays ordered.
    CancelIgnored,
    /// A coordinator waits for an archive that hangs.
    ForcedPromotionWaits,
    /// A cluster that has gone back in time continues its series.
    SeriesSurvivesRollback,
    /// A cut is found by placement's time instead of the wall clock.
    CutHasClusterTime,
    /// A restore takes the last earlier cut at any distance.
    DistantCutAccepted,
    /// `archive stop` does not wait for the last writes.
    StopDropsLastWrites,
    /// The options that `archive start` is not given return to their defaults.
    OptionsReset,
    /// A leader of a region or of placement reads in its lease although `lease-reads` is off.
    LeaseTrusted,
    /// A call to placement shares a confirmation that began before the call arrived.
    PlacementConfirmedEarlier,
    /// A leader's answer confirms a read without the terms of a majority.
    ReadWithoutMajority,
    /// A voter with a lower term than the leader's counts toward a read's majority, and so does one
    /// that is out of service.
    OlderTermCounted,
    /// A store's answer counts for its voter although it comes from another peer.
    OtherPeerCounted,
    /// A follower counts a read's majority among its own voters, although the leader has newer ones.
    OldVotersCounted,
    /// The leader of a region that is frozen for a merge confirms reads.
    FrozenRegionConfirms,
    /// An MVCC read that was registered as at a leader accepts another leader's confirmation.
    OtherLeaderConfirms,
    /// A voter with a higher term than the leader's counts toward a read's majority.
    LaterTermCounted,
    /// A read in a joint membership needs only a majority of the outgoing voters.
    OneHalfCounted,
    /// A confirmed leader reads before it has applied its own commit index.
    LeaderReadBeforeApplied,
    /// An answer to a question of the store's previous start confirms reads.
    AnswerToEarlierStart,
    /// A deposed leader of placement takes a store's newer mark as proof of an older copy.
    MarkUnconfirmed,
    /// A turn that proposes no entry replies without a confirmation.
    TurnUnconfirmed,
    /// `MSET` writes each region by itself.
    SetManyByRegion,
    /// `DEL` and `UNLINK` remove the keys of each region by themselves.
    RemovalByRegion,
    /// A Redis read of several regions is not validated.
    ReadsUnvalidated,
    /// `get_many` does not validate its reads of several regions.
    GetManyUnvalidated,
    /// A connection runs its commands on different regions side by side.
    PipelineUnordered,
    /// A coordinator does not validate the reads between a batch's writes.
    BatchReadsUnvalidated,
    /// `EXEC` compares only the digests of the watched keys.
    WatchComparesValues,
    /// A turn validates a watched key although an entry in flight may write it.
    WatchIgnoresEntryInFlight,
    /// `EXEC` overlooks a write by an earlier unit of its turn or transaction.
    WatchIgnoresEarlierUnit,
    /// A validation accepts a key that is locked.
    StampIgnoresLock,
    /// A validation accepts a key that has expired since its read.
    StampIgnoresExpiry,
    /// A validation accepts a missing key although the tree has dropped newer deletes.
    StampIgnoresDroppedDelete,
    /// A validation accepts a stamp of another store, or of an earlier start.
    StampSurvivesRestart,
    /// A refused transaction releases its keys, and locks them again under the same record.
    RecordReused,
}

impl Mutant {
    /// All mutants, in declaration order.
    pub const ALL: &[Mutant] = &[
        Mutant::VoteNotPersisted,
        Mutant::AckBeforeFsync,
        Mutant::OwnEntryBeforeFsync,
        Mutant::OldTermCommittedByCount,
        Mutant::VoteForShorterLog,
        Mutant::VotedTwice,
        Mutant::ConflictKept,
        Mutant::PreviousUnchecked,
        Mutant::LearnerCounted,
        Mutant::HalfIsEnough,
        Mutant::JointHalfCounted,
        Mutant::ReadIndexReused,
        Mutant::ReadIndexBeforeOwnCommit,
        Mutant::ReadBeforeApplied,
        Mutant::LeaseFromReceiveTime,
        Mutant::LeaseWhileLeading,
        Mutant::LeaseBeforeOwnEntry,
        Mutant::LeaseKeptInTransfer,
        Mutant::LeaseWithoutDrift,
        Mutant::PromiseBroken,
        Mutant::PromiseForgotten,
        Mutant::SnapshotOverNewerState,
        Mutant::EpochIgnoredAtApply,
        Mutant::EpochUnraised,
        Mutant::DecidedOnOldState,
        Mutant::IndexWithoutTerm,
        Mutant::ParentLeaseKeptInSplit,
        Mutant::ChildUnbound,
        Mutant::SplitOverTombstone,
        Mutant::DeadPeerRevived,
        Mutant::TombstonesForgotten,
        Mutant::TombstoneForgottenEarly,
        Mutant::SnapshotLeavesOldKeys,
        Mutant::SnapshotBeforeSplitFlushed,
        Mutant::LogCutToApplied,
        Mutant::AppliedIndexAhead,
        Mutant::DoubtCalledRefusal,
        Mutant::ProposedAfterDeadline,
        Mutant::OpenCommitOverlooked,
        Mutant::OpenCommitForgotten,
        Mutant::EarlierReadersForgotten,
        Mutant::ReadersUnnoticed,
        Mutant::RawLockOverwritten,
        Mutant::RawLockOverlooked,
        Mutant::StaleRead,
        Mutant::BackupOverlooksLock,
        Mutant::BackupKeepsOutdatedFile,
        Mutant::BackupPerRegion,
        Mutant::LostRawLockPrepared,
        Mutant::RangeDeleteIgnoresLocks,
        Mutant::RawRecordForgottenEarly,
        Mutant::CommitClosedEarly,
        Mutant::MergedReadersForgotten,
        Mutant::CommitOneTooLate,
        Mutant::FutureBelieved,
        Mutant::ComputedTimestampRaises,
        Mutant::PastReadStopsEarly,
        Mutant::MissingLockOverlooked,
        Mutant::SettlingWaitsForItself,
        Mutant::CollectedBeforeFlushed,
        Mutant::CollectedRecordsSeen,
        Mutant::CheckLeavesNoLock,
        Mutant::OldReservationStays,
        Mutant::BodyDroppedEarly,
        Mutant::ForgottenCalledRolledBack,
        Mutant::SecondariesFirst,
        Mutant::ReservationVerdictFinal,
        Mutant::LogDirectoryUnsynced,
        Mutant::TreeDirectoryUnsynced,
        Mutant::ManifestUnsynced,
        Mutant::LogUnsynced,
        Mutant::FailedSyncRepeated,
        Mutant::ShortageCalledFailedSync,
        Mutant::FullQuotaCalledFailedSync,
        Mutant::LogEndsAtWatermark,
        Mutant::CutOffComesBack,
        Mutant::DamagedTailCalledTorn,
        Mutant::CutLogAccepted,
        Mutant::ShorterLogUnnoticed,
        Mutant::RecycledBeforeCopied,
        Mutant::TombstoneDroppedEarly,
        Mutant::FilterFalseNegative,
        Mutant::SequenceRestarts,
        Mutant::AppliedTwice,
        Mutant::BatchTorn,
        Mutant::TimestampBoundUnpersisted,
        Mutant::TimestampsFromClock,
        Mutant::WallClockAdopted,
        Mutant::IdsUnpersisted,
        Mutant::StaleHeartbeatTaken,
        Mutant::ResentInDoubt,
        Mutant::ScanSkipsBorder,
        Mutant::FreezeForgotten,
        Mutant::MergedBeforeAllHaveIt,
        Mutant::MergedWithoutSource,
        Mutant::RolledBackUndecided,
        Mutant::MergedDataDropped,
        Mutant::RemovedMemberForgotten,
        Mutant::LeavingMemberRefused,
        Mutant::LeftWithoutSuccessor,
        Mutant::CommitDoubtHidden,
        Mutant::StallIgnored,
        Mutant::AsyncCommitTooEarly,
        Mutant::LostPrewriteCalledRolledBack,
        Mutant::CommittedLockRolledBack,
        Mutant::BondIgnored,
        Mutant::SupportHoldDropped,
        Mutant::SupportEpochReused,
        Mutant::BondKeptAfterTransfer,
        Mutant::SupportFromReceiveTime,
        Mutant::SupportedLeaseKeptInSplit,
        Mutant::MovedWriteTrusted,
        Mutant::EffectsUnchecked,
        Mutant::ExpiredHeadCompared,
        Mutant::ReceiptUnchecked,
        Mutant::EffectsIgnoreLock,
        Mutant::FieldExpiryIgnored,
        Mutant::RevisionKept,
        Mutant::UnitAnsweredEarly,
        Mutant::RepeatWithoutReceipt,
        Mutant::SweepIgnoresLock,
        Mutant::LateKeyUnrecorded,
        Mutant::ForgottenByOldList,
        Mutant::StalePagesTrusted,
        Mutant::WaitIgnoresSeen,
        Mutant::UndeclaredKeyUngranted,
        Mutant::JournalInLaterBatch,
        Mutant::HandOverLeftOut,
        Mutant::ChildStartsAtNewest,
        Mutant::JoinForgetsJournal,
        Mutant::SubscribedAfterSnapshot,
        Mutant::LockOnlyCommitReported,
        Mutant::WatchedIngestAccepted,
        Mutant::ExpiredDeleteRecorded,
        Mutant::PageRepeatsRecord,
        Mutant::MergeNotAwaited,
        Mutant::CursorAheadOfChanges,
        Mutant::CloneKeepsJournals,
        Mutant::CursorUnchecked,
        Mutant::GoneFromLaggingReplica,
        Mutant::TrimTakesNewest,
        Mutant::OwnJournalRemoved,
        Mutant::TailKeptOverSnapshot,
        Mutant::ResolvedWithoutCommits,
        Mutant::ResolvedWithoutLocks,
        Mutant::FirstKeyGranted,
        Mutant::ClusterUnchecked,
        Mutant::AnnouncementIgnored,
        Mutant::HeartbeatBehindData,
        Mutant::QuestionBeforeArrival,
        Mutant::FollowerReadBeforeApplied,
        Mutant::FollowerEpochUnchecked,
        Mutant::LeaderReadsBehindFollower,
        Mutant::StalenessExceeded,
        Mutant::FollowerReadUnregistered,
        Mutant::DepartedStoreAdmitted,
        Mutant::OldCopyAdmitted,
        Mutant::LostEngineIgnored,
        Mutant::OldPlacementServes,
        Mutant::StoresUnasked,
        Mutant::SecondClusterFounded,
        Mutant::ForeignClusterJoined,
        Mutant::UnconfirmedVoterRemoved,
        Mutant::RoomIgnored,
        Mutant::LowStoreUnrelieved,
        Mutant::ConstantReserve,
        Mutant::FullMajorityIgnored,
        Mutant::FlushTakesAll,
        Mutant::CompactionOnlyWhole,
        Mutant::ValuesNotWeighed,
        Mutant::FailedOpenReported,
        Mutant::TokenBeforeClaim,
        Mutant::ClaimReused,
        Mutant::TokenStoredUnconditionally,
        Mutant::RenewalUnconditional,
        Mutant::ReleaseUnconditional,
        Mutant::FenceCheckedEarlier,
        Mutant::LockTimedFromReply,
        Mutant::ValidationSkipsRanges,
        Mutant::ValidationIgnoresLocks,
        Mutant::ValidationNotRepeated,
        Mutant::LockNewerThanSnapshot,
        Mutant::ScanKeepsOldSnapshot,
        Mutant::TimestampsServedByCaller,
        Mutant::LateStartAccepted,
        Mutant::MergeIgnoresSeries,
        Mutant::PagesNotRecorded,
        Mutant::BodiesNotRecorded,
        Mutant::IngestNotRecorded,
        Mutant::ReplayRepeated,
        Mutant::ReplayNotClipped,
        Mutant::ReplayLosesWrite,
        Mutant::StandbyRunsUpkeep,
        Mutant::PromotionKeepsSerial,
        Mutant::UpkeepIgnoresPause,
        Mutant::SeriesSurvivesRecovery,
        Mutant::BatchOverwritten,
        Mutant::CaptureBeforeAllPaused,
        Mutant::CutWithoutMajority,
        Mutant::CutCountsNewLeader,
        Mutant::CutIgnoresEpoch,
        Mutant::ReplayIgnoresVersion,
        Mutant::TrimBeforeBatch,
        Mutant::BaseUsedEarly,
        Mutant::PromotionKeepsTime,
        Mutant::SwitchOverMissesRegion,
        Mutant::PromotionInMidBatch,
        Mutant::ExpiredPauseAccepted,
        Mutant::CutAtAppliedIndex,
        Mutant::CutBeforeOwnCommit,
        Mutant::CutCountsFrozenRegion,
        Mutant::RetiredJournalSkipped,
        Mutant::PrefixWithoutPrimaries,
        Mutant::FenceNeedsCut,
        Mutant::FenceClaimedUnconfirmed,
        Mutant::FenceForgotten,
        Mutant::FenceOfCopy,
        Mutant::FenceOfOldHistory,
        Mutant::FenceAbandoned,
        Mutant::CancelIgnored,
        Mutant::ForcedPromotionWaits,
        Mutant::SeriesSurvivesRollback,
        Mutant::CutHasClusterTime,
        Mutant::DistantCutAccepted,
        Mutant::StopDropsLastWrites,
        Mutant::OptionsReset,
        Mutant::LeaseTrusted,
        Mutant::PlacementConfirmedEarlier,
        Mutant::ReadWithoutMajority,
        Mutant::OlderTermCounted,
        Mutant::OtherPeerCounted,
        Mutant::OldVotersCounted,
        Mutant::FrozenRegionConfirms,
        Mutant::OtherLeaderConfirms,
        Mutant::LaterTermCounted,
        Mutant::OneHalfCounted,
        Mutant::LeaderReadBeforeApplied,
        Mutant::AnswerToEarlierStart,
        Mutant::MarkUnconfirmed,
        Mutant::TurnUnconfirmed,
        Mutant::SetManyByRegion,
        Mutant::RemovalByRegion,
        Mutant::ReadsUnvalidated,
        Mutant::GetManyUnvalidated,
        Mutant::PipelineUnordered,
        Mutant::BatchReadsUnvalidated,
        Mutant::WatchComparesValues,
        Mutant::WatchIgnoresEntryInFlight,
        Mutant::WatchIgnoresEarlierUnit,
        Mutant::StampIgnoresLock,
        Mutant::StampIgnoresExpiry,
        Mutant::StampIgnoresDroppedDelete,
        Mutant::StampSurvivesRestart,
        Mutant::RecordReused,
    ];

    /// Returns the mutant with this name, ignoring case.
    pub fn named(name: &str) -> Option<Mutant> {
        let mut all = Mutant::ALL.iter().copied();
        all.find(|mutant| format!("{mutant:?}").eq_ignore_ascii_case(name))
    }
}
