//! The guarantees that each mutant breaks.

use crate::Mutant;

impl Mutant {
    /// Returns the ids of the guarantees that the mutant breaks.
    #[expect(clippy::too_many_lines, reason = "one flat match over all mutants")]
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
            Mutant::BackupPerRegion => "B3",
            Mutant::StaleRead => "C1",
            Mutant::RawLockOverlooked => "C1, C6",
            Mutant::LostRawLockPrepared => "C1, C6",
            Mutant::RangeDeleteIgnoresLocks => "W1, B2",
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
            Mutant::DamagedTailCalledTorn | Mutant::CutLogAccepted => "D5, D7",
            Mutant::ShorterLogUnnoticed => "D7",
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
            Mutant::AsyncCommitTooEarly => "T1",
            Mutant::LostPrewriteCalledRolledBack => "K8",
            Mutant::CommittedLockRolledBack => "T2",
            Mutant::BondIgnored => "C7",
            Mutant::SupportHoldDropped => "C7",
            Mutant::ClusterUnchecked => "M12",
            Mutant::AnnouncementIgnored => "A3",
            Mutant::HeartbeatBehindData => "A4",
            Mutant::SupportEpochReused => "C7",
            Mutant::BondKeptAfterTransfer => "C7, R12",
            Mutant::SupportFromReceiveTime => "C7",
            Mutant::SupportedLeaseKeptInSplit => "M4",
            Mutant::MovedWriteTrusted => "D1, R6",
            Mutant::EffectsUnchecked
            | Mutant::ExpiredHeadCompared
            | Mutant::EffectsIgnoreLock
            | Mutant::FieldExpiryIgnored
            | Mutant::UnitAnsweredEarly
            | Mutant::LateKeyUnrecorded
            | Mutant::ForgottenByOldList => "U1",
            Mutant::ReceiptUnchecked | Mutant::RepeatWithoutReceipt => "U2",
            Mutant::RevisionKept | Mutant::SweepIgnoresLock | Mutant::StalePagesTrusted => "U3",
            Mutant::WaitIgnoresSeen => "U4",
            Mutant::UndeclaredKeyUngranted => "U6",
            Mutant::JournalInLaterBatch
            | Mutant::HandOverLeftOut
            | Mutant::ChildStartsAtNewest
            | Mutant::JoinForgetsJournal
            | Mutant::SubscribedAfterSnapshot
            | Mutant::LockOnlyCommitReported
            | Mutant::WatchedIngestAccepted => "W1",
            Mutant::ExpiredDeleteRecorded | Mutant::PageRepeatsRecord | Mutant::MergeNotAwaited => {
                "W2"
            }
            Mutant::CursorAheadOfChanges | Mutant::CloneKeepsJournals => "W3",
            Mutant::CursorUnchecked
            | Mutant::GoneFromLaggingReplica
            | Mutant::TrimTakesNewest
            | Mutant::OwnJournalRemoved
            | Mutant::TailKeptOverSnapshot => "W4",
            Mutant::ResolvedWithoutCommits | Mutant::ResolvedWithoutLocks => "W5",
            Mutant::FirstKeyGranted => "W6",
            Mutant::QuestionBeforeArrival
            | Mutant::FollowerReadBeforeApplied
            | Mutant::FollowerEpochUnchecked
            | Mutant::LeaderReadsBehindFollower => "C8",
            Mutant::StalenessExceeded => "C9",
            Mutant::FollowerReadUnregistered => "T4",
            Mutant::DepartedStoreAdmitted => "D9, M7",
            Mutant::OldCopyAdmitted
            | Mutant::LostEngineIgnored
            | Mutant::SecondClusterFounded
            | Mutant::ForeignClusterJoined => "D9",
            Mutant::OldPlacementServes => "M16",
            Mutant::StoresUnasked => "M14, M16",
            Mutant::UnconfirmedVoterRemoved => "M10",
            Mutant::RoomIgnored | Mutant::LowStoreUnrelieved => "M17",
            Mutant::ConstantReserve | Mutant::FullMajorityIgnored => "D8",
            Mutant::FlushTakesAll | Mutant::CompactionOnlyWhole | Mutant::ValuesNotWeighed => "L12",
            Mutant::FailedOpenReported => "M18",
            Mutant::TokenBeforeClaim => "K9",
            Mutant::ClaimReused => "K9",
            Mutant::TokenStoredUnconditionally => "K9, K10",
            Mutant::RenewalUnconditional => "K12",
            Mutant::ReleaseUnconditional => "K12",
            Mutant::FenceCheckedEarlier => "K10",
            Mutant::LockTimedFromReply => "K13",
            Mutant::ValidationSkipsRanges => "T5",
            Mutant::ValidationIgnoresLocks => "T5",
            Mutant::ValidationNotRepeated => "T5",
            Mutant::LockNewerThanSnapshot => "T5",
            Mutant::ScanKeepsOldSnapshot => "T5",
            Mutant::TimestampsServedByCaller => "K14",
            Mutant::LateStartAccepted => "B5, B7",
            Mutant::MergeIgnoresSeries => "B5, B7",
            Mutant::PagesNotRecorded => "B5",
            Mutant::BodiesNotRecorded => "B5",
            Mutant::IngestNotRecorded => "B5",
            Mutant::ReplayRepeated => "B7",
            Mutant::ReplayNotClipped | Mutant::ReplayLosesWrite => "B7",
            Mutant::StandbyRunsUpkeep => "B7",
            Mutant::PromotionKeepsSerial => "B7",
            Mutant::UpkeepIgnoresPause => "B6",
            Mutant::SeriesSurvivesRecovery => "B8",
            Mutant::BatchOverwritten => "B5, B8",
            Mutant::CaptureBeforeAllPaused => "B6",
            Mutant::CutWithoutMajority => "B5",
            Mutant::CutCountsNewLeader => "B6",
            Mutant::CutIgnoresEpoch => "B5, B6",
            Mutant::ReplayIgnoresVersion => "B7",
            Mutant::TrimBeforeBatch => "B5",
            Mutant::BaseUsedEarly => "B8",
            Mutant::PromotionKeepsTime => "B7",
            Mutant::SwitchOverMissesRegion => "B10",
            Mutant::PromotionInMidBatch => "B7",
            Mutant::ExpiredPauseAccepted => "B6",
            Mutant::CutAtAppliedIndex => "B5",
            Mutant::CutBeforeOwnCommit => "B5",
            Mutant::CutCountsFrozenRegion => "B5",
            Mutant::RetiredJournalSkipped => "B5",
            Mutant::PrefixWithoutPrimaries => "B7",
            Mutant::FenceNeedsCut => "B11",
            Mutant::FenceClaimedUnconfirmed => "B11",
            Mutant::FenceForgotten => "B11",
            Mutant::FenceOfCopy => "B11",
            Mutant::FenceOfOldHistory => "B11",
            Mutant::FenceAbandoned => "B11",
            Mutant::CancelIgnored => "B11",
            Mutant::ForcedPromotionWaits => "B13",
            Mutant::SeriesSurvivesRollback => "B12",
            Mutant::CutHasClusterTime => "B8",
            Mutant::DistantCutAccepted => "B8",
            Mutant::StopDropsLastWrites => "B15",
            Mutant::OptionsReset => "B15",
            Mutant::LeaseTrusted => "C1, C3, M9",
            Mutant::PlacementConfirmedEarlier => "M9",
            Mutant::ReadWithoutMajority => "C1, C8",
            Mutant::OlderTermCounted => "C1, C8",
            Mutant::OtherPeerCounted => "C1, C8",
            Mutant::OldVotersCounted => "C8",
            Mutant::FrozenRegionConfirms => "C1, M5",
            Mutant::OtherLeaderConfirms => "T4",
            Mutant::LaterTermCounted => "C1, C8",
            Mutant::OneHalfCounted => "C1, C8",
            Mutant::LeaderReadBeforeApplied => "C1, C8",
            Mutant::AnswerToEarlierStart => "C1, C8",
            Mutant::MarkUnconfirmed => "M16",
            Mutant::TurnUnconfirmed => "U1",
            Mutant::SetManyByRegion => "U1",
            Mutant::RemovalByRegion => "U1",
            Mutant::ReadsUnvalidated => "U1",
            Mutant::GetManyUnvalidated => "C6",
            Mutant::PipelineUnordered => "U7",
            Mutant::BatchReadsUnvalidated => "U7",
            Mutant::WatchComparesValues => "U8",
            Mutant::WatchIgnoresEntryInFlight => "U8",
            Mutant::WatchIgnoresEarlierUnit => "U8",
            Mutant::StampIgnoresLock => "U1, C6",
            Mutant::StampIgnoresExpiry => "U1, U8",
            Mutant::StampIgnoresDroppedDelete => "U1, U8",
            Mutant::StampSurvivesRestart => "U1, U8",
            Mutant::RecordReused => "U1, C6",
        }
    }
}
