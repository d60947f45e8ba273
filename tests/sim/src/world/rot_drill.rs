//! Lets a file rot on one store after another, and checks that the cluster repairs each (D10).
//!
//! Clients keep working, regions split and merge, and the store may crash during its repair. The
//! checks at the end of every seed show that no write was lost and that all replicas are equal.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tinykv_env::{CrashMode, Env};
use tinykv_replica::PeerRole;

use super::super::event::SimEvent;
use super::super::setup::Setup;
use super::super::store::store_id;
use super::World;
use super::size::Size;

/// One seed in this many is a rot drill.
const SEEDS_PER_DRILL: u64 = 100;

/// The interval between checks of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time limit for one repair.
const REPAIR_TIMEOUT: Duration = Duration::from_mins(1);

/// The directory of a store's tables.
const TREE: &str = "data/lsm";

/// The state of a rot drill.
#[derive(Debug)]
pub(super) struct RotDrill {
    stores: usize,
    /// The number of stores that have had their turn.
    victims: usize,
    /// The table that has rotted on the latest of them, if any.
    table: Option<PathBuf>,
    /// The time of the latest rot.
    since: Duration,
}

impl RotDrill {
    /// Returns the seed's drill, or `None` if it has none.
    pub(super) fn of(seed: u64, setup: &Setup) -> Option<RotDrill> {
        let is_drill = seed % SEEDS_PER_DRILL == 44 && setup.profile.expects_full_coverage();
        is_drill.then_some(RotDrill {
            stores: 3 + usize::from(seed / SEEDS_PER_DRILL % 3 == 2),
            victims: 0,
            table: None,
            since: Duration::ZERO,
        })
    }

    pub(super) fn resize(&self, size: Size) -> Size {
        Size {
            stores: self.stores,
            members: 1,
            keys_multiplier: 1,
            first_regions: 1,
            regions_max: 4,
            ..size
        }
    }
}

impl World {
    pub(super) fn with_rot(mut self, drill: Option<RotDrill>) -> World {
        for store in &mut self.stores {
            store.host.computer.may_rot = drill.is_some();
        }
        self.rot_drill = drill;
        self
    }

    /// Waits for the latest repair, and then strikes the next store.
    pub(super) fn step_rot_drill(&mut self) -> Result<(), String> {
        let mut drill = self.rot_drill.take().expect("the seed is a drill");
        let now = self.context.now();
        self.safety_until = now + REPAIR_TIMEOUT;
        if now > drill.since + REPAIR_TIMEOUT {
            return Err(format!(
                "D10: no repair within {REPAIR_TIMEOUT:?}: {drill:?}"
            ));
        } else if !self.is_repaired(&drill) {
            self.disturb_repair(&drill);
        } else if drill.victims == drill.stores {
            self.context.report.probe("rot_drill_passed");
            self.safety_until = now;
            return Ok(());
        } else if self.context.report.succeeded > 20 {
            drill.table = self.rot_a_table(drill.victims);
            (drill.victims, drill.since) = (drill.victims + 1, now);
        }
        self.rot_drill = Some(drill);
        self.context
            .schedule
            .after(POLL_INTERVAL, SimEvent::RotDrill);
        Ok(())
    }

    /// Returns whether the rotten table is gone, and all regions are whole.
    fn is_repaired(&self, drill: &RotDrill) -> bool {
        let exists = |path: &PathBuf| {
            let disk = &self.stores[drill.victims - 1].host.computer.env;
            disk.exists(path).expect("the disk has no other fault")
        };
        !self.is_any_store_down_or_damaged()
            && !drill.table.as_ref().is_some_and(exists)
            && self.are_regions_whole()
    }

    /// Returns whether all repairs are over, and all regions have three working voters.
    pub(super) fn are_regions_whole(&self) -> bool {
        !self.is_any_store_down_or_damaged()
            // A compaction can replace the table before placement has removed its replicas.
            && self.living_members().any(|it| it.has_finished_repairs())
            && self.newest_regions().iter().all(|(group, region)| {
                let serving = self.stores.iter().filter(|store| {
                    let peer = region
                        .peer_on(store.host.id)
                        .filter(|it| it.role == PeerRole::Voter);
                    peer.is_some()
                        && store
                            .host
                            .region(*group)
                            .is_some_and(|it| it.region.epoch == region.epoch)
                });
                serving.count() == 3 && self.leader(*group).is_some()
            })
    }

    fn disturb_repair(&mut self, drill: &RotDrill) {
        let victim = store_id(drill.victims.saturating_sub(1));
        match self.context.random.below(50) {
            0 if drill.table.is_some() && self.host(victim).is_running() => {
                self.crash(victim, CrashMode::KeepAll)
            }
            1..=4 if self.newest_regions().len() < self.size.regions_max => {
                if let Some((leader, region)) = self.pick_region() {
                    self.split(leader, &region);
                }
            }
            5 => drop(self.merge_a_region()),
            _ => {}
        }
    }

    /// Flips a bit in one of a store's tables, if it has any.
    fn rot_a_table(&mut self, index: usize) -> Option<PathBuf> {
        let (host, random) = (&self.stores[index].host, &mut self.context.random);
        let flushed = host.running.as_ref()?.engine.lsm().flush();
        // A crash that was planned for one of the store's jobs may strike this flush.
        if host.computer.env.is_stopped() {
            return None;
        }
        flushed.expect("the disk has no fault yet");
        let mut files = host
            .computer
            .env
            .list_dir(Path::new(TREE))
            .expect("the tree exists");
        files.retain(|it| it.name.ends_with(".sst"));
        let table = random.pick(&files)?;
        let (path, offset) = (Path::new(TREE).join(&table.name), random.below(table.len));
        host.computer
            .env
            .flip(&path, offset, 1 << random.below(8))
            .expect("the table exists");
        self.context.trace(format_args!(
            "drill: {} of store {} rots at {offset}",
            table.name, host.id
        ));
        Some(path)
    }
}
