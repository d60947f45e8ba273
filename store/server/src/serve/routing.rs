//! The checks that every request must pass before it is served: cluster, store, peer, term, epoch
//! and range.
//!
//! The checks use the store's own view of the region ([`LocalRegion`]). They do not establish leadership
//! for safety purposes; a lease, a ReadIndex or a proposal does that. Their purpose is to redirect
//! a client with a stale view immediately, with all it needs to retry. Epoch and range are checked
//! again after a read takes its snapshot and when a command is applied.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::archive::CLOSED_REASON;
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{Peer, Region, RegionEpoch, RegionState, StoreId};

use super::admission::Overload;

/// The destination that a request is addressed to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Target {
    /// The region.
    pub region: GroupId,
    /// The region epoch known to the client. Only its version, which tracks the range, is compared.
    pub epoch: RegionEpoch,
    /// The peer that the client believes to be the leader.
    pub peer: PeerId,
    /// The store of that peer.
    pub store: StoreId,
    /// The term known to the client, or 0 if unknown.
    pub term: Term,
    /// If a follower may serve this read, the age that its data may have. Zero means linearizable.
    pub staleness_max: Option<Duration>,
}

/// This store's view of a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalRegion {
    /// The region's range, epoch and peers.
    pub state: Arc<RegionState>,
    /// The region's peer on this store.
    pub peer: PeerId,
    /// The leader, if known.
    pub leader: Option<PeerId>,
    /// The current term.
    pub term: Term,
}

/// The reason this store cannot serve a request at present. Nothing was applied, except possibly
/// for `Undetermined`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegionError {
    /// The request was addressed to a store of another cluster.
    OtherCluster {
        /// The store that the request was addressed to.
        asked: StoreId,
    },
    /// The request was addressed to another store, which no longer has this address.
    StoreNotMatch {
        /// The store that the request was addressed to.
        asked: StoreId,
        /// This store.
        here: StoreId,
    },
    /// The region has no peer on this store.
    RegionNotFound {
        /// The requested region.
        region: GroupId,
    },
    /// The request was addressed to a different peer of the region than the one on this store.
    PeerMismatch {
        /// The peer that the request was addressed to.
        asked: PeerId,
        /// The peer on this store.
        here: PeerId,
    },
    /// The client's term is more than one term behind.
    StaleCommand,
    /// Another peer is the leader, or there is no leader.
    NotLeader {
        /// The region.
        region: GroupId,
        /// The leader, if this peer reliably knows it.
        leader: Option<Peer>,
    },
    /// The client's epoch is stale: the region was split or merged.
    EpochNotMatch {
        /// The regions that currently cover the requested region's range, as far as this store
        /// knows.
        regions: Vec<Arc<Region>>,
    },
    /// The key is outside the region.
    KeyNotInRegion {
        /// The key as the client sent it.
        key: Bytes,
        /// The region.
        region: Arc<Region>,
    },
    /// The region has not yet reached its replica count, so it acknowledges no writes (F4).
    NotOpen {
        /// The region.
        region: GroupId,
    },
    /// Admission control has refused the call.
    Overloaded(Overload),
    /// An earlier copy of a long call has not finished.
    StillRunning,
    /// The call has met another temporary obstacle.
    Busy {
        /// The description of the obstacle.
        reason: &'static str,
        /// The suggested delay before a retry.
        wait: Duration,
    },
    /// The disk is full. Writes are rejected until space is available.
    DiskFull {
        /// This store.
        store: StoreId,
    },
    /// The request was rejected before it was proposed, and retrying it unchanged will not help.
    Refused {
        /// The reason, as one sentence.
        reason: &'static str,
    },
    /// The command may or may not have been applied, and may still be applied later.
    Undetermined {
        /// The reason, as one sentence.
        reason: &'static str,
    },
}

impl RegionError {
    /// The refusal of a region that is closed to clients.
    pub const CLOSED: RegionError = RegionError::Refused {
        reason: CLOSED_REASON,
    };

    /// Returns the message and the suggested delay of an error that clients receive as "busy".
    pub(crate) fn as_busy(&self) -> Option<(&'static str, Duration)> {
        match *self {
            RegionError::Overloaded(overload) => Some((overload.text(), overload.retry_delay())),
            RegionError::StillRunning => Some(("the command is still running", Duration::ZERO)),
            RegionError::Busy { reason, wait } => Some((reason, wait)),
            _ => None,
        }
    }
}

impl From<Overload> for RegionError {
    fn from(overload: Overload) -> RegionError {
        RegionError::Overloaded(overload)
    }
}

/// Checks that a leader-only request has reached the right peer.
///
/// The order of the checks matters: the first failure is the most informative one for the client.
pub fn check_leader(
    target: &Target,
    store: StoreId,
    here: Option<&LocalRegion>,
) -> Result<(), RegionError> {
    if target.store != store {
        return Err(RegionError::StoreNotMatch {
            asked: target.store,
            here: store,
        });
    }
    let here = here.ok_or(RegionError::RegionNotFound {
        region: target.region,
    })?;
    let region = &here.state.region;
    if target.peer != here.peer {
        return Err(RegionError::PeerMismatch {
            asked: target.peer,
            here: here.peer,
        });
    }
    if here.leader != Some(here.peer) {
        return Err(RegionError::NotLeader {
            region: target.region,
            leader: here.leader.and_then(|leader| region.peer(leader)),
        });
    }
    if target.term != Term(0) && here.term.0 > target.term.0.saturating_add(1) {
        return Err(RegionError::StaleCommand);
    }
    if target.epoch.version != region.epoch.version {
        return Err(RegionError::EpochNotMatch {
            regions: vec![Arc::new(region.clone())],
        });
    }
    Ok(())
}

