//! The reaction to each failure.
//!
//! | failure | then |
//! | --- | --- |
//! | not leader, leader known | ask the leader at once |
//! | not leader, leader unknown | wait, ask placement, pass over this peer |
//! | epoch, current regions known | take them, ask again at once |
//! | epoch, current regions unknown | forget the region, ask placement |
//! | region not ready | wait, ask placement, pass over this peer |
//! | otherwise misrouted | wait, forget the region (and the store's address), ask placement |
//! | busy | wait as long as the store asks, ask the same peer |
//! | disk full, refused, conflict with what is stored | fail |
//! | no connection | wait, ask placement, pass over this peer, forget the store's address |
//! | lost, timed out, not now, undetermined: a read | wait, ask placement, pass over this peer |
//! | the same: a write | fail: undetermined |

use std::time::Duration;

use tinykv_mutants::{Mutant, planted};

use super::call::Access;
use super::failure::{Failure, Misrouted};
use crate::routing::{Peer, Route};

/// The reaction to a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Retry at this peer immediately.
    SwitchLeader(Peer),
    /// Cache these routes and retry immediately.
    TakeRoutes(Vec<Route>),
    /// Wait, then look up the region at placement.
    Refresh {
        /// The routing information to invalidate first.
        forget: Invalidation,
    },
    /// Wait, then retry at the same peer.
    RetryHere {
        /// The minimum wait, as requested by the store.
        wait: Duration,
    },
    /// Fail: the request was definitely not applied, and retrying is useless.
    Fail,
    /// Fail: the write may have been applied.
    GiveUpUndetermined,
}

/// The routing information to invalidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Invalidation {
    /// Skip this peer, but keep the route.
    Peer,
    /// Skip this peer, and drop its store's address.
    PeerAndAddress,
    /// Drop the route.
    Route,
    /// Drop the route and the store's address.
    RouteAndAddress,
}

/// Returns the reaction to a failure, following the table in the module docs.
pub(super) fn decide(failure: &Failure, access: Access) -> Decision {
    if access == Access::Write && !failure.proves_not_applied() && !planted(Mutant::ResentInDoubt) {
        return Decision::GiveUpUndetermined;
    }
    let refresh = |forget| Decision::Refresh { forget };
    match failure {
        Failure::NotLeader {
            leader: Some(leader),
        } => Decision::SwitchLeader(*leader),
        Failure::NotLeader { leader: None } => refresh(Invalidation::Peer),
        Failure::EpochNotMatch { current } if current.is_empty() => refresh(Invalidation::Route),
        Failure::EpochNotMatch { current } => Decision::TakeRoutes(current.clone()),
        Failure::Misrouted { how, .. } => refresh(match how {
            Misrouted::StoreMismatch => Invalidation::RouteAndAddress,
            Misrouted::RegionNotInitialized => Invalidation::Peer,
            Misrouted::RegionNotFound | Misrouted::KeyNotInRegion | Misrouted::PeerMismatch => {
                Invalidation::Route
            }
        }),
        Failure::Busy { wait, .. } => Decision::RetryHere { wait: *wait },
        Failure::DiskFull { .. } | Failure::Refused { .. } | Failure::Conflict(_) => Decision::Fail,
        Failure::NotSent { .. } => refresh(Invalidation::PeerAndAddress),
        Failure::NotNow { .. }
        | Failure::Undetermined { .. }
        | Failure::Lost { .. }
        | Failure::TimedOut { .. } => refresh(Invalidation::Peer),
    }
}
