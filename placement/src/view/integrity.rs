//! A store's report on its damage and on its searches for damage.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use tinykv_raft::{GroupId, PeerId};

/// A store's damage and its searches for damage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IntegrityStats {
    /// The peers that lack a part of their data. Unlike a peer with a damaged log, they vote.
    pub unreadable: BTreeMap<GroupId, PeerId>,
    /// The peers whose data the store has read without an error, at placement's request.
    pub intact: BTreeSet<PeerId>,
    /// The error of a damaged file that is still in use; empty if there is none.
    pub damage: String,
    /// The regions whose replicas differed when the store last compared them.
    pub different_regions: Vec<u64>,
    /// The verification of files, unless it is switched off.
    pub verification: Option<PassStats>,
    /// The comparison of replicas, unless it is switched off.
    pub comparison: Option<PassStats>,
}

/// The last complete pass of a periodic search for damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct PassStats {
    /// The time since its end, in milliseconds; `None` before the first one.
    pub age_ms: Option<u64>,
    /// The bytes verified, or the regions compared.
    pub checked: u64,
    /// The damaged files, or the regions whose replicas differ.
    pub found: u64,
    /// The regions in which a replica did not answer.
    pub skipped: u64,
    /// Whether no pass has ended for two intervals.
    pub is_overdue: bool,
}
