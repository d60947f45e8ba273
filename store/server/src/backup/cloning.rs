//! Creates the data directory of a clone's store: hard links to the tables of a snapshot, and no
//! log.
//!
//! The new store keeps the regions that its parent led, and holds the only peer of each. Their
//! states are kept in the file `INHERITED` until the peers are created at the first start.
//!
//! Journals are dropped: the clone starts its logs again, so its records would sort before inherited ones.

use std::path::Path;

use bytes::Bytes;
use tinykv_env::{Env, OsEnv};
use tinykv_lsm::{Ingest, Lsm, LsmOptions, Snapshot};
use tinykv_machine::apply::MachineState;
use tinykv_machine::space;
use tinykv_mutants::{Mutant, planted};
use tinykv_process::failure::Failure;
use tinykv_process::identity::{DataDir, FileError, Role, read_checked, write_checked};
use tinykv_proto::backup::ManageRequest;
use tinykv_replica::{BirthParams, Peer, ReadError, Region, RegionState, StoreId};

use super::BackupService;
use crate::context::StoreContext;

const INHERITED_FILE: &str = "INHERITED";

pub(crate) fn seed(
    calls: &BackupService,
    parent: &StoreContext,
    request: &ManageRequest,
    path: &Path,
) -> Result<(), Failure> {
    let (snapshot, regions) = calls
        .captured_snapshot(request.moment)
        .ok_or_else(|| Failure::other("the snapshot is gone: try again"))?;
    let env = OsEnv::shared();
    let mut dir = DataDir::open(env.clone(), path, Role::Store)?;
    dir.establish(request.cluster_id, parent.store.0)?;
    dir.record()
        .adopt_version(parent.cluster.cluster_version())
        .map_err(Failure::storage)?;
    let tree = dir.engine_dir().join("lsm");
    parent
        .platform
        .lsm()
        .checkpoint_at(&snapshot, &tree)
        .map_err(Failure::storage)?;
    let others = Ingest {
        drop: ranges_outside(&regions),
        ..Ingest::default()
    };
    Lsm::open(env.clone(), &tree, LsmOptions::default())
        .and_then(|copy| copy.ingest(&others))
        .map_err(Failure::storage)?;
    let states = regions
        .into_iter()
        .map(|region| Ok(inherit(&snapshot, region, parent.store)?.encode().to_vec()));
    let text = serde_json::to_string(&states.collect::<Result<Vec<_>, Failure>>()?)
        .map_err(Failure::other)?;
    write_checked(env.as_ref(), path, INHERITED_FILE, &text).map_err(Failure::storage)
}

/// Returns the peers that a clone still has to create.
pub(crate) fn peers_to_create(
    env: &dyn Env,
    dir: &Path,
) -> Result<Option<Vec<BirthParams>>, Failure> {
    let birth = |state: Vec<u8>| {
        let state = RegionState::decode(&Bytes::from(state)).ok()?;
        Some(BirthParams {
            peer: *state.region.peers.first()?,
            state,
        })
    };
    let births = |text: String| {
        serde_json::from_str::<Vec<_>>(&text)
            .ok()?
            .into_iter()
            .map(birth)
            .collect::<Option<_>>()
    };
    read_checked(env, dir, INHERITED_FILE)?
        .map(|text| births(text).ok_or_else(|| FileError::Damaged(dir.join(INHERITED_FILE)).into()))
        .transpose()
}

/// Removes the file `INHERITED`. Call this once the created peers are durable.
pub(crate) fn remove_inherited_file(env: &dyn Env, dir: &Path) -> std::io::Result<()> {
    env.remove_file(&dir.join(INHERITED_FILE))?;
    env.sync_dir(dir)
}

fn inherit(snapshot: &Snapshot, region: Region, store: StoreId) -> Result<RegionState, Failure> {
    let stored = snapshot
        .get(&space::region_state_key(region.id))
        .map_err(Failure::storage)?;
    let state = stored
        .map(|it| RegionState::decode(&it))
        .transpose()
        .map_err(Failure::storage)?;
    let own = region
        .peer_on(store)
        .ok_or_else(|| Failure::other("a region has moved: try again"))?;
    let region = Region {
        peers: vec![Peer::voter(own.id, store)],
        ..region
    };
    let machine = without_journals(state.unwrap_or_default().machine).map_err(Failure::storage)?;
    Ok(RegionState::new(region, true, machine))
}

fn without_journals(machine: Bytes) -> Result<Bytes, ReadError> {
    let state = MachineState::decode(&machine)?;
    let cleared = MachineState {
        renewed: Default::default(),
        archive: Default::default(),
        ..state
    };
    Ok(if cleared == state || planted(Mutant::CloneKeepsJournals) {
        machine
    } else {
        cleared.encode()
    })
}

/// Returns the engine key ranges that hold no data of these regions.
fn ranges_outside(regions: &[Region]) -> Vec<(Bytes, Bytes)> {
    let mut borders = vec![Bytes::from_static(&[0]), Bytes::from_static(&[u8::MAX])];
    borders.extend(
        regions
            .iter()
            .flat_map(if planted(Mutant::CloneKeepsJournals) {
                space::ranges
            } else {
                space::data_ranges
            })
            .flat_map(|range| [range.start, range.end]),
    );
    borders.sort();
    let gaps = borders
        .as_chunks()
        .0
        .iter()
        .filter(|[start, end]| start < end);
    gaps.map(|[start, end]| (start.clone(), end.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use tinykv_command::journal::Family;
    use tinykv_command::value::PlacementTime;
    use tinykv_machine::journal;

    use super::*;

    #[test]
    fn a_clone_inherits_no_journal() {
        let unwatched = MachineState {
            time: PlacementTime(5),
            ..MachineState::default()
        };
        let watched = MachineState {
            renewed: [PlacementTime(7); 2],
            ..unwatched
        };
        assert_eq!(without_journals(watched.encode()), Ok(unwatched.encode()));
        let regions = [RegionState::default().region];
        for family in Family::ALL {
            let range =
                journal::region_range(family, &regions[0]).expect("the region has all keys");
            assert!(
                ranges_outside(&regions)
                    .iter()
                    .any(|(start, end)| *start <= range.start && range.end <= *end)
            );
        }
    }
}
