//! Pure functions that validate a merge and compute the resulting regions. They are used at propose
//! and again at apply.
//!
//! `shard/merging.rs` describes the protocol and why it is safe.

use bytes::Bytes;
use tinykv_raft::{EntryId, GroupId};

use crate::codec::{Decoder, Encoder, FormatError};
use crate::machine::StateMachine;
use crate::outcome::MergeRefusal;
use crate::region::{PeerRole, Region, RegionEpoch, RegionState, RoutingRange, StoreId};

/// Maximum number of absorbed groups that a region records. Each takes 17 bytes of its state.
const ABSORBED_MAX: usize = 32;

/// The merge information in a region's state: its current merge as a source, and its past merges as
/// a target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MergeState {
    /// The region's phase as a merge source.
    pub phase: MergePhase,
    /// The groups that this region has absorbed, including those that they had absorbed, oldest
    /// first and without duplicates. Group ids are never reused, so a listed group is permanently
    /// gone.
    pub absorbed: Vec<AbsorbedGroup>,
    /// `absorbed` lists every direct merge that gave the region a version above this one.
    pub forgotten: u64,
    /// `absorbed` lists every inherited group that was added at a version above this one.
    pub forgotten_inherited: u64,
}

/// Whether a region is the source of a merge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum MergePhase {
    /// Not merging.
    #[default]
    Apart,
    /// The region accepts and serves no requests until the merge is committed in the target's log
    /// or rolled back in its own.
    Frozen(Freeze),
    /// The target has absorbed the region. A restart sees this phase if the local peer was not yet
    /// destroyed.
    Merged {
        /// The target.
        into: MergeTarget,
    },
}

/// The region that absorbs another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergeTarget {
    /// The target.
    pub group: GroupId,
    /// The target's first key when it was named, if known. An older region that still holds this
    /// key on a store may yet create the target there by a split.
    pub start: Option<Bytes>,
}

/// The freeze of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Freeze {
    /// The entry in the source's log that froze it. Identifies the merge attempt.
    pub prepared: EntryId,
    /// The target.
    pub target: GroupId,
    /// The target's first key.
    pub start: Bytes,
    /// The one epoch at which the target can commit the merge.
    pub epoch: RegionEpoch,
}

/// A group that was merged into another region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbsorbedGroup {
    /// The group.
    pub group: GroupId,
    /// The version that the absorbing region reached with this merge.
    pub version: u64,
    /// Whether the group was inherited from a source that had absorbed it earlier.
    pub is_inherited: bool,
}

/// The status of a merge, as known to its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeStatus {
    /// The merge is undecided on this store, or its outcome is not known for certain.
    Open,
    /// The merge was committed.
    Merged,
    /// The merge can never be committed, because the target has left the named epoch without it.
    Declined,
    /// The target has no peer on this store.
    NotHere,
}

impl Freeze {
    /// Returns the region that will absorb the source.
    pub(crate) fn merge_target(&self) -> MergeTarget {
        MergeTarget {
            group: self.target,
            start: Some(self.start.clone()),
        }
    }
}

impl MergeTarget {
    /// Appends the target to an encoder.
    pub fn encode_into(&self, to: &mut Encoder) {
        to.u64(self.group.0);
        to.option(self.start.as_ref(), Encoder::bytes);
    }

    /// Decodes a value written by [`MergeTarget::encode_into`].
    pub fn decode_from(from: &mut Decoder<'_>) -> Result<MergeTarget, FormatError> {
        Ok(MergeTarget {
            group: GroupId(from.u64()?),
            start: from.option(Decoder::bytes)?,
        })
    }
}

impl MergeState {
    /// Returns the freeze, if the region is frozen.
    pub fn freeze(&self) -> Option<&Freeze> {
        match &self.phase {
            MergePhase::Frozen(freeze) => Some(freeze),
            MergePhase::Apart | MergePhase::Merged { .. } => None,
        }
    }

    /// Returns whether `group` is recorded as absorbed.
    pub fn has_absorbed(&self, group: GroupId) -> bool {
        self.absorbed.iter().any(|it| it.group == group)
    }

    fn record_absorbed(&mut self, absorbed: AbsorbedGroup) {
        if self.has_absorbed(absorbed.group) {
            // The group was inherited twice, for example through both halves of a split.
            return;
        }
        self.absorbed.push(absorbed);
        if self.absorbed.len() <= ABSORBED_MAX {
            return;
        }
        // Evict inherited groups first: a source queries the target that it named, or soon
        // afterwards the region that absorbed that target.
        let oldest = self.absorbed.iter().position(|it| it.is_inherited);
        let dropped = self.absorbed.remove(oldest.unwrap_or(0));
        let forgotten = if dropped.is_inherited {
            &mut self.forgotten_inherited
        } else {
            &mut self.forgotten
        };
        *forgotten = dropped.version.max(*forgotten);
    }

    pub(crate) fn encode_into(&self, to: &mut Encoder) {
        match &self.phase {
            MergePhase::Apart => to.u8(0),
            MergePhase::Frozen(freeze) => {
                to.u8(1);
                to.entry_id(freeze.prepared);
                to.u64(freeze.target.0);
                to.bytes(&freeze.start);
                to.epoch(freeze.epoch);
            }
            MergePhase::Merged { into } => {
                to.u8(2);
                into.encode_into(to);
            }
        }
        to.list(&self.absorbed, |to, absorbed| {
            to.u64(absorbed.group.0);
            to.u64(absorbed.version);
            to.flag(absorbed.is_inherited);
        });
        to.u64(self.forgotten);
        to.u64(self.forgotten_inherited);
    }

