//! The mapping from keys to regions, without overlaps (M1).
//!
//! The newest description of a range wins, by epoch and never by arrival time (M8). A description
//! is stale if either component of its region's known epoch is higher than its own, or if its
//! version does not exceed that of another region that it overlaps. A legitimate successor always
//! raises the version (WIRE 3). An equal version with a different id therefore comes from another
//! cluster or from the loser of a bootstrap, and is also rejected.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::GroupId;
use tinykv_replica::Region;

use super::Refusal;

/// The regions as last reported, by id and by key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    /// All regions, by id.
    by_id: BTreeMap<GroupId, Region>,
    /// All regions, by start key. Their ranges do not overlap.
    by_start: BTreeMap<Bytes, GroupId>,
}

/// The result of [`Routes::insert`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InsertOutcome {
    /// The regions removed because the new one overlaps them.
    pub removed: Vec<GroupId>,
    /// Whether the new region differs from the known description.
    pub changed: bool,
}

impl Routes {
    /// Returns the number of regions.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns whether there are no regions.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns the region with this id.
    pub fn region(&self, id: GroupId) -> Option<&Region> {
        self.by_id.get(&id)
    }

    /// Returns all regions, ordered by id.
    pub fn regions(&self) -> impl Iterator<Item = &Region> {
        self.by_id.values()
    }

    /// Returns the region whose stored bounds contain the key.
    pub fn containing(&self, key: &[u8]) -> Option<&Region> {
        let (_, id) = self
            .by_start
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back()?;
        let region = self.by_id.get(id)?;
        region.contains(key).then_some(region)
    }

    /// Returns the last region that starts below the key.
    pub fn before(&self, key: &[u8]) -> Option<&Region> {
        let (_, id) = self
            .by_start
            .range::<[u8], _>((Bound::Unbounded, Bound::Excluded(key)))
            .next_back()?;
        self.by_id.get(id)
    }

    /// Returns the regions in key order, starting with the one that contains `key`, or else the
    /// first after it.
    pub fn iter_from(&self, key: &[u8]) -> impl Iterator<Item = &Region> {
        let first = self.containing(key).map_or_else(
            || Bytes::copy_from_slice(key),
            |region| region.start.clone(),
        );
        self.by_start
            .range(first..)
            .filter_map(|(_, id)| self.by_id.get(id))
    }

    /// Returns the ranges of routing keys that no region covers, in order. An empty end is unbounded.
    pub fn gaps(&self) -> Vec<(&[u8], &[u8])> {
        let (mut gaps, mut from) = (Vec::new(), &[][..]);
        for region in self.iter_from(&[]) {
            if *from < *region.start {
                gaps.push((from, &region.start[..]));
            }
            if region.end.is_empty() {
                return gaps;
            }
            from = &region.end;
        }
        gaps.push((from, &[]));
        gaps
    }

    /// Checks that `region` is valid and not stale.
    pub fn check(&self, region: &Region) -> Result<(), Refusal> {
        check_well_formed(region)?;
        if let Some(known) = self.by_id.get(&region.id) {
            let (new, old) = (region.epoch, known.epoch);
            if new.is_behind(old) && !planted(Mutant::StaleHeartbeatTaken) {
                return Err(stale_refusal(
                    region,
                    format!("epoch {old} is known, this is {new}"),
                ));
            }
            if new == old && region != known {
                return Err(stale_refusal(
                    region,
                    format!("epoch {old} is known with another range or other peers"),
                ));
            }
        }
        for other in self.overlapping(region) {
            if other.id != region.id && other.epoch.version >= region.epoch.version {
                return Err(stale_refusal(
                    region,
                    format!(
                        "region {} holds part of its range at epoch {}, this is {}",
                        other.id, other.epoch, region.epoch
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Inserts a region that passed [`Routes::check`], replacing the regions it overlaps.
    pub fn insert(&mut self, region: Region) -> InsertOutcome {
        let mut replaced = InsertOutcome::default();
        if self.by_id.get(&region.id) == Some(&region) {
            return replaced;
        }
        replaced.changed = true;
        let gone: Vec<GroupId> = self.overlapping(&region).map(|other| other.id).collect();
        for id in gone {
            self.remove(id);
            if id != region.id {
                replaced.removed.push(id);
            }
        }
        self.remove(region.id);
        self.by_start.insert(region.start.clone(), region.id);
        self.by_id.insert(region.id, region);
        replaced
    }

    fn remove(&mut self, id: GroupId) {
        if let Some(old) = self.by_id.remove(&id) {
            self.by_start.remove(&old.start);
        }
    }

    fn overlapping(&self, region: &Region) -> impl Iterator<Item = &Region> {
        let end = region.end.clone();
        self.iter_from(&region.start)
            .take_while(move |other| end.is_empty() || other.start < end)
    }
}

/// Checks that a region description from any source is well-formed.
pub(crate) fn check_well_formed(region: &Region) -> Result<(), Refusal> {
    let bad = |what: String| Refusal::BadRegion {
        region: region.id,
        what,
    };
    if region.id.0 == 0 {
        return Err(bad("its id is 0".into()));
    }
    if !region.end.is_empty() && region.start >= region.end {
        return Err(bad("its range is empty".into()));
    }
    if region.epoch.version == 0 || region.epoch.conf_ver == 0 {
        return Err(bad("its epoch is not set".into()));
    }
    if region.peers.is_empty() {
        return Err(bad("it has no peers".into()));
    }
    for (position, peer) in region.peers.iter().enumerate() {
        if peer.id.0 == 0 || peer.store.0 == 0 {
            return Err(bad("a peer lacks its id or its store".into()));
        }
        let earlier = &region.peers[..position];
        if earlier
            .iter()
            .any(|other| other.id == peer.id || other.store == peer.store)
        {
            return Err(bad(format!(
                "peer {} on store {} is listed twice",
                peer.id, peer.store
            )));
        }
    }
    Ok(())
}

fn stale_refusal(region: &Region, what: String) -> Refusal {
    Refusal::StaleRegion {
        region: region.id,
        what,
    }
}
