//! Failures of attempts and lookups.

use std::fmt;
use std::time::Duration;

use crate::attempts::Millis;
use crate::error::{Conflict, Doubt, Reason};
use crate::routing::{Peer, Route};

/// The reason an attempt at a store failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The peer does not lead the region.
    NotLeader {
        /// The leader, if the peer is sure.
        leader: Option<Peer>,
    },
    /// The route's epoch is stale.
    EpochNotMatch {
        /// The current regions known to the store, without leaders; may be empty.
        current: Vec<Route>,
    },
    /// The request reached the wrong store, peer or region.
    Misrouted {
        /// The kind of mismatch.
        how: Misrouted,
        /// The store's message.
        message: String,
    },
    /// The store is temporarily rejecting requests; this one was not executed.
    Busy {
        /// The resource that is exhausted.
        reason: String,
        /// The retry delay that the store requested.
        wait: Duration,
    },
    /// A disk is full; the request was not executed.
    DiskFull {
        /// A description of the full disk.
        reason: String,
    },
    /// The request itself is not acceptable; every store would refuse it.
    Refused {
        /// The store's explanation.
        message: String,
    },
    /// The stored value prevented the update when it was applied. Nothing was changed.
    Conflict(Conflict),
    /// The region is temporarily unable to serve the request. A write may or may not have been
    /// proposed.
    NotNow {
        /// The error's name.
        what: String,
    },
    /// The store itself does not know whether the write is, or will be, applied.
    Undetermined {
        /// The store's message.
        message: String,
    },
    /// Nothing was sent, because no connection could be established.
    NotSent {
        /// The connection error.
        cause: String,
    },
    /// The connection broke, or the server failed, after the request was sent.
    Lost {
        /// The underlying error.
        cause: String,
    },
    /// No response arrived in time.
    TimedOut {
        /// The time spent waiting.
        after: Duration,
    },
}

/// The kind of routing mismatch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Misrouted {
    /// The store has no peer of the region.
    RegionNotFound,
    /// The peer does not serve the region yet: it has not received the data, or the region has not
    /// yet reached its replica count.
    RegionNotInitialized,
    /// The key is not in the region.
    KeyNotInRegion,
    /// Another peer of the region is on the store.
    PeerMismatch,
    /// Another store answers at the address.
    StoreMismatch,
}

impl Failure {
    /// Returns whether this failure proves that a write was not applied and never will be (K1).
    pub fn proves_not_applied(&self) -> bool {
        match self {
            Failure::NotLeader { .. }
            | Failure::EpochNotMatch { .. }
            | Failure::Misrouted { .. }
            | Failure::Busy { .. }
            | Failure::DiskFull { .. }
            | Failure::Refused { .. }
            | Failure::Conflict(_)
            | Failure::NotSent { .. } => true,
            Failure::NotNow { .. }
            | Failure::Undetermined { .. }
            | Failure::Lost { .. }
            | Failure::TimedOut { .. } => false,
        }
    }

    /// Returns whether a store responded.
    pub fn is_answer(&self) -> bool {
        !matches!(
            self,
            Failure::NotSent { .. } | Failure::Lost { .. } | Failure::TimedOut { .. }
        )
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::NotLeader { leader: None } => write!(f, "not leader"),
            Failure::NotLeader {
                leader: Some(Peer { id, store, .. }),
            } => {
                write!(f, "not leader, the leader is peer {id} on store {store}")
            }
            Failure::EpochNotMatch { current } => {
                write!(
                    f,
                    "the region has changed ({} regions known there now)",
                    current.len()
                )
            }
            Failure::Misrouted { how, message } => write!(f, "{how}: {message}"),
            Failure::Busy { reason, wait } => write!(f, "busy ({reason}), wait {}", Millis(*wait)),
            Failure::DiskFull { reason } => write!(f, "disk full ({reason})"),
            Failure::Refused { message } => write!(f, "refused: {message}"),
            Failure::Conflict(conflict) => write!(f, "conflict: {conflict}"),
            Failure::NotNow { what } => write!(f, "cannot serve now ({what})"),
            Failure::Undetermined { message } => write!(f, "undetermined: {message}"),
            Failure::NotSent { cause } => write!(f, "cannot connect: {cause}"),
            Failure::Lost { cause } => write!(f, "connection lost: {cause}"),
            Failure::TimedOut { after } => write!(f, "no answer within {}", Millis(*after)),
        }
    }
}

impl fmt::Display for Misrouted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Misrouted::RegionNotFound => "the store has no replica of the region",
            Misrouted::RegionNotInitialized => "the region is not ready",
            Misrouted::KeyNotInRegion => "the key is not in the region",
            Misrouted::PeerMismatch => "the store has another peer of the region",
            Misrouted::StoreMismatch => "another store answers at the address",
        })
    }
}

/// The reason a lookup at placement failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupFailure {
    /// No placement member was reachable or responded in time.
    Unreachable {
        /// The underlying error.
        cause: String,
    },
    /// A member answered that it does not lead, or that there is no leader.
    NoLeader {
        /// The member's response.
        message: String,
    },
    /// Placement has no such region or store, or the cluster is not bootstrapped.
    Unknown {
        /// Placement's response.
        message: String,
    },
}

impl From<LookupFailure> for Reason {
    fn from(failure: LookupFailure) -> Reason {
        match failure {
            LookupFailure::Unreachable { cause } => Reason::PlacementUnreachable { cause },
            LookupFailure::NoLeader { message } => Reason::PlacementNoLeader { message },
            LookupFailure::Unknown { message } => Reason::Unknown { message },
        }
    }
}

impl fmt::Display for LookupFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LookupFailure::Unreachable { cause } => {
                write!(f, "placement cannot be reached: {cause}")
            }
            LookupFailure::NoLeader { message } => write!(f, "placement has no leader: {message}"),
            LookupFailure::Unknown { message } => write!(f, "placement answered: {message}"),
        }
    }
}

/// Converts an attempt's failure into the reason reported to the caller.
pub(super) fn failure_reason(failure: &Failure) -> Reason {
    match failure.clone() {
        Failure::NotLeader { .. } => Reason::NoLeader,
        Failure::EpochNotMatch { .. } | Failure::Misrouted { .. } => Reason::RegionNotFound {
            what: failure.to_string(),
        },
        Failure::Busy { reason, .. } => Reason::Busy { reason },
        Failure::DiskFull { reason } => Reason::DiskFull { reason },
        Failure::Refused { message } => Reason::Refused { message },
        Failure::Conflict(conflict) => Reason::Conflict(conflict),
        Failure::NotNow { what } | Failure::Undetermined { message: what } => {
            Reason::NotNow { what }
        }
        Failure::NotSent { cause } | Failure::Lost { cause } => Reason::StoreUnreachable { cause },
        Failure::TimedOut { .. } => Reason::StoreUnreachable {
            cause: failure.to_string(),
        },
    }
}

/// Converts an attempt's failure into the reason a write is undetermined.
pub(super) fn undetermined_reason(failure: &Failure, timeout: Duration) -> Doubt {
    match failure.clone() {
        Failure::Lost { cause } => Doubt::ConnectionLost { cause },
        Failure::TimedOut { .. } => Doubt::Deadline { after: timeout },
        Failure::Undetermined { message } => Doubt::Told { message },
        _ => Doubt::Told {
            message: failure.to_string(),
        },
    }
}