    pub(crate) fn decode_from(from: &mut Decoder<'_>) -> Result<MergeState, FormatError> {
        let phase = match from.u8()? {
            0 => MergePhase::Apart,
            1 => MergePhase::Frozen(Freeze {
                prepared: from.entry_id()?,
                target: GroupId(from.u64()?),
                start: from.bytes()?,
                epoch: from.epoch()?,
            }),
            2 => MergePhase::Merged {
                into: MergeTarget::decode_from(from)?,
            },
            _ => return Err(from.error("unknown phase of a merge")),
        };
        let absorbed: Vec<AbsorbedGroup> = from.list(|from| {
            Ok(AbsorbedGroup {
                group: GroupId(from.u64()?),
                version: from.u64()?,
                is_inherited: from.flag()?,
            })
        })?;
        if absorbed.len() > ABSORBED_MAX {
            return Err(from.error("too many absorbed groups"));
        }
        Ok(MergeState {
            phase,
            absorbed,
            forgotten: from.u64()?,
            forgotten_inherited: from.u64()?,
        })
    }
}

/// Checks that `source` may be merged into `target`.
pub(crate) fn check<S: StateMachine>(source: &Region, target: &Region) -> Result<(), MergeRefusal> {
    if source.id == target.id {
        return Err(MergeRefusal::SameRegion);
    }
    let border = shared_boundary(source, target).ok_or(MergeRefusal::NotNeighbours)?;
    if !S::may_merge_at(border) {
        return Err(MergeRefusal::BorderStays {
            key: border.clone(),
        });
    }
    let is_settled = |region: &Region| region.peers.iter().all(|it| it.role == PeerRole::Voter);
    if !is_settled(source) || !is_settled(target) {
        return Err(MergeRefusal::MembershipUnsettled);
    }
    if stores(source) != stores(target) {
        return Err(MergeRefusal::OtherStores);
    }
    Ok(())
}

fn stores(region: &Region) -> Vec<StoreId> {
    let mut stores: Vec<StoreId> = region.peers.iter().map(|peer| peer.store).collect();
    stores.sort_unstable();
    stores
}

/// Returns the key at which two regions meet, if they are adjacent.
fn shared_boundary<'a>(one: &'a Region, other: &'a Region) -> Option<&'a Bytes> {
    if !one.end.is_empty() && one.end == other.start {
        Some(&one.end)
    } else if !other.end.is_empty() && other.end == one.start {
        Some(&other.end)
    } else {
        None
    }
}

/// Returns the source's state after the freeze.
pub(crate) fn frozen_state(
    source: &RegionState,
    target: &Region,
    prepared: EntryId,
) -> RegionState {
    let mut frozen = source.clone();
    frozen.region.epoch.version += 1;
    frozen.region.epoch.conf_ver += 1;
    frozen.merges.phase = MergePhase::Frozen(Freeze {
        prepared,
        target: target.id,
        start: target.start.clone(),
        epoch: target.epoch,
    });
    frozen
}

/// Returns the target's state after it has absorbed the frozen source.
pub(crate) fn merged_state<S: StateMachine>(
    target: &RegionState,
    source: &RegionState,
) -> RegionState {
    let RoutingRange { start, end } = target.region.range().hull(&source.region.range());
    let mut merged = target.clone();
    merged.region.start = start;
    merged.region.end = end;
    let version = target.region.epoch.version.max(source.region.epoch.version) + 1;
    merged.region.epoch.version = version;
    merged.machine = S::merge_data(&target.machine, &source.machine);
    let merges = &mut merged.merges;
    if source.merges.forgotten > 0 || source.merges.forgotten_inherited > 0 {
        // The source has forgotten some of its merges, so the inherited list is incomplete.
        merges.forgotten_inherited = version;
    }
    let absorbed = |group, is_inherited| AbsorbedGroup {
        group,
        version,
        is_inherited,
    };
    for earlier in &source.merges.absorbed {
        merges.record_absorbed(absorbed(earlier.group, true));
    }
    merges.record_absorbed(absorbed(source.region.id, false));
    merged
}

/// Returns the source's final state after the target named in its freeze has absorbed it.
pub(crate) fn final_source_state(source: &RegionState) -> RegionState {
    let mut remains = source.clone();
    if let Some(freeze) = source.merges.freeze() {
        let into = freeze.merge_target();
        remains.merges.phase = MergePhase::Merged { into };
    }
    remains
}

/// Returns the status of a merge that names the target at `epoch`, according to the target's
/// applied state.
pub(crate) fn status(target: &RegionState, source: GroupId, epoch: RegionEpoch) -> MergeStatus {
    let here = target.region.epoch;
    if target.merges.has_absorbed(source) {
        MergeStatus::Merged
    } else if here == epoch || here.is_behind(epoch) || epoch.version < target.merges.forgotten {
        MergeStatus::Open
    } else {
        MergeStatus::Declined
    }
}

/// Returns the status of a merge according to the state of a region that has absorbed its target.
pub(crate) fn status_by_absorber(
    absorber: &RegionState,
    source: GroupId,
    target: GroupId,
) -> MergeStatus {
    let merges = &absorber.merges;
    let inherited = merges.absorbed.iter().find(|it| it.group == target);
    if merges.has_absorbed(source) {
        MergeStatus::Merged
    } else if inherited.is_some_and(|it| it.version > merges.forgotten_inherited) {
        MergeStatus::Declined
    } else {
        MergeStatus::Open
    }
}

#[cfg(test)]
mod tests;
