//! The interface between replication and the replicated state machine.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_lsm::{TableImage, WriteBatch};
use tinykv_raft::{EntryId, GroupId};

use crate::apply::Overlay;
use crate::outcome::Refusal;
use crate::region::{Region, RegionState};

/// The state machine that a group replicates. Each group has one instance, owned by its
/// [`crate::Replica`].
///
/// Implementations must be deterministic: the same commands in the same order produce the same
/// writes, replies and events on every replica. They must not use clocks, randomness, configuration
/// or I/O.
///
/// Data is stored in the LSM, not in `self`. A machine that keeps a cache in `self` changes it only
/// when [`StateMachine::apply`] returns `Ok`, and rebuilds it in [`StateMachine::restore`].
pub trait StateMachine: Sized + Send + 'static {
    /// The reply to a command's waiter.
    type Reply: Clone + Send + 'static;

    /// A decoded command.
    type Command;

    /// Returns the engine ranges that hold a region's data, excluding its metadata key. Snapshots
    /// carry these ranges, installations replace them and destruction drops them.
    fn ranges(region: &Region) -> Vec<KeyRange>;

    /// Returns the engine key that stores a group's [`RegionState`]. It must be outside all data
    /// ranges.
    fn state_key(group: GroupId) -> Bytes;

    /// Decodes a command. Called once at propose and once at apply.
    fn decode(command: &Bytes) -> Result<Self::Command, Refusal>;

    /// Checks that a command is within the region. Called at propose and again at apply, so it must
    /// depend only on its arguments.
    fn check(region: &Arc<Region>, command: &Self::Command) -> Result<(), Refusal>;

    /// Returns the engine keys that [`StateMachine::apply`] will read. This is only a hint. If the
    /// group recently had to wait for the disk, the shell prefetches the keys while the entry
    /// replicates.
    fn keys_to_read(_command: &Self::Command) -> Vec<Bytes> {
        Vec::new()
    }

    /// Returns whether frequent background tasks must visit a region with this machine data.
    fn needs_upkeep(_machine: &[u8]) -> bool {
        false
    }

    /// Returns whether two regions that meet at this routing key may be merged.
    fn may_merge_at(_border: &[u8]) -> bool {
        true
    }

    /// Returns whether regions with this machine data may be merged.
    fn may_merge(_target: &[u8], _source: &[u8]) -> bool {
        true
    }

    /// Returns whether a stored pair must be identical on all replicas. This is false for pairs
    /// that each replica may drop at a different time, such as expired values.
    fn is_content(_state: &RegionState, _key: &[u8], _value: &Bytes) -> bool {
        true
    }

    /// Combines the machine data ([`ApplyContext::set_machine`]) of a merge's target and source
    /// into that of the merged region. The default suits machines that store no such data.
    fn merge_data(target: &Bytes, _source: &Bytes) -> Bytes {
        target.clone()
    }

    /// Returns the pairs to write together with the first state of `part`, one of the regions that a
    /// split or merge produces. Their keys must be in that region's ranges, and commands must not read them.
    fn on_reshape(_reshape: &Reshape<'_>, _part: &Region) -> Vec<(Bytes, Bytes)> {
        Vec::new()
    }

    /// Reloads the machine after its whole state was replaced by creation, a restart, a merge or a
    /// snapshot. A machine that caches its (small) state reads it here. Other machines return `Ok`.
    fn restore(&mut self, state: &RegionState, reader: &dyn Reader) -> Result<(), ReadError>;

    /// Applies one committed command.
    ///
    /// On [`NeedsKeys`], `self` must be unchanged. The caller discards the writes to `context`,
    /// waits until the shell has read the keys, and applies the command again from the start. Keys
    /// that were fetched once stay available for that command.
    fn apply(
        &mut self,
        region: &Arc<Region>,
        entry: EntryId,
        command: Self::Command,
        context: &mut ApplyContext<'_>,
    ) -> Result<Self::Reply, NeedsKeys>;
}

/// A split or a merge that is being applied.
#[derive(Clone, Copy, Debug)]
pub struct Reshape<'a> {
    /// The entry of the split, or the target's entry that commits the merge.
    pub entry: EntryId,
    /// The parent, or the target and the source.
    pub before: &'a [&'a RegionState],
    /// The resulting regions, in key order.
    pub after: &'a [&'a Region],
}

/// A range of engine keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// First key, inclusive.
    pub start: Bytes,
    /// End key, exclusive. Never empty, because every engine range is bounded.
    pub end: Bytes,
}

/// Engine keys that are neither in the batch nor in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NeedsKeys(pub Vec<Bytes>);

/// The shell's view of the LSM. It includes the batches of all earlier [`crate::Effects`].
pub trait Reader {
    /// Looks up an engine key in memory. Never does I/O.
    fn get(&self, key: &[u8]) -> Lookup;

    /// Hints that [`Reader::get`] is about to be called for this key.
    fn prefetch(&self, _key: &[u8]) {}

    /// Returns whether a range is known to have no keys. Does not wait for a disk.
    fn is_empty(&self, _range: &KeyRange) -> bool {
        false
    }

    /// Returns the approximate size of a range before compression, in bytes. Never does I/O.
    fn size(&self, _range: &KeyRange) -> u64 {
        0
    }

    /// Returns the value of an engine key, reading from disk if necessary. Used only while a shard
    /// starts.
    fn load(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError>;

    /// Returns all pairs in a range, reading from disk if necessary. Intended for
    /// [`StateMachine::restore`] in machines whose whole state is small.
    fn scan(&self, range: &KeyRange) -> Result<Vec<(Bytes, Bytes)>, ReadError>;
}

/// The result of an in-memory lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The key has this value.
    Found(Bytes),
    /// The key does not exist.
    Missing,
    /// The lookup needs a disk read.
    NotCached,
}

/// An engine read failed because of corruption or an I/O error. The text names the file and offset.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ReadError(pub String);

/// A command's read and write access during apply.
///
/// Reads consult, in order: this command's writes, this run's earlier writes, the values fetched
/// for this command, and the shell's view. Writes go into the run's single batch, together with the
/// group's applied index.
pub struct ApplyContext<'a> {
    pub(crate) reader: &'a dyn Reader,
    pub(crate) overlay: &'a Overlay,
    pub(crate) batch: &'a WriteBatch,
    pub(crate) fetched: &'a std::collections::BTreeMap<Bytes, Option<Bytes>>,
    pub(crate) state: &'a RegionState,
    pub(crate) staged: StagedWrites,
}

/// The pending writes of one command.
#[derive(Default)]
pub(crate) struct StagedWrites {
    pub(crate) writes: Vec<Write>,
    pub(crate) machine: Option<Bytes>,
    pub(crate) observed: Vec<Observation>,
    /// See [`ApplyContext::omit_payloads`].
    pub(crate) omits_payloads: bool,
}

/// A change that a command makes to the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Sets a key to a value.
    Put(Bytes, Bytes),
    /// Removes a key.
    Delete(Bytes),
    /// Removes all keys in a range.
    DeleteRange(KeyRange),
    /// Sets all keys of a table to their values.
    Ingest(TableImage),
}

/// A change that a command made to a key, for watches, change feeds and the flight recorder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// The key, in the state machine's own form.
    pub key: Bytes,
    /// The kind of change.
    pub kind: ObservationKind,
}

/// The kind of change to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservationKind {
    /// The key was set.
    Put,
    /// The key was removed.
    Delete,
    /// The key is the start of a removed range. The next observation holds the range's end.
    DeleteRange,
}
