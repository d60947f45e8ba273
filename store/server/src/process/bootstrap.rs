//! Creation of a cluster's first regions.
//!
//! A store that finds the cluster not yet bootstrapped plans all edge regions (see `tinykv-keys`),
//! each with one local peer and with ids from placement. It syncs the plan to the data directory
//! before asking placement to accept it. After a crash at any point, the next start offers the plan
//! again, and placement reports whether it is the accepted one. Peers are created only after
//! acceptance. A store that lost the race to another store discards its plan. The plan is removed
//! once its peers are durable.

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tinykv_env::Env;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{BirthParams, Peer, Region, RegionEpoch, RegionState, StoreId};

const PLAN_FILE: &str = "BOOTSTRAP";
const PLAN_TEMP_FILE: &str = "BOOTSTRAP.new";
const FORMAT: u32 = 1;

/// Maximum size of the plan file. Real plans are far smaller, so a longer file is invalid.
const PLAN_BYTES_MAX: u64 = 64 << 10;

/// The first regions, as proposed by this store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Plan {
    format: u32,
    regions: Vec<PlannedRegion>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PlannedRegion {
    region: u64,
    peer: u64,
    start: Vec<u8>,
    end: Vec<u8>,
}

impl Plan {
    /// Returns the number of ids that a plan needs: one per region and one per peer.
    pub(crate) fn ids_needed() -> u32 {
        2 * u32::try_from(tinykv_keys::bootstrap_regions().len()).expect("a handful")
    }

    /// Plans the edge regions, using the given ids.
    ///
    /// # Panics
    /// Panics if there are fewer ids than [`Plan::ids_needed`].
    pub(crate) fn new(mut ids: RangeInclusive<u64>) -> Plan {
        let mut next = || ids.next().expect("as many ids as were asked for");
        let regions = tinykv_keys::bootstrap_regions().into_iter();
        let regions = regions.map(|bounds| PlannedRegion {
            region: next(),
            peer: next(),
            start: bounds.start,
            end: bounds.end,
        });
        Plan {
            format: FORMAT,
            regions: regions.collect(),
        }
    }

    /// Returns the planned regions, each with one peer on `store`.
    pub(crate) fn regions(&self, store: StoreId) -> Vec<Region> {
        let region = |planned: &PlannedRegion| Region {
            id: GroupId(planned.region),
            start: Bytes::copy_from_slice(&planned.start),
            end: Bytes::copy_from_slice(&planned.end),
            epoch: RegionEpoch::FIRST,
            peers: vec![Peer::voter(PeerId(planned.peer), store)],
        };
        self.regions.iter().map(region).collect()
    }

    /// Returns the peers to create on `store`. The regions acknowledge no writes until they are
    /// open (F4).
    pub(crate) fn peers_to_create(&self, store: StoreId) -> Vec<BirthParams> {
        let birth = |region: Region| BirthParams {
            peer: region.peers[0],
            state: RegionState {
                region,
                open: false,
                machine: Bytes::new(),
                ..RegionState::default()
            },
        };
        self.regions(store).into_iter().map(birth).collect()
    }

    /// Loads the plan that an earlier start left in the data directory, if any.
    pub(crate) fn load(env: &dyn Env, dir: &Path) -> io::Result<Option<Plan>> {
        let path = dir.join(PLAN_FILE);
        if !env.exists(&path)? {
            return Ok(None);
        }
        let file = env.open(&path)?;
        let len = usize::try_from(file.len()?.min(PLAN_BYTES_MAX)).unwrap_or(0);
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, 0)?;
        let damaged = |problem: &dyn std::fmt::Display| {
            let sentence = format!("{} is damaged: {problem}", path.display());
            io::Error::new(io::ErrorKind::InvalidData, sentence)
        };
        let plan: Plan = serde_json::from_slice(&bytes).map_err(|error| damaged(&error))?;
        match plan.format {
            FORMAT => Ok(Some(plan)),
            other => Err(damaged(&format!("format {other} is unknown"))),
        }
    }

    /// Persists the plan in the data directory.
    pub(crate) fn save(&self, env: &dyn Env, dir: &Path) -> io::Result<()> {
        let new = dir.join(PLAN_TEMP_FILE);
        if env.exists(&new)? {
            env.remove_file(&new)?;
        }
        let file = env.create(&new)?;
        file.write_at(&serde_json::to_vec_pretty(self)?, 0)?;
        file.sync_data()?;
        env.rename(&new, &dir.join(PLAN_FILE))?;
        env.sync_dir(dir)
    }

    /// Durably removes the plan from the data directory.
    pub(crate) fn remove(env: &dyn Env, dir: &Path) -> io::Result<()> {
        env.remove_file(&dir.join(PLAN_FILE))?;
        env.sync_dir(dir)
    }
}

#[cfg(test)]
mod tests {
    use tinykv_env::OsEnv;

    use super::*;

    #[test]
    fn initial_regions_cover_the_key_space_with_unique_ids() {
        let plan = Plan::new(100..=99 + u64::from(Plan::ids_needed()));
        let regions = plan.regions(StoreId(1));
        assert!(regions[0].start.is_empty());
        assert!(regions[regions.len() - 1].end.is_empty());
        for pair in regions.windows(2) {
            assert_eq!(pair[0].end, pair[1].start);
            assert!(!pair[0].end.is_empty());
        }
        let ids = regions
            .iter()
            .flat_map(|region| [region.id.0, region.peers[0].id.0]);
        let mut ids: Vec<u64> = ids.collect();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), 2 * regions.len());
    }

    #[test]
    fn a_plan_survives_a_restart_until_it_is_removed() {
        let temp = tempfile::tempdir().expect("temp dir");
        let (env, dir) = (OsEnv::shared(), temp.path());
        assert_eq!(Plan::load(env.as_ref(), dir).expect("none"), None);
        let plan = Plan::new(1..=64);
        plan.save(env.as_ref(), dir).expect("save");
        plan.save(env.as_ref(), dir).expect("save again");
        assert_eq!(Plan::load(env.as_ref(), dir).expect("load"), Some(plan));
        Plan::remove(env.as_ref(), dir).expect("remove");
        assert_eq!(Plan::load(env.as_ref(), dir).expect("none"), None);
    }

    #[test]
    fn a_corrupt_plan_file_is_named_in_the_error() {
        let temp = tempfile::tempdir().expect("temp dir");
        std::fs::write(temp.path().join(PLAN_FILE), "{").expect("write");
        let env = OsEnv::shared();
        let error = Plan::load(env.as_ref(), temp.path()).expect_err("damaged");
        assert!(
            error.to_string().contains("BOOTSTRAP is damaged"),
            "{error}"
        );
    }
}
