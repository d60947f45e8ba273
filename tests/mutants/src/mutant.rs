//! Every mistake there is.

/// A mistake that can be planted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Term and vote are not written: after a restart the same peer votes, or leads, again in the
    /// same term.
    VoteNotPersisted,
    /// A follower acknowledges entries that its disk does not hold yet. NATS JetStream did, for
    /// its whole life with default settings.
    AckBeforeFsync,
    /// A leader counts itself among those that hold an entry before its own disk does, and
    /// applies what is committed before it is in its own log. The second guard alone would keep
    /// clients from harm.
    OwnEntryBeforeFsync,
    /// Entries of earlier terms are committed by counting who holds them (Raft, figure 8).
    OldTermCommittedByCount,
    /// A voter grants its vote without comparing logs.
    VoteForShorterLog,
    /// A voter that has voted in a term grants its vote to another candidate as well.
    VotedTwice,
    /// A follower keeps entries that conflict with the leader's instead of cutting them off.
    ConflictKept,
    /// A follower appends entries behind an entry that is not the one the leader has there.
    PreviousUnchecked,
    /// What a learner says counts towards a majority of voters. YugabyteDB counted votes of non-
    /// voters.
    LearnerCounted,
    /// Half of an even number of voters counts as a majority.
    HalfIsEnough,
    /// In a joint configuration the majority of the voters to be decides alone.
    JointHalfCounted,
    /// A read is confirmed by a round that began before it. A deposed leader answers with what
    /// was true once.
    ReadIndexReused,
    /// A new leader serves reads at its commit index before an entry of its own term is
    /// committed. etcd fixed this in 2017.
    ReadIndexBeforeOwnCommit,
    /// A read is served as soon as it is confirmed, before what it has to see is applied.
    ReadBeforeApplied,
    /// The lease is counted from when the echo arrived instead of from when the round was sent.
    LeaseFromReceiveTime,
    /// A leader takes itself for one as long as nobody told it otherwise: its lease lasts until
    /// the check of the quorum. Raft libraries offer that as a fast way to read.
    LeaseWhileLeading,
    /// A new leader reads in its lease before it has applied the first entry of its own term.
    LeaseBeforeOwnEntry,
    /// The lease goes on while leadership is handed over, and is still published.
    LeaseKeptInTransfer,
    /// The lease is as long as the promise, as if all clocks ran equally fast.
    LeaseWithoutDrift,
    /// A voter grants votes within the time it promised not to.
    PromiseBroken,
    /// A restarted voter votes at once, though it may have promised not to before it restarted.
    PromiseForgotten,
    /// A peer takes a snapshot that is older than what it has applied or committed.
    SnapshotOverNewerState,
    /// A command is applied although its region was split after it was proposed. Epoch and range
    /// are checked at propose alone.
    EpochIgnoredAtApply,
    /// A change of membership does not raise the epoch.
    EpochUnraised,
    /// A compare-and-swap is decided on what was stored before the run that applies it, without
    /// the writes of the run.
    DecidedOnOldState,
    /// Whoever waits for an index is given the answer of whatever is applied there, though
    /// another leader proposed it.
    IndexWithoutTerm,
    /// The parent's lease is renewed while it splits, so that it reads what already belongs to a
    /// child.
    ParentLeaseKeptInSplit,
    /// The child of a split campaigns at birth wherever it is, and votes, though its store may
    /// owe the parent's leader a promise.
    ChildUnbound,
    /// A split that is replayed gives birth again to a child that is dead here.
    SplitOverTombstone,
    /// A message that was under way for long brings back the peer it was meant for, which has
    /// been removed since.
    DeadPeerRevived,
    /// A restarted store has forgotten which peers are dead.
    TombstonesForgotten,
    /// Tombstones go as soon as placement is told of them, though peers that lag may still call the dead.
    TombstoneForgottenEarly,
    /// Installing a snapshot deletes nothing of what was there before.
    SnapshotLeavesOldKeys,
    /// A peer takes a snapshot while a split that it applied is not flushed yet: after a crash an
    /// older state replays over a newer one.
    SnapshotBeforeSplitFlushed,
    /// The log is cut up to what is applied instead of what the tree has flushed.
    LogCutToApplied,
    /// A flush writes down the applied indexes of now instead of those of what it flushes: after
    /// a crash, entries count as applied whose data is gone.
    AppliedIndexAhead,
    /// When leadership is lost, what was proposed is called refused, though the next leader may
    /// commit it. TiKV's StaleCommand was taken for that by clients.
    DoubtCalledRefusal,
    /// A store proposes a request whose deadline has passed.
    ProposedAfterDeadline,
    /// A reader of a transaction takes its snapshot although a commit that it has to see is about to be
    /// applied.
    OpenCommitOverlooked,
    /// A commit whose timestamp a store has chosen is forgotten at its client's deadline, though it may yet
    /// be applied.
    OpenCommitForgotten,
    /// A store chooses commit timestamps without regard to readers whom earlier leaders have served.
    EarlierReadersForgotten,
    /// A store chooses commit timestamps without regard to its own readers.
    ReadersUnnoticed,
    /// An ordinary write changes a raw key that a transaction has locked.
    RawLockOverwritten,
    /// A read does not wait for the lock on a raw key.
    RawLockOverlooked,
    /// A read in the lease sees only what is flushed. It needs no fault to show.
    StaleRead,
    /// A backup leaves out a key that is still locked by a committed transaction.
    BackupOverlooksLock,
    /// A backup keeps a file that lacks a version which was too new for the backup before.
    BackupKeepsOutdatedFile,
    /// A transaction on raw keys commits although it has lost a lock.
    LostRawLockPrepared,
    /// The record of a transaction on raw keys is removed while some of its locks are left.
    RawRecordForgottenEarly,
    /// A commit stops holding readers back before its writes can be read.
    CommitClosedEarly,
    /// A leader disregards the readers of a region that was merged into its own.
    MergedReadersForgotten,
    /// A store chooses a commit timestamp above the one that was asked for.
    CommitOneTooLate,
    /// A store believes timestamps that placement has not given out.
    FutureBelieved,
    /// A store computes commit timestamps upon computed ones.
    ComputedTimestampRaises,
    /// A read of the past looks at one replaced version only.
    PastReadStopsEarly,
    /// An asynchronous commit is completed although one of its locks is missing.
    MissingLockOverlooked,
    /// The rollback of an asynchronous commit asks for the very decision that it is.
    SettlingWaitsForItself,
    /// Compactions go by the applied safe point instead of the flushed one.
    CollectedBeforeFlushed,
    /// Decisions see records that other replicas may have dropped.
    CollectedRecordsSeen,
    /// A key that is only checked to be missing gets no lock.
    CheckLeavesNoLock,
    /// The verdict on a transaction below the safe point leaves its pessimistic lock.
    OldReservationStays,
    /// A long value is removed when it is replaced, not at the safe point.
    BodyDroppedEarly,
    /// The client runs a transaction again whose fate the stores have forgotten.
    ForgottenCalledRolledBack,
    /// The client commits the other keys before the primary has decided.
    SecondariesFirst,
    /// The verdict on an expired pessimistic lock rolls back the prewritten lock that has replaced it.
    ReservationVerdictFinal,
    /// A new segment of the log is written without its directory being synced: its name may be
    /// gone after a crash.
    LogDirectoryUnsynced,
    /// A new table is named in the MANIFEST without its directory being synced.
    TreeDirectoryUnsynced,
    /// An edit of the MANIFEST is in force before it is durable.
    ManifestUnsynced,
    /// The log does not sync, and says that it did.
    LogUnsynced,
    /// A failed sync of the log is repeated, and what the second one says is believed. PostgreSQL
    /// did until 2018.
    FailedSyncRepeated,
    /// A spare segment that cannot be made, for want of a file descriptor, counts as a failed sync
    /// of the log.
    ShortageCalledFailedSync,
    /// A sync of the log that found the quota full counts as one that broke a promise.
    FullQuotaCalledFailedSync,
    /// Recovery ends the log at the highest watermark it finds, though what was synced last lies
    /// behind it.
    LogEndsAtWatermark,
    /// Frames that an earlier recovery cut off count again in the next one.
    CutOffComesBack,
    /// A log segment is recycled while hard states and tombstones in it are alive.
    RecycledBeforeCopied,
    /// Compaction drops a delete though an older value lies deeper: the value comes back.
    TombstoneDroppedEarly,
    /// A filter says of one key in sixteen that it is not in a table, though it is.
    FilterFalseNegative,
    /// After a restart sequence numbers begin anew, below those in the tables: old values hide
    /// new ones.
    SequenceRestarts,
    /// A restarted store applies the last entry again that its tree has of a group: a counter
    /// counts it twice.
    AppliedTwice,
    /// Of a batch of writes the first one is left out.
    BatchTorn,
    /// Timestamps are served from a window that was never written down.
    TimestampBoundUnpersisted,
    /// A new leader's timestamps begin at its wall clock, not above what was saved.
    TimestampsFromClock,
    /// Placement's time is whatever the leader's wall clock shows: one that jumps takes expiry along.
    WallClockAdopted,
    /// Ids are handed out without moving the durable counter past all of them.
    IdsUnpersisted,
    /// Placement believes whoever spoke last, not whoever has the newer epoch.
    StaleHeartbeatTaken,
    /// A client sends a write again although nobody knows whether it was applied.
    ResentInDoubt,
    /// A scan goes on just above the border of two regions, and misses the key that stands there.
    ScanSkipsBorder,
    /// The source of a merge goes on serving and accepting after its freeze was proposed and applied.
    FreezeForgotten,
    /// A merge is committed though a peer of the source lacks a part of its log.
    MergedBeforeAllHaveIt,
    /// The target takes over the source's keys here without waiting until the source here has applied
    /// its log.
    MergedWithoutSource,
    /// The source thaws because its target has not committed the merge yet: both may come to pass.
    RolledBackUndecided,
    /// A peer that was merged into another is destroyed with the data, which is the other's by now.
    MergedDataDropped,
    /// Nobody knows any more where a member of placement is that was removed, though it has a peer still.
    RemovedMemberForgotten,
    /// A member of placement that was removed is refused, and ends, while its vote is still needed.
    LeavingMemberRefused,
    /// The only voter of placement hands over, because it is to leave, before its successor votes.
    LeftWithoutSuccessor,
    /// A commit whose outcome is unknown is answered with a plain region error.
    CommitDoubtHidden,
    /// A process whose disk hangs or crawls keeps its leaderships.
    StallIgnored,
}

