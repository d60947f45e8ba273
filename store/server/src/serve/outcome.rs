//! Converts a replica's refusals and undetermined outcomes into errors for clients.

use std::time::Duration;

use tinykv_env::is_shortage;
use tinykv_lsm::LsmError;
use tinykv_machine::raw::read::ViewError;
use tinykv_raft::GroupId;
use tinykv_replica::{BusyReason, Refusal, UndeterminedReason};

use super::routing::{RegionError, Target};

/// Suggested retry delay for a read that failed for lack of system resources.
const SHORTAGE_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The refusal of a write that was to follow a certain entry.
pub(super) const LOG_MOVED: RegionError = RegionError::Busy {
    reason: "another write has reached the region's log first",
    wait: Duration::ZERO,
};

/// Converts a replica's refusal into a region error for a request addressed to `target`.
///
/// States that last no longer than an election (a leader that is not ready or is transferring
/// leadership, a replica that is starting or stopping) are reported as "not leader" without a hint.
/// Clients then back off briefly and retry, whereas some of them would pass a busy error straight
/// to their user.
pub fn refusal_to_error(refusal: Refusal, target: &Target) -> RegionError {
    let region = target.region;
    match refusal {
        Refusal::NotLeader { leader, .. } => RegionError::NotLeader { region, leader },
        Refusal::EpochNotMatch { regions } => RegionError::EpochNotMatch { regions },
        Refusal::RegionNotFound => RegionError::RegionNotFound { region },
        Refusal::PeerMismatch { here } => RegionError::PeerMismatch {
            asked: target.peer,
            here,
        },
        Refusal::KeyNotInRegion { key, region } => RegionError::KeyNotInRegion { key, region },
        Refusal::Busy { reason, wait } => busy_error(reason, wait, region),
        Refusal::NotOpen => RegionError::NotOpen { region },
        Refusal::LogMoved => LOG_MOVED,
        Refusal::DeadlineExceeded => RegionError::Refused {
            reason: "the request's deadline passed before it was executed",
        },
        Refusal::Malformed { problem } => RegionError::Refused { reason: problem },
        // Clients take TiKV's "stale command" as undetermined, but a superseded command is never applied.
        Refusal::Superseded { .. } | Refusal::ShuttingDown | Refusal::Damaged => {
            RegionError::NotLeader {
                region,
                leader: None,
            }
        }
        Refusal::Membership(_)
        | Refusal::Split(_)
        | Refusal::Merge(_)
        | Refusal::TransferFailed => RegionError::Refused {
            reason: "only a change of membership, range or leadership can be refused like this",
        },
    }
}

fn busy_error(reason: BusyReason, wait: Duration, region: GroupId) -> RegionError {
    let reason = match reason {
        BusyReason::Uncommitted => "too many bytes of this region wait to be committed",
        BusyReason::Waiters => "too many requests wait in this region",
        BusyReason::Inbox => "too many requests wait in this store",
        BusyReason::WriteStall => "the engine is behind with its writes",
        BusyReason::DiskFull => {
            "no space is left on the store's disk; reads and deletes still work"
        }
        BusyReason::Transferring
        | BusyReason::LeaderNotReady
        | BusyReason::MembershipPending
        | BusyReason::Splitting
        | BusyReason::Merging
        | BusyReason::PeerBehind
        | BusyReason::LearnerBehind
        | BusyReason::VotersSilent
        | BusyReason::NotInService => {
            return RegionError::NotLeader {
                region,
                leader: None,
            };
        }
    };
    RegionError::Busy { reason, wait }
}

/// Returns the error for a write that may or may not have been applied.
pub fn undetermined_error(doubt: UndeterminedReason) -> RegionError {
    RegionError::Undetermined {
        reason: match doubt {
            UndeterminedReason::DeadlineExceeded => {
                "the deadline passed before the write was confirmed"
            }
            UndeterminedReason::RegionGone => {
                "the replica was removed before the write was confirmed"
            }
            UndeterminedReason::SnapshotInstalled => {
                "the replica was replaced before the write was confirmed"
            }
            UndeterminedReason::ShuttingDown => {
                "the store went down before the write was confirmed"
            }
            UndeterminedReason::Damaged => {
                "the replica was found damaged before the write was confirmed"
            }
        },
    }
}

/// Returns a retryable error for a read that failed for lack of file descriptors or memory, since
/// the data is intact. Returns `None` if a retry would not help.
pub fn retryable_read_error(unanswered: &ViewError) -> Option<RegionError> {
    match unanswered {
        ViewError::Engine(LsmError::Io { source }) if is_shortage(source) => {
            Some(RegionError::Busy {
                reason: "the store lacks file descriptors or memory to read from its disk",
                wait: SHORTAGE_RETRY_DELAY,
            })
        }
        ViewError::Abandoned => Some(RegionError::Busy {
            reason: "the read did not end before its deadline",
            wait: Duration::ZERO,
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io;

    use tinykv_raft::{EntryId, PeerId, Term};

    use super::*;

    #[test]
    fn leadership_changes_map_to_not_leader_instead_of_busy() {
        let target = Target {
            region: GroupId(7),
            ..Target::default()
        };
        let nobody = RegionError::NotLeader {
            region: GroupId(7),
            leader: None,
        };
        let wait = Duration::from_millis(20);
        let busy = |reason| refusal_to_error(Refusal::Busy { reason, wait }, &target);
        assert_eq!(busy(BusyReason::LeaderNotReady), nobody);
        assert_eq!(busy(BusyReason::Transferring), nobody);
        assert_eq!(refusal_to_error(Refusal::ShuttingDown, &target), nobody);
        assert_matches!(busy(BusyReason::Uncommitted), RegionError::Busy { .. });
        assert_matches!(busy(BusyReason::Waiters), RegionError::Busy { .. });
    }

    #[test]
    fn a_read_that_runs_out_of_file_descriptors_is_retryable() {
        // EMFILE and EIO.
        let unread = |errno| {
            let source = io::Error::from_raw_os_error(errno);
            retryable_read_error(&ViewError::Engine(LsmError::from(source)))
        };
        assert_matches!(unread(24), Some(RegionError::Busy { .. }));
        assert_eq!(unread(5), None);
    }

    #[test]
    fn refusals_keep_their_peer_and_region_ids() {
        let target = Target {
            region: GroupId(7),
            peer: PeerId(3),
            ..Target::default()
        };
        assert_eq!(
            refusal_to_error(Refusal::PeerMismatch { here: PeerId(4) }, &target),
            RegionError::PeerMismatch {
                asked: PeerId(3),
                here: PeerId(4)
            }
        );
        let by = EntryId::default();
        assert_eq!(
            refusal_to_error(Refusal::Superseded { by }, &target),
            RegionError::NotLeader {
                region: GroupId(7),
                leader: None
            }
        );
        let not_leader = Refusal::NotLeader {
            leader: None,
            term: Term(3),
        };
        assert_eq!(
            refusal_to_error(not_leader, &target),
            RegionError::NotLeader {
                region: GroupId(7),
                leader: None
            }
        );
    }
}
