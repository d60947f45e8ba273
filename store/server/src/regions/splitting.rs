//! Splits the regions that this store leads, on the request of placement or a client, or because of
//! their size.
//!
//! All three use the same procedure ([`Splitter::split`]): the keys are validated or chosen,
//! placement allocates ids for the new regions and peers, the leader executes the split, and all
//! parts are reported to placement at once. Each region has at most one split in progress. Nothing
//! here retries, because placement repeats its orders and oversized regions are measured again.
//!
//! * [`middle`]: finds a key that divides a region roughly in half.
//! * `separator`: shortens a chosen boundary, so that it shows no more of a key than it must.
//! * [`sizes`]: detects regions that have grown too large.
//! * [`tag`]: keeps tagged keys together, unless a split key is named explicitly.

pub mod middle;
mod separator;
pub mod sizes;
pub mod tag;
mod unit_spans;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_keys::{KeyView, RoutingKey};
use tinykv_lsm::{Lsm, LsmError};
use tinykv_machine::space;
use tinykv_proto::metapb;
use tinykv_proto::pdpb::{self, SplitRefusal};
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{
    AdminAction, Answer, Outcome, Refusal, Region, RegionEpoch, SplitIds, UndeterminedReason,
};

use super::changed::ChangedRegions;
use crate::context::convert::region_to_proto;
use crate::context::placement::CallError;
use crate::context::platform::Platform;

pub use pdpb::SplitReason;

/// Maximum number of keys that the leader accepts in one split.
pub const KEYS_MAX: usize = 64;

/// The points at which to split a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SplitPoints {
    /// Before these routing keys, in any order.
    At(Vec<Bytes>),
    /// Before each of these routing keys or, if that would divide a tag, at the edge of the tag.
    Near(Vec<RoutingKey>),
    /// Near the middle of the region by size.
    Middle,
    /// Like `Middle`, but not if Redis units often cross that boundary.
    UncrossedMiddle,
}

/// The reason a region was not split.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SplitError {
    /// See [`SplitPoints::UncrossedMiddle`].
    #[error("Redis commands use keys on both sides of its middle")]
    Crossed,
    /// An earlier split of the region is still in progress.
    #[error("a split of this region is in progress")]
    InProgress,
    /// This store does not lead the region.
    #[error("this store does not lead the region")]
    NotLeader,
    /// The region has changed since the split was requested.
    #[error("the region has changed since the request")]
    EpochNotMatch(Arc<Region>),
    /// No split key was given.
    #[error("no split key is named; name at least one")]
    NoKey,
    /// See [`KEYS_MAX`].
    #[error("{0} split keys are named, {KEYS_MAX} are allowed at once")]
    TooManyKeys(usize),
    /// The split key belongs to another region.
    #[error("the split key `{key}` lies outside the region {bounds}; name a key inside")]
    KeyOutside {
        /// The routing key.
        key: RoutingKey,
        /// The region's bounds.
        bounds: String,
    },
    /// The split key is already the region's start or end.
    #[error("the split key `{key}` is a boundary of the region {bounds}; name a key between them")]
    KeyAtBorder {
        /// The routing key.
        key: RoutingKey,
        /// The region's bounds.
        bounds: String,
    },
    /// No key leaves data on both sides.
    #[error("the region is too small to be split in the middle; name a key")]
    NoMiddle,
    /// See [`tag`].
    #[error(
        "all keys of the region have one tag, which keeps them together; name a key to split there"
    )]
    OneTag,
    /// The engine failed to read.
    #[error("the middle of the region cannot be read: {0}")]
    Engine(LsmError),
    /// A requested key would separate keys that placement keeps together.
    #[error(
        "a split there would separate keys that must stay together; the nearest possible one is at `{0}`"
    )]
    KeptTogether(RoutingKey),
    /// Placement did not allocate ids.
    #[error("{0}")]
    Placement(CallError),
    /// Placement returned the wrong number of ids.
    #[error("the placement driver gave ids for {given} new regions instead of {asked}")]
    WrongIdCount {
        /// The number of new regions requested.
        asked: usize,
        /// The number of new regions for which ids were returned.
        given: usize,
    },
    /// The leader refused.
    #[error("the region's leader refused: {0:?}")]
    Refused(Refusal),
    /// The split may or may not have happened. Later heartbeats will show which.
    #[error("the split is undetermined: {0:?}")]
    Undetermined(UndeterminedReason),
    /// The process is shutting down.
    #[error("the store is being shut down")]
    ShuttingDown,
}

