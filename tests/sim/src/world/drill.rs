//! Checks that the cluster recovers from a hung or very slow disk within bounded time (A2).
//!
//! The time bound holds only in the absence of other faults. Some seeds are therefore drills: they
//! have three stores, no other fault, and clients that write all keys in turn.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_env::Prng;
use tinykv_replica::{PeerRole, StoreId};

use super::super::event::SimEvent;
use super::super::setup::Setup;
use super::super::workload::{self, ClientOperation};
use super::World;

/// One seed in this many is a drill.
const SEEDS_PER_DRILL: u64 = 50;

/// A client's pause between two writes.
pub(super) const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// The interval between checks of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The upper bound on normal write latency. A sync on a slow disk always takes longer.
const LATENCY_MAX: Duration = Duration::from_millis(100);

/// Time limit for writes to succeed again after a store's disk starts to hang.
const HANG_RECOVERY_TIMEOUT: Duration = Duration::from_secs(3);

/// Time limit for latency to return to normal after a disk becomes slow. It also applies to a hung
/// disk on placement's leader, which writes too rarely to detect the hang immediately.
const SLOW_RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// The length of the observation period after the time limit.
const OBSERVATION_TIME: Duration = Duration::from_secs(2);

/// The disks that become slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Store,
    PlacementLeader,
    All,
}

/// The state of a slow-disk drill.
#[derive(Debug)]
pub(super) struct Drill {
    victim: Victim,
    /// The duration of a sync on the slow disk, or `None` if the disk hangs.
    sync_time: Option<Duration>,
    /// The process with the slow disk, and the deadline for the cluster to recover.
    injected: Option<(StoreId, Duration)>,
    /// Number of writes begun.
    writes: usize,
    /// The start time of each client's current write.
    begun: BTreeMap<usize, Duration>,
    /// Number of writes that began after the deadline. `bad` counts those that failed or were slow.
    checked_writes: u32,
    bad: u32,
}

impl Drill {
    /// Returns the seed's drill, or `None` if the seed is not a drill.
    pub(super) fn for_seed(seed: u64, setup: &Setup, random: &mut Prng) -> Option<Drill> {
        if seed % SEEDS_PER_DRILL != 10 || !setup.allows("slow_disk") {
            return None;
        }
        let crawl = Some(Duration::from_millis(random.between(120, 2_000)));
        let (victim, crawl) = match seed / SEEDS_PER_DRILL % 5 {
            0 | 1 => (Victim::Store, None),
            2 => (Victim::Store, crawl),
            3 => (Victim::PlacementLeader, crawl.filter(|_| random.chance(2))),
            _ => (Victim::All, crawl),
        };
        Some(Drill {
            victim,
            sync_time: crawl,
            injected: None,
            writes: 0,
            begun: BTreeMap::new(),
            checked_writes: 0,
            bad: 0,
        })
    }

    /// Returns `setup` without other faults, and with enough time for a drill.
    pub(super) fn without_other_faults(setup: &Setup) -> Setup {
        let mut without = setup.without.clone();
        without.extend(
            Setup::kinds().filter(|kind| !["sleep", "joint", "support", "shards"].contains(kind)),
        );
        Setup {
            without,
            phase_ms: Some(60_000),
            ..setup.clone()
        }
    }

    pub(super) fn next_write(
        &mut self,
        client: usize,
        keys: &[String],
        now: Duration,
    ) -> ClientOperation {
        self.writes += 1;
        self.begun.insert(client, now);
        let key = &keys[self.writes % keys.len()];
        workload::write_to(key, format!("drill-{}", self.writes))
    }

    pub(super) fn on_finished(&mut self, client: usize, succeeded: bool, now: Duration) {
        let begun = self.begun.remove(&client).expect("it was begun");
        if self.injected.is_some_and(|(_, limit)| begun >= limit) {
            self.checked_writes += 1;
            self.bad += u32::from(!succeeded || now - begun >= LATENCY_MAX);
        }
    }
}

