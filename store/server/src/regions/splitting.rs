//! Splits the regions that this store leads, on the request of placement or a client, or because of
//! their size.
//!
//! All three use the same procedure ([`Splitter::split`]): the keys are validated or chosen,
//! placement allocates ids for the new regions and peers, the leader executes the split, and all
//! parts are reported to placement at once. Each region has at most one split in progress. Nothing
//! here retries, because placement repeats its orders and oversized regions are measured again.
//!
//! * [`middle`]: finds a key that divides a region roughly in half.
//! * [`sizes`]: detects regions that have grown too large.
//! * [`tag`]: keeps tagged keys together, unless a split key is named explicitly.

pub mod middle;
pub mod sizes;
pub mod tag;
mod unit_spans;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_keys::{KeyView, RoutingKey};
use tinykv_lsm::LsmError;
use tinykv_machine::space;
use tinykv_proto::metapb;
use tinykv_proto::pdpb::{self, SplitRefusal};
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{AdminAction, Answer, Doubt, Outcome, Refusal, Region, RegionEpoch, SplitIds};

use super::changed::ChangedRegions;
use crate::context::convert::region_to_proto;
use crate::context::placement::CallError;
use crate::context::platform::Platform;

pub use pdpb::SplitReason;

/// Maximum number of keys that the leader accepts in one split.
pub const KEYS_MAX: usize = 64;

/// The points at which to split a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Places {
    /// Before these routing keys, in any order.
    At(Vec<Bytes>),
    /// Before this routing key or, if that would divide a tag, at the edge of the tag.
    Beside(RoutingKey),
    /// Near the middle of the region by size.
    Middle,
    /// Like `Middle`, but not if Redis units often cross that boundary.
    UncrossedMiddle,
}

/// The reason a region was not split.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NotSplit {
    /// See [`Places::UncrossedMiddle`].
    #[error("Redis commands use keys on both sides of its middle")]
    Crossed,
    /// An earlier split of the region is still in progress.
    #[error("a split of this region is in progress")]
    InProgress,
    /// This store does not lead the region.
    #[error("this store does not lead the region")]
    NotLed,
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
    Kept(RoutingKey),
    /// Placement did not allocate ids.
    #[error("{0}")]
    Placement(CallError),
    /// Placement returned the wrong number of ids.
    #[error("the placement driver gave ids for {given} new regions instead of {asked}")]
    Ids {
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
    Undetermined(Doubt),
    /// The process is shutting down.
    #[error("the store is being shut down")]
    GoingDown,
}