impl SplitError {
    /// Returns whether repeating the request cannot help, so that it deserves an operator's attention.
    fn is_permanent(&self) -> bool {
        matches!(
            self,
            SplitError::NoKey
                | SplitError::TooManyKeys(_)
                | SplitError::KeyOutside { .. }
                | SplitError::KeyAtBorder { .. }
                | SplitError::NoMiddle
                | SplitError::OneTag
                | SplitError::KeptTogether(_)
                | SplitError::Engine(_)
                | SplitError::WrongIdCount { .. }
                | SplitError::Placement(CallError::Refused {
                    kind: pdpb::ErrorType::InvalidValue,
                    ..
                })
                | SplitError::Refused(Refusal::Split(_))
        )
    }
}

/// Splits the regions that this store leads.
pub struct Splitter {
    pub(crate) unit_spans: unit_spans::UnitSpans,
    platform: Arc<dyn Platform>,
    changed_regions: Arc<ChangedRegions>,
    /// Timeout for the leader to execute a split.
    time_max: Duration,
    in_progress: Mutex<BTreeSet<GroupId>>,
    /// The last permanent failure of each region, so that a repeated order is logged only once.
    logged_failures: Mutex<BTreeMap<GroupId, String>>,
    /// Refusals of placement's orders that no heartbeat has reported yet.
    refused: Mutex<BTreeMap<GroupId, SplitRefusal>>,
}

/// A guard that marks a region's split as in progress.
struct SplitGuard<'a> {
    splitter: &'a Splitter,
    group: GroupId,
}

impl Drop for SplitGuard<'_> {
    fn drop(&mut self) {
        self.splitter.in_progress.lock().remove(&self.group);
    }
}

impl Splitter {
    /// Creates a splitter. `time_max` is the timeout for a leader to execute a split.
    pub fn new(
        platform: Arc<dyn Platform>,
        changed_regions: Arc<ChangedRegions>,
        time_max: Duration,
    ) -> Splitter {
        Splitter {
            unit_spans: unit_spans::UnitSpans::default(),
            platform,
            changed_regions,
            time_max,
            in_progress: Mutex::default(),
            logged_failures: Mutex::default(),
            refused: Mutex::default(),
        }
    }

    /// Splits a region and returns all its parts from left to right. If `epoch` is given, both of
    /// its components must match the region's.
    pub async fn split(
        &self,
        group: GroupId,
        epoch: Option<RegionEpoch>,
        places: SplitPoints,
        reason: SplitReason,
    ) -> Result<Vec<Arc<Region>>, SplitError> {
        let _under_way = self.begin(group)?;
        let region = self.region_if_leader(group)?;
        if epoch.is_some_and(|epoch| epoch != region.epoch) {
            return Err(SplitError::EpochNotMatch(region));
        }
        let is_named = matches!(places, SplitPoints::At(_));
        let avoids_units = places == SplitPoints::UncrossedMiddle;
        let keys = match places {
            SplitPoints::At(keys) => validate_keys(&region, keys)?,
            SplitPoints::Near(keys) => {
                validate_keys(&region, self.align_to_tags(&region, keys).await?)?
            }
            SplitPoints::Middle | SplitPoints::UncrossedMiddle => {
                let middle = self.read(&region, middle::find_split_key).await?;
                let middle = middle.ok_or(SplitError::NoMiddle)?;
                self.align_to_tags(&region, vec![middle]).await?
            }
        };
        if avoids_units
            && self
                .unit_spans
                .is_often_crossed(group, &keys[0], self.platform.now())
        {
            return Err(SplitError::Crossed);
        }
        let (ids, places) = self.allocate_ids(&region, &keys, reason).await?;
        if is_named && let Some(moved) = places.iter().find(|place| !keys.contains(place)) {
            return Err(SplitError::KeptTogether(RoutingKey::from_stored(
                moved.as_ref(),
            )));
        }
        let keys = places;
        let action = AdminAction::Split {
            epoch: region.epoch,
            keys,
            ids,
        };
        let deadline = self.platform.now() + self.time_max;
        let parts = match self.platform.admin(group, action, deadline).await {
            Outcome::Ok(Answer::Split(parts)) => parts,
            Outcome::Ok(_) => unreachable!("a split is answered by its parts"),
            Outcome::DefinitelyNot(refusal) => return Err(SplitError::Refused(refusal)),
            Outcome::Undetermined(doubt) => {
                self.changed_regions.mark_changed(group);
                return Err(SplitError::Undetermined(doubt));
            }
        };
        tracing::info!(%group, parts = parts.len(), ?reason, "split");
        self.logged_failures.lock().remove(&group);
        self.report(&parts).await;
        Ok(parts)
    }

