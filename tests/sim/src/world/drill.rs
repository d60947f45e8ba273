//! A2: the cluster gets around a disk that hangs or crawls, within bounded time.
//!
//! A bound on time holds only while nothing else is wrong. So some seeds have no other fault, three stores,
//! and clients that write all keys in turn.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_env::Prng;
use tinykv_replica::{PeerRole, StoreId};

use super::super::event::SimEvent;
use super::super::setup::Setup;
use super::super::workload::{self, Wanted};
use super::World;

/// One seed in this many is a drill.
const SEEDS_PER_DRILL: u64 = 50;

/// The pause of a client between two writes.
pub(super) const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// Time between two looks at the cluster.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// A write has normal latency if it takes less. Every crawling disk is slower.
const LATENCY_MAX: Duration = Duration::from_millis(100);

/// Writes succeed again within this time after the disk of a store has begun to hang.
const HANG_LIMIT: Duration = Duration::from_secs(3);

/// Latency is normal again within this time after a disk has begun to crawl. It holds for the leader of
/// placement, too, which writes too seldom to notice a hang at once.
const CRAWL_LIMIT: Duration = Duration::from_secs(15);

/// How long the cluster is watched after the limit.
const WATCH_TIME: Duration = Duration::from_secs(2);

/// The disks that become slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Store,
    PlacementLeader,
    All,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Drill {
    victim: Victim,
    /// The time of a sync; `None` if it hangs.
    crawl: Option<Duration>,
    /// The process whose disk is slow, and when the cluster has to be past it.
    struck: Option<(StoreId, Duration)>,
    /// Counts the writes.
    writes: usize,
    /// When each client began its present write.
    begun: BTreeMap<usize, Duration>,
    /// Writes that began after the limit: all, and those that failed or were slow.
    judged: u32,
    bad: u32,
}

impl Drill {
    /// Returns the drill of a seed, if it is one.
    pub(super) fn draw(seed: u64, setup: &Setup, random: &mut Prng) -> Option<Drill> {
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
            crawl,
            struck: None,
            writes: 0,
            begun: BTreeMap::new(),
            judged: 0,
            bad: 0,
        })
    }

    /// Returns `setup` without other faults, and with enough time for a drill.
    pub(super) fn calm(setup: &Setup) -> Setup {
        let mut without = setup.without.clone();
        without.extend(Setup::kinds().filter(|kind| !["sleep", "joint"].contains(kind)));
        Setup {
            without,
            phase_ms: Some(60_000),
            ..setup.clone()
        }
    }

    pub(super) fn next_write(&mut self, client: usize, keys: &[String], now: Duration) -> Wanted {
        self.writes += 1;
        self.begun.insert(client, now);
        let key = &keys[self.writes % keys.len()];
        workload::write_to(key, format!("drill-{}", self.writes))
    }

    pub(super) fn on_finished(&mut self, client: usize, succeeded: bool, now: Duration) {
        let begun = self.begun.remove(&client).expect("it was begun");
        if self.struck.is_some_and(|(_, limit)| begun >= limit) {
            self.judged += 1;
            self.bad += u32::from(!succeeded || now - begun >= LATENCY_MAX);
        }
    }
}

impl World {
    /// Strikes when the cluster is ready, checks it from then on, and ends the faults when all is seen.
    pub(super) fn step_drill(&mut self) -> Result<(), String> {
        let mut drill = self.drill.take().expect("the seed is a drill");
        let is_over = match drill.struck {
            None => {
                drill.struck = self.slow_down(&mut drill);
                false
            }
            Some((victim, limit)) => self.check_drill(&drill, victim, limit)?,
        };
        self.drill = Some(drill);
        match is_over {
            true => self.safety_until = self.context.now(),
            false => self.context.schedule.after(LOOK_INTERVAL, SimEvent::Drill),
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
                // A disk can hang only once it is written to, so the next write has to meet it.
                let key = &self.keys[(drill.writes + 1) % self.keys.len()];
                let (group, _) = regions.iter().find(|(_, it)| it.contains(key.as_bytes()))?;
                self.stores[self.leader(*group)?].host.id
            }
        };
        let limit = match (drill.victim, drill.crawl) {
            (Victim::Store, None) => HANG_LIMIT - LATENCY_MAX,
            _ => CRAWL_LIMIT - LATENCY_MAX,
        };
        let sync = drill.crawl.unwrap_or(limit + WATCH_TIME + LOOK_INTERVAL);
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

    /// Returns whether the drill is over.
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
        let is_over = now >= limit + WATCH_TIME;
        if drill.victim == Victim::All {
            self.context.report.probe("drill_of_equal_disks");
        } else if now >= limit && self.host(victim).leads() {
            return Err(format!("A2: {victim} still leads, with a stalled disk"));
        } else if is_over {
            // A client may still have to learn a route, or meet a transfer that balances leaders.
            if drill.judged == 0 || drill.bad * 5 > drill.judged {
                let Drill { bad, judged, .. } = drill;
                return Err(format!("A2: {bad} of {judged} writes failed or were slow"));
            }
            self.context
                .report
                .probe(match (drill.victim, drill.crawl) {
                    (Victim::PlacementLeader, _) => "drill_of_placement_disk",
                    (_, None) => "drill_of_hung_disk",
                    (_, Some(_)) => "drill_of_crawling_disk",
                });
        }
        Ok(is_over)
    }
}