/// Removes the leader hint from an error if the leader's store is not connected. Clients follow a
/// hint immediately, and a dead leader would cost them one of their few attempts.
pub fn without_dead_leader(
    error: RegionError,
    is_connected: impl FnOnce(StoreId) -> bool,
) -> RegionError {
    match error {
        RegionError::NotLeader { region, leader } => RegionError::NotLeader {
            region,
            leader: leader.filter(|leader| is_connected(leader.store)),
        },
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: StoreId = StoreId(1);

    fn region() -> Region {
        Region {
            id: GroupId(7),
            start: Bytes::from_static(b"b"),
            end: Bytes::from_static(b"d"),
            epoch: RegionEpoch {
                conf_ver: 4,
                version: 3,
            },
            peers: vec![
                Peer::voter(PeerId(11), STORE),
                Peer::voter(PeerId(12), StoreId(2)),
            ],
        }
    }

    fn here() -> LocalRegion {
        LocalRegion {
            state: Arc::new(RegionState {
                region: region(),
                open: true,
                machine: Bytes::new(),
                ..RegionState::default()
            }),
            peer: PeerId(11),
            leader: Some(PeerId(11)),
            term: Term(6),
        }
    }

    fn target() -> Target {
        Target {
            region: GroupId(7),
            epoch: RegionEpoch {
                conf_ver: 4,
                version: 3,
            },
            peer: PeerId(11),
            store: STORE,
            term: Term(0),
            staleness_max: None,
        }
    }

    /// Each row holds a deviation from a valid request and the expected result.
    #[test]
    fn check_leader_reports_the_first_mismatch() {
        type Row = (
            &'static str,
            fn(&mut Target, &mut LocalRegion),
            Result<(), RegionError>,
        );
        let rows: Vec<Row> = vec![
            ("all is right", |_, _| {}, Ok(())),
            (
                "another store",
                |target, _| {
                    target.store = StoreId(9);
                    target.peer = PeerId(99);
                },
                Err(RegionError::StoreNotMatch {
                    asked: StoreId(9),
                    here: STORE,
                }),
            ),
            (
                "another peer",
                |target, here| {
                    target.peer = PeerId(10);
                    here.leader = None;
                },
                Err(RegionError::PeerMismatch {
                    asked: PeerId(10),
                    here: PeerId(11),
                }),
            ),
            (
                "a leader elsewhere",
                |target, here| {
                    here.leader = Some(PeerId(12));
                    target.epoch.version = 1;
                },
                Err(RegionError::NotLeader {
                    region: GroupId(7),
                    leader: Some(Peer::voter(PeerId(12), StoreId(2))),
                }),
            ),
            (
                "no leader",
                |_, here| here.leader = None,
                Err(RegionError::NotLeader {
                    region: GroupId(7),
                    leader: None,
                }),
            ),
            (
                "a leader that is no member any more is no hint",
                |_, here| here.leader = Some(PeerId(13)),
                Err(RegionError::NotLeader {
                    region: GroupId(7),
                    leader: None,
                }),
            ),
            ("the term before", |target, _| target.term = Term(5), Ok(())),
            ("a later term", |target, _| target.term = Term(8), Ok(())),
            (
                "two terms ago",
                |target, _| target.term = Term(4),
                Err(RegionError::StaleCommand),
            ),
            (
                "other members only",
                |target, _| target.epoch.conf_ver = 1,
                Ok(()),
            ),
            (
                "an older range",
                |target, _| target.epoch.version = 2,
                Err(RegionError::EpochNotMatch {
                    regions: vec![Arc::new(region())],
                }),
            ),
            (
                "a newer range",
                |target, _| target.epoch.version = 4,
                Err(RegionError::EpochNotMatch {
                    regions: vec![Arc::new(region())],
                }),
            ),
        ];
        for (what, change, expected) in rows {
            let (mut target, mut here) = (target(), here());
            change(&mut target, &mut here);
            assert_eq!(
                check_leader(&target, STORE, Some(&here)),
                expected,
                "{what}"
            );
        }
    }

    #[test]
    fn an_unreachable_leader_is_omitted_from_the_hint() {
        let named = RegionError::NotLeader {
            region: GroupId(7),
            leader: Some(Peer::voter(PeerId(12), StoreId(2))),
        };
        let nobody = RegionError::NotLeader {
            region: GroupId(7),
            leader: None,
        };
        let told = |up| without_dead_leader(named.clone(), |store| up && store == StoreId(2));
        assert_eq!(told(true), named);
        assert_eq!(told(false), nobody);
        let other = RegionError::StaleCommand;
        assert_eq!(without_dead_leader(other.clone(), |_| false), other);
    }

    #[test]
    fn a_missing_region_returns_region_not_found() {
        assert_eq!(
            check_leader(&target(), STORE, None),
            Err(RegionError::RegionNotFound { region: GroupId(7) })
        );
    }
}