    /// Reports the refusal to placement in the region's next heartbeat, if the region has no usable
    /// split point.
    pub fn refuse_order(&self, group: GroupId, problem: &SplitError) {
        let refusal = match problem {
            SplitError::NoMiddle => SplitRefusal::TooSmall,
            SplitError::OneTag | SplitError::KeptTogether(_) => SplitRefusal::KeptTogether,
            _ => return,
        };
        self.refused.lock().insert(group, refusal);
        self.changed_regions.mark_changed(group);
    }

    /// Takes the refusal to report in a heartbeat. Also schedules another heartbeat, so that the
    /// refusal does not cancel later orders.
    pub fn take_refusal(&self, group: GroupId) -> SplitRefusal {
        let refusal = self.refused.lock().remove(&group);
        refusal
            .inspect(|_| self.changed_regions.mark_changed(group))
            .unwrap_or_default()
    }

    /// Logs the reason a region was not split. A permanent failure is logged once, however often it
    /// repeats.
    pub fn log_failure(&self, group: GroupId, problem: &SplitError) {
        let sentence = problem.to_string();
        if !problem.is_permanent() {
            tracing::debug!(%group, "not split: {sentence}");
            return;
        }
        let before = self.logged_failures.lock().insert(group, sentence.clone());
        if before.as_ref() != Some(&sentence) {
            tracing::warn!(%group, "not split: {sentence}");
        }
    }

    fn begin(&self, group: GroupId) -> Result<SplitGuard<'_>, SplitError> {
        if self.in_progress.lock().insert(group) {
            Ok(SplitGuard {
                splitter: self,
                group,
            })
        } else {
            Err(SplitError::InProgress)
        }
    }

    fn region_if_leader(&self, group: GroupId) -> Result<Arc<Region>, SplitError> {
        let entry = self.platform.directory().group(group);
        let entry = entry.ok_or(SplitError::NotLeader)?;
        let view = entry.view();
        match &view.state {
            Some(state) if view.leads => Ok(Arc::new(state.region.clone())),
            _ => Err(SplitError::NotLeader),
        }
    }

    /// Moves boundaries so that they divide no tag, and omits those for which that is impossible.
    async fn align_to_tags(
        &self,
        region: &Arc<Region>,
        boundaries: Vec<RoutingKey>,
    ) -> Result<Vec<Bytes>, SplitError> {
        let align = move |lsm: &Lsm, region: &Region| {
            let edges = boundaries.into_iter();
            edges
                .filter_map(|it| tag::align_boundary(lsm, region, it).transpose())
                .collect::<Result<Vec<_>, _>>()
        };
        let edges = self.read(region, align).await?;
        if edges.is_empty() {
            return Err(SplitError::OneTag);
        }
        Ok(edges.into_iter().map(|it| it.into_bytes().into()).collect())
    }

    /// Reads a region's data on a thread that may block on disk I/O.
    async fn read<T: Send + 'static>(
        &self,
        region: &Arc<Region>,
        look: impl FnOnce(&Lsm, &Region) -> Result<T, LsmError> + Send + 'static,
    ) -> Result<T, SplitError> {
        let (lsm, region) = (self.platform.lsm().clone(), Arc::clone(region));
        match self.platform.on_pool(move || look(&lsm, &region)).await {
            Ok(found) => found.map_err(SplitError::Engine),
            Err(_closed) => Err(SplitError::ShuttingDown),
        }
    }

    async fn allocate_ids(
        &self,
        region: &Region,
        keys: &[Bytes],
        reason: SplitReason,
    ) -> Result<(Vec<SplitIds>, Vec<Bytes>), SplitError> {
        let shown = to_proto(region);
        let answer = self.platform.ask_batch_split(shown, keys, reason).await;
        let (given, places) = answer.map_err(SplitError::Placement)?;
        if given.len() != places.len() {
            return Err(SplitError::WrongIdCount {
                asked: places.len(),
                given: given.len(),
            });
        }
        let ids = given.into_iter().map(|ids| SplitIds {
            region: GroupId(ids.new_region_id),
            peers: ids.new_peer_ids.into_iter().map(PeerId).collect(),
        });
        Ok((ids.collect(), places))
    }

    /// Reports all parts to placement. If the report is lost, heartbeats deliver the same
    /// information.
    async fn report(&self, parts: &[Arc<Region>]) {
        let regions = parts.iter().map(|part| to_proto(part)).collect();
        if let Err(error) = self.platform.report_batch_split(regions).await {
            tracing::debug!("cannot report a split to placement: {error}");
        }
        for part in parts {
            self.changed_regions.mark_changed(part.id);
        }
    }
}