impl NotSplit {
    /// Returns whether the request can never succeed, and so deserves an operator's attention.
    fn is_hopeless(&self) -> bool {
        matches!(
            self,
            NotSplit::NoKey
                | NotSplit::TooManyKeys(_)
                | NotSplit::KeyOutside { .. }
                | NotSplit::KeyAtBorder { .. }
                | NotSplit::NoMiddle
                | NotSplit::OneTag
                | NotSplit::Kept(_)
                | NotSplit::Engine(_)
                | NotSplit::Ids { .. }
                | NotSplit::Refused(Refusal::Split(_))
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
    complained: Mutex<BTreeMap<GroupId, String>>,
    /// Refusals of placement's orders that no heartbeat has reported yet.
    refused: Mutex<BTreeMap<GroupId, SplitRefusal>>,
}

/// A guard that marks a region's split as in progress.
struct InProgress<'a> {
    splitter: &'a Splitter,
    group: GroupId,
}

impl Drop for InProgress<'_> {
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
            complained: Mutex::default(),
            refused: Mutex::default(),
        }
    }

    /// Splits a region and returns all its parts from left to right. If `epoch` is given, both of
    /// its components must match the region's.
    pub async fn split(
        &self,
        group: GroupId,
        epoch: Option<RegionEpoch>,
        places: Places,
        reason: SplitReason,
    ) -> Result<Vec<Arc<Region>>, NotSplit> {
        let _under_way = self.begin(group)?;
        let region = self.led_region(group)?;
        if epoch.is_some_and(|epoch| epoch != region.epoch) {
            return Err(NotSplit::EpochNotMatch(region));
        }
        let is_named = matches!(places, Places::At(_));
        let avoids_units = places == Places::UncrossedMiddle;
        let keys = match places {
            Places::At(keys) => checked(&region, keys)?,
            Places::Beside(key) => vec![beside(&region, key)?],
            Places::Middle | Places::UncrossedMiddle => {
                vec![beside(&region, self.middle(&region).await?)?]
            }
        };
        if avoids_units && self.unit_spans.cross(group, &keys[0], self.platform.now()) {
            return Err(NotSplit::Crossed);
        }
        let (ids, places) = self.ids(&region, &keys, reason).await?;
        if is_named && let Some(moved) = places.iter().find(|place| !keys.contains(place)) {
            return Err(NotSplit::Kept(RoutingKey::from_stored(moved.as_ref())));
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
            Outcome::DefinitelyNot(refusal) => return Err(NotSplit::Refused(refusal)),
            Outcome::Undetermined(doubt) => {
                self.changed_regions.note(group);
                return Err(NotSplit::Undetermined(doubt));
            }
        };
        tracing::info!(%group, parts = parts.len(), ?reason, "split");
        self.complained.lock().remove(&group);
        self.report(&parts).await;
        Ok(parts)
    }

    /// Reports the refusal to placement in the region's next heartbeat, if the region has no usable
    /// split point.
    pub fn refuse_order(&self, group: GroupId, problem: &NotSplit) {
        let refusal = match problem {
            NotSplit::NoMiddle => SplitRefusal::TooSmall,
            NotSplit::OneTag | NotSplit::Kept(_) => SplitRefusal::KeptTogether,
            _ => return,
        };
        self.refused.lock().insert(group, refusal);
        self.changed_regions.note(group);
    }

    /// Takes the refusal to report in a heartbeat. Also schedules another heartbeat, so that the
    /// refusal does not cancel later orders.
    pub fn take_refusal(&self, group: GroupId) -> SplitRefusal {
        let refusal = self.refused.lock().remove(&group);
        refusal
            .inspect(|_| self.changed_regions.note(group))
            .unwrap_or_default()
    }

    /// Logs the reason a region was not split. A permanent failure is logged once, however often it
    /// repeats.
    pub fn complain(&self, group: GroupId, problem: &NotSplit) {
        let sentence = problem.to_string();
        if !problem.is_hopeless() {
            tracing::debug!(%group, "not split: {sentence}");
            return;
        }
        let before = self.complained.lock().insert(group, sentence.clone());
        if before.as_ref() != Some(&sentence) {
            tracing::warn!(%group, "not split: {sentence}");
        }
    }

    fn begin(&self, group: GroupId) -> Result<InProgress<'_>, NotSplit> {
        match self.in_progress.lock().insert(group) {
            true => Ok(InProgress {
                splitter: self,
                group,
            }),
            false => Err(NotSplit::InProgress),
        }
    }

    fn led_region(&self, group: GroupId) -> Result<Arc<Region>, NotSplit> {
        let entry = self.platform.directory().group(group);
        let entry = entry.ok_or(NotSplit::NotLed)?;
        let view = entry.view();
        match &view.state {
            Some(state) if view.leads => Ok(Arc::new(state.region.clone())),
            _ => Err(NotSplit::NotLed),
        }
    }

    async fn middle(&self, region: &Arc<Region>) -> Result<RoutingKey, NotSplit> {
        let (lsm, region) = (self.platform.lsm().clone(), Arc::clone(region));
        let found = self.platform.on_pool(move || middle::key(&lsm, &region));
        match found.await {
            Ok(Ok(Some(key))) => Ok(key),
            Ok(Ok(None)) => Err(NotSplit::NoMiddle),
            Ok(Err(error)) => Err(NotSplit::Engine(error)),
            Err(_closed) => Err(NotSplit::GoingDown),
        }
    }

    async fn ids(
        &self,
        region: &Region,
        keys: &[Bytes],
        reason: SplitReason,
    ) -> Result<(Vec<SplitIds>, Vec<Bytes>), NotSplit> {
        let shown = shown(region);
        let answer = self.platform.ask_batch_split(shown, keys, reason).await;
        let (given, places) = answer.map_err(NotSplit::Placement)?;
        // Placement members of the first release return no split keys.
        let places = if places.is_empty() {
            keys.to_vec()
        } else {
            places
        };
        if given.len() != places.len() {
            return Err(NotSplit::Ids {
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
        let regions = parts.iter().map(|part| shown(part)).collect();
        if let Err(error) = self.platform.report_batch_split(regions).await {
            tracing::debug!("cannot report a split to placement: {error}");
        }
        for part in parts {
            self.changed_regions.note(part.id);
        }
    }
}

fn shown(region: &Region) -> metapb::Region {
    region_to_proto(region, KeyView::Stored).expect("as it is stored no region is empty")
}

/// Moves a boundary so that it divides no tag.
fn beside(region: &Region, boundary: RoutingKey) -> Result<Bytes, NotSplit> {
    let edge = tag::beside(region, boundary).ok_or(NotSplit::OneTag)?;
    Ok(Bytes::from(edge.into_bytes()))
}

/// Sorts and deduplicates the split keys, and checks that each is strictly inside the region.
fn checked(region: &Region, keys: Vec<Bytes>) -> Result<Vec<Bytes>, NotSplit> {
    let keys: Vec<Bytes> = BTreeSet::from_iter(keys).into_iter().collect();
    match keys.len() {
        0 => return Err(NotSplit::NoKey),
        1..=KEYS_MAX => {}
        count => return Err(NotSplit::TooManyKeys(count)),
    }
    let bounds = space::bounds(region);
    for key in &keys {
        let key = RoutingKey::from_stored(key.as_ref());
        if bounds.can_split_at(&key) {
            continue;
        }
        let at_border = key.as_bytes() == bounds.start || key.as_bytes() == bounds.end;
        let bounds = bounds.to_string();
        return Err(match at_border {
            true => NotSplit::KeyAtBorder { key, bounds },
            false => NotSplit::KeyOutside { key, bounds },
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
        match checked(&region(start, end), keys) {
            Ok(keys) => format!("{keys:?}"),
            Err(refused) => {
                assert!(refused.is_hopeless(), "{refused}");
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
            checked(&region(b"b", b"d"), many)
                .expect_err("too many")
                .to_string(),
            "65 split keys are named, 64 are allowed at once"
        );
    }
}
