//! Wipes the volume of every store and member, one pair after another (D9).
//!
//! An empty process starts at the same address, and no administrator helps. The next round begins when
//! all groups have their voters again. In the end no first disk is left, and the usual checks show that
//! no acknowledged write is lost.

use std::time::Duration;

use tinykv_env::CrashMode;
use tinykv_replica::{PeerRole, Region, StoreId};

use super::super::event::SimEvent;
use super::super::placement::GROUP;
use super::super::store::store_id;
use super::World;

/// The interval between checks of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time limit for the repairs of one round.
const ROUND_TIME_MAX: Duration = Duration::from_mins(1);
/// The number of other faults in each round. Without an end, they could starve the repairs.
const FAULTS_PER_ROUND: u64 = 12;

impl World {
    pub(super) fn begin_wipes(&mut self) {
        // The processes keep their names.
        self.setup.without.insert("new_address");
        self.next_fault();
        self.schedule_round(0);
    }

    /// Begins a round once the cluster is complete. After the last one, ends the faults.
    pub(super) fn step_wipes(&mut self, round: usize) -> Result<(), String> {
        if let Some(problem) = self.missing_voter() {
            if self.context.now() + POLL_INTERVAL >= self.safety_until {
                return Err(format!("liveness: after {round} wiped volumes, {problem}"));
            }
            self.context
                .schedule
                .after(POLL_INTERVAL, SimEvent::Wipe { round });
        } else if round == self.size.stores {
            self.context.report.probe("all_volumes_replaced");
            self.safety_until = self.context.now();
        } else {
            self.distribute_contacts();
            self.wipe(round)?;
            self.schedule_round(round + 1);
        }
        Ok(())
    }

    fn schedule_round(&mut self, round: usize) {
        self.safety_until = self.context.now() + ROUND_TIME_MAX;
        self.faults_left = FAULTS_PER_ROUND;
        self.context
            .schedule
            .after(5 * POLL_INTERVAL, SimEvent::Wipe { round });
    }

    fn wipe(&mut self, round: usize) -> Result<(), String> {
        let (old, member) = (store_id(round), self.members[round].host.id);
        self.context.trace(format_args!(
            "store {old} and member {member} lose their volumes"
        ));
        self.stores[round].has_left = true;
        for at in [old, member] {
            if self.context.random.chance(3) {
                self.vanish(at, CrashMode::DropUnsynced)
            } else {
                self.stop(at, CrashMode::DropUnsynced)
            }
        }
        self.start_empty(round)?;
        self.replace_store(old)
    }

    /// Describes a process that is down, or whose group does not have three voters with volumes.
    fn missing_voter(&self) -> Option<String> {
        let living = self.addresses();
        let check = |at: StoreId, region: Option<&Region>| {
            let is_complete = region.is_some_and(|it| {
                it.peers.len() == 3
                    && it
                        .peers
                        .iter()
                        .all(|it| it.role == PeerRole::Voter && living.contains(&it.store))
            });
            (!is_complete).then(|| format!("process {at} has {region:?}"))
        };
        let mut members = self.living_members().map(|it| &it.host);
        let of_members = members.find_map(|it| check(it.id, it.region(GROUP).map(|it| &it.region)));
        let regions = self.newest_regions();
        let mut stores = self
            .stores
            .iter()
            .filter(|it| !it.has_left)
            .map(|it| &it.host);
        of_members.or_else(|| {
            stores.find_map(|host| {
                if regions.is_empty() {
                    check(host.id, None)
                } else {
                    regions
                        .keys()
                        .find_map(|id| check(host.id, host.region(*id).map(|it| &it.region)))
                }
            })
        })
    }
}