impl World {
    /// Advances the drill. Injects the fault once the cluster is ready, checks the cluster from
    /// then on, and ends the safety phase after the observation period.
    pub(super) fn step_drill(&mut self) -> Result<(), String> {
        let mut drill = self.drill.take().expect("the seed is a drill");
        let is_over = match drill.injected {
            None => {
                drill.injected = self.slow_down(&mut drill);
                false
            }
            Some((victim, limit)) => self.check_drill(&drill, victim, limit)?,
        };
        self.drill = Some(drill);
        if is_over {
            self.safety_until = self.context.now();
        } else {
            self.context.schedule.after(POLL_INTERVAL, SimEvent::Drill)
        }
        Ok(())
    }

    /// Makes the disks slow, once every region has three voters and a leader.
    fn slow_down(&mut self, drill: &mut Drill) -> Option<(StoreId, Duration)> {
        let regions = self.newest_regions();
        let is_whole = regions.iter().all(|(group, region)| {
            let voters = region.peers.iter().filter(|it| it.role == PeerRole::Voter);
            voters.count() == 3 && self.leader(*group).is_some()
        });
        if !is_whole || drill.writes < self.keys.len() {
            return None;
        }
        if drill.victim == Victim::PlacementLeader && self.members.len() < 3 {
            drill.victim = Victim::Store;
        }
        let victim = match drill.victim {
            Victim::PlacementLeader => self.serving_member()?,
            Victim::Store | Victim::All => {
                // A hang takes effect only on a write, so choose the store that serves the next
                // write.
                let key = &self.keys[(drill.writes + 1) % self.keys.len()];
                let (group, _) = regions.iter().find(|(_, it)| it.contains(key.as_bytes()))?;
                self.stores[self.leader(*group)?].host.id
            }
        };
        let limit = match (drill.victim, drill.sync_time) {
            (Victim::Store, None) => HANG_RECOVERY_TIMEOUT - LATENCY_MAX,
            _ => SLOW_RECOVERY_TIMEOUT - LATENCY_MAX,
        };
        let sync = drill
            .sync_time
            .unwrap_or(limit + OBSERVATION_TIME + POLL_INTERVAL);
        for at in self.addresses() {
            if at == victim || drill.victim == Victim::All {
                self.host(at).computer().sync_time = sync;
            }
        }
        let who = drill.victim;
        let line = format_args!("drill: syncs of {who:?} {victim} take {sync:?}");
        self.context.trace(line);
        Some((victim, self.context.now() + limit))
    }

    /// Checks the cluster against the drill's limits, and returns whether the drill is over.
    fn check_drill(
        &mut self,
        drill: &Drill,
        victim: StoreId,
        limit: Duration,
    ) -> Result<bool, String> {
        let now = self.context.now();
        for at in self.addresses() {
            let may_stall = at == victim && drill.victim != Victim::All;
            if self.host(at).is_stalled() && !may_stall {
                return Err(format!(
                    "A2: {at} is stalled, and no slower than the others"
                ));
            }
        }
        let is_over = now >= limit + OBSERVATION_TIME;
        if drill.victim == Victim::All {
            self.context.report.probe("drill_of_equal_disks");
        } else if now >= limit && self.host(victim).leads() {
            return Err(format!("A2: {victim} still leads, with a stalled disk"));
        } else if is_over {
            // Tolerate some bad writes: a client may still have a stale route, or run into a
            // transfer that balances leaders.
            if drill.checked_writes == 0 || drill.bad * 5 > drill.checked_writes {
                let Drill {
                    bad,
                    checked_writes: judged,
                    ..
                } = drill;
                return Err(format!("A2: {bad} of {judged} writes failed or were slow"));
            }
            self.context
                .report
                .probe(match (drill.victim, drill.sync_time) {
                    (Victim::PlacementLeader, _) => "drill_of_placement_disk",
                    (_, None) => "drill_of_hung_disk",
                    (_, Some(_)) => "drill_of_crawling_disk",
                });
        }
        Ok(is_over)
    }
}
