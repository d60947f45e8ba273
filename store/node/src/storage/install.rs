//! Replacing and dropping a region's data in the engine.

use bytes::Bytes;
use tinykv_engine::{Engine, EngineError};
use tinykv_lsm::{Ingest, OriginId, WriteBatch};
use tinykv_raft::{EntryId, GroupId};
use tinykv_replica::{DestroyRequest, KeyRange, RegionState, SnapshotHandle};

use crate::transport::snapshot::SnapshotFiles;

/// A received snapshot and the ranges that it replaces.
pub(crate) struct Ingestion<'a> {
    pub(crate) group: GroupId,
    /// The snapshot's last entry.
    pub(crate) snapshot: EntryId,
    /// The region's state after the snapshot is installed.
    pub(crate) state: &'a RegionState,
    /// The engine key of the region's state.
    pub(crate) state_key: Bytes,
    /// The engine ranges whose existing data is dropped.
    pub(crate) drop: &'a [KeyRange],
    pub(crate) handle: SnapshotHandle,
}

/// Ingests a snapshot into the engine. The range drop, tables, region state and applied index
/// become durable in one step (M6). It is safe to repeat after a crash.
pub(crate) fn ingest(
    engine: &Engine,
    files: &SnapshotFiles,
    ingestion: &Ingestion<'_>,
) -> Result<(), EngineError> {
    let state = ingestion.state.encode();
    let [copies, tables] = files.complete(ingestion.handle, &ingestion.state_key, &state)?;
    // Flush first, so that the tree on disk stays a prefix of the applied writes across all groups.
    // Otherwise a parent's split could be replayed over its child's newer state.
    engine.lsm().flush()?;
    let ingest = Ingest {
        drop: to_bound_pairs(ingestion.drop),
        files: tables,
        applied: Some((OriginId(ingestion.group.0), ingestion.snapshot.index.0)),
    };
    engine.install_over(ingestion.group, ingestion.snapshot, &copies, &ingest)
}

/// Durably drops the data of a destroyed peer.
pub(crate) fn destroy(
    engine: &Engine,
    destroy: &DestroyRequest,
    state_key: Bytes,
) -> Result<(), EngineError> {
    let mut batch = WriteBatch::new();
    batch.delete(state_key);
    batch.forget(OriginId(destroy.group.0));

    // The source of a merge leaves its keys to the target, so nothing bypasses the memtables.
    if destroy.drop.is_empty() {
        engine.write(&batch)?;
        return Ok(engine.lsm().flush()?);
    }

    engine.lsm().flush()?;
    engine.write(&batch)?;
    engine.lsm().ingest(&Ingest {
        drop: to_bound_pairs(&destroy.drop),
        files: Vec::new(),
        applied: None,
    })?;
    Ok(engine.lsm().flush()?)
}

fn to_bound_pairs(ranges: &[KeyRange]) -> Vec<(Bytes, Bytes)> {
    let pair = |range: &KeyRange| (range.start.clone(), range.end.clone());
    ranges.iter().map(pair).collect()
}