impl Mutant {
    /// All of them.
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
        Mutant::LostRawLockPrepared,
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
    ];

    /// The mutant of this name, in whichever case.
    pub fn named(name: &str) -> Option<Mutant> {
        let mut all = Mutant::ALL.iter().copied();
        all.find(|mutant| format!("{mutant:?}").eq_ignore_ascii_case(name))
    }

    /// The promises it breaks, by their ids in the contract.
    pub fn breaks(self) -> &'static str {
        match self {
            Mutant::VoteNotPersisted => "D1, R5",
            Mutant::AckBeforeFsync | Mutant::OwnEntryBeforeFsync => "D1, R6",
            Mutant::OldTermCommittedByCount => "R7",
            Mutant::VoteForShorterLog => "R3",
            Mutant::VotedTwice => "R1, R5",
            Mutant::ConflictKept | Mutant::PreviousUnchecked => "R2",
            Mutant::LearnerCounted => "R6, R8",
            Mutant::HalfIsEnough => "R1, R6",
            Mutant::JointHalfCounted => "R6, M11",
            Mutant::ReadIndexReused => "R10, C2",
            Mutant::ReadIndexBeforeOwnCommit | Mutant::ReadBeforeApplied => "R10",
            Mutant::LeaseFromReceiveTime
            | Mutant::LeaseWhileLeading
            | Mutant::PromiseBroken
            | Mutant::PromiseForgotten => "C2, M3",
            Mutant::LeaseBeforeOwnEntry => "C2, R10",
            Mutant::LeaseKeptInTransfer => "R12, M3",
            Mutant::LeaseWithoutDrift => "C2, C3",
            Mutant::SnapshotOverNewerState => "R9",
            Mutant::EpochIgnoredAtApply => "M2, K6",
            Mutant::EpochUnraised => "M1, M2",
            Mutant::DecidedOnOldState => "C1, R4",
            Mutant::IndexWithoutTerm => "F1, K1",
            Mutant::ParentLeaseKeptInSplit | Mutant::ChildUnbound => "M3, M4",
            Mutant::SplitOverTombstone => "M4, M7",
            Mutant::DeadPeerRevived
            | Mutant::TombstonesForgotten
            | Mutant::TombstoneForgottenEarly => "M7",
            Mutant::SnapshotLeavesOldKeys => "R4, L10",
            Mutant::SnapshotBeforeSplitFlushed => "M4, D3",
            Mutant::LogCutToApplied => "D1, D3",
            Mutant::AppliedIndexAhead => "D3, L1",
            Mutant::DoubtCalledRefusal => "F1, K2",
            Mutant::ProposedAfterDeadline => "K4",
            Mutant::OpenCommitOverlooked
            | Mutant::OpenCommitForgotten
            | Mutant::EarlierReadersForgotten
            | Mutant::ReadersUnnoticed => "T1, C5",
            Mutant::RawLockOverwritten => "C1, C6",
            Mutant::BackupOverlooksLock | Mutant::BackupKeepsOutdatedFile => "B2",
            Mutant::StaleRead => "C1",
            Mutant::RawLockOverlooked => "C1, C6",
            Mutant::LostRawLockPrepared => "C1, C6",
            Mutant::RawRecordForgottenEarly => "C1, C6",
            Mutant::CommitClosedEarly => "X1",
            Mutant::MergedReadersForgotten => "X1",
            Mutant::CommitOneTooLate => "X4",
            Mutant::FutureBelieved => "X4",
            Mutant::ComputedTimestampRaises => "X4",
            Mutant::PastReadStopsEarly => "T1",
            Mutant::MissingLockOverlooked => "X3",
            Mutant::SettlingWaitsForItself => "X6",
            Mutant::CollectedBeforeFlushed => "X5",
            Mutant::CollectedRecordsSeen => "X5",
            Mutant::CheckLeavesNoLock => "X3",
            Mutant::OldReservationStays => "X3",
            Mutant::BodyDroppedEarly => "X2, X5",
            Mutant::ForgottenCalledRolledBack => "X3",
            Mutant::SecondariesFirst => "X3",
            Mutant::ReservationVerdictFinal => "X3",
            Mutant::LogDirectoryUnsynced | Mutant::TreeDirectoryUnsynced => "D2",
            Mutant::ManifestUnsynced => "D3, L5",
            Mutant::LogUnsynced => "D1",
            Mutant::FailedSyncRepeated => "D4",
            Mutant::ShortageCalledFailedSync | Mutant::FullQuotaCalledFailedSync => "D4, D8",
            Mutant::LogEndsAtWatermark => "D1, D5",
            Mutant::CutOffComesBack => "D3, D5",
            Mutant::RecycledBeforeCopied => "D3",
            Mutant::TombstoneDroppedEarly | Mutant::FilterFalseNegative => "L2",
            Mutant::SequenceRestarts => "L4",
            Mutant::TimestampBoundUnpersisted | Mutant::IdsUnpersisted => "M9",
            Mutant::TimestampsFromClock => "M9, C3",
            Mutant::WallClockAdopted => "C3",
            Mutant::StaleHeartbeatTaken => "M8, M1",
            Mutant::AppliedTwice => "D3, L1",
            Mutant::BatchTorn => "C1, L1",
            Mutant::ResentInDoubt => "K2, K4",
            Mutant::ScanSkipsBorder => "C4",
            Mutant::FreezeForgotten => "M3, M5",
            Mutant::MergedBeforeAllHaveIt
            | Mutant::MergedWithoutSource
            | Mutant::RolledBackUndecided
            | Mutant::MergedDataDropped => "M5",
            Mutant::RemovedMemberForgotten
            | Mutant::LeavingMemberRefused
            | Mutant::LeftWithoutSuccessor => "R11",
            Mutant::CommitDoubtHidden => "K1, K8",
            Mutant::StallIgnored => "A2",
        }
    }
}