fn to_proto(region: &Region) -> metapb::Region {
    region_to_proto(region, KeyView::Stored).expect("as it is stored no region is empty")
}

/// Sorts and deduplicates the split keys, and checks that each is strictly inside the region.
fn validate_keys(region: &Region, keys: Vec<Bytes>) -> Result<Vec<Bytes>, SplitError> {
    let keys: Vec<Bytes> = BTreeSet::from_iter(keys).into_iter().collect();
    match keys.len() {
        0 => return Err(SplitError::NoKey),
        1..=KEYS_MAX => {}
        count => return Err(SplitError::TooManyKeys(count)),
    }
    let bounds = space::bounds(region);
    for key in &keys {
        let key = RoutingKey::from_stored(key.as_ref());
        if bounds.can_split_at(&key) {
            continue;
        }
        let at_border = key.as_bytes() == bounds.start || key.as_bytes() == bounds.end;
        let bounds = bounds.to_string();
        return Err(if at_border {
            SplitError::KeyAtBorder { key, bounds }
        } else {
            SplitError::KeyOutside { key, bounds }
        });
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(start: &'static [u8], end: &'static [u8]) -> Region {
        Region {
            id: GroupId(7),
            start: Bytes::from_static(start),
            end: Bytes::from_static(end),
            ..Region::default()
        }
    }

    fn sentence(start: &'static [u8], end: &'static [u8], keys: &[&'static [u8]]) -> String {
        let keys = keys.iter().map(|key| Bytes::from_static(key)).collect();
        match validate_keys(&region(start, end), keys) {
            Ok(keys) => format!("{keys:?}"),
            Err(refused) => {
                assert!(refused.is_permanent(), "{refused}");
                refused.to_string()
            }
        }
    }

    #[test]
    fn split_keys_are_sorted_and_strictly_inside_the_region() {
        assert_eq!(
            sentence(b"b", b"d", &[b"c", b"bb", b"c"]),
            r#"[b"bb", b"c"]"#
        );
        assert_eq!(sentence(b"", b"", &[b"c"]), r#"[b"c"]"#);
        assert_eq!(
            sentence(b"b", b"d", &[]),
            "no split key is named; name at least one"
        );
        assert_eq!(
            sentence(b"b", b"d", &[b"c", b"b"]),
            "the split key `b` is a boundary of the region [b, d); name a key between them"
        );
        assert_eq!(
            sentence(b"b", b"d", &[b"d"]),
            "the split key `d` is a boundary of the region [b, d); name a key between them"
        );
        assert_eq!(
            sentence(b"b", b"", &[b"a\xFF"]),
            r"the split key `a\xff` lies outside the region [b, ∞); name a key inside"
        );
        assert_eq!(
            sentence(b"", b"d", &[b""]),
            "the split key `` is a boundary of the region [, d); name a key between them"
        );
        let many: Vec<Bytes> = (0..65_u8)
            .map(|byte| Bytes::from(vec![b'c', byte]))
            .collect();
        assert_eq!(
            validate_keys(&region(b"b", b"d"), many)
                .expect_err("too many")
                .to_string(),
            "65 split keys are named, 64 are allowed at once"
        );
    }
}
