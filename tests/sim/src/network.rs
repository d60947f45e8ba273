//! The simulated network, which drops, duplicates and delays messages, and can be partitioned.
//!
//! This module only decides what happens to each message; the simulator delivers it. Links are
//! directed, so a partition can be one-way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_env::Prng;

use super::setup::Setup;

/// The number of a machine, which stays the same when its process gets another address.
pub type Address = u64;

/// Maximum wait for a thin link. Healing does not advance scheduled deliveries, so a longer queue would
/// keep the link thin throughout the check of liveness.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(10);

/// Network conditions: fault rates and delays.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// One in this many messages is lost; 0 disables loss.
    pub loss_one_in: u64,
    /// One in this many messages arrives twice; 0 disables duplication.
    pub double_one_in: u64,
    /// One in this many messages takes up to ten times as long, and a quarter of those take up to
    /// two seconds; 0 disables these delays.
    pub late_one_in: u64,
    /// One in this many messages arrives again seconds later; 0 disables replays.
    pub replay_one_in: u64,
    /// One in this many messages between peers is corrupted; 0 disables corruption.
    pub garble_one_in: u64,
    /// The bandwidth of each link for the data of peers; 0 for no limit.
    pub bytes_per_s: u64,
    /// Shortest delay.
    pub delay_min: Duration,
    /// Longest ordinary delay.
    pub delay_max: Duration,
}

impl Conditions {
    /// A fast network without faults.
    pub const HEALTHY: Conditions = Conditions {
        loss_one_in: 0,
        double_one_in: 0,
        late_one_in: 0,
        replay_one_in: 0,
        garble_one_in: 0,
        bytes_per_s: 0,
        delay_min: Duration::from_micros(100),
        delay_max: Duration::from_micros(500),
    };

    /// Chooses random network conditions. Each kind of fault is enabled in some seeds and disabled
    /// in others.
    pub fn generate(random: &mut Prng) -> Conditions {
        let mut some = |least: u64, most: u64| {
            if random.chance(2) {
                random.between(least, most)
            } else {
                0
            }
        };
        let (loss_one_in, double_one_in, late_one_in) = (some(5, 200), some(5, 200), some(5, 100));
        let (replay_one_in, garble_one_in) = (some(20, 400), some(20, 400));
        let delay_min = Duration::from_micros(random.between(50, 1_000));
        let delay_max = delay_min + Duration::from_micros(random.between(100, 10_000));
        Conditions {
            loss_one_in,
            double_one_in,
            late_one_in,
            replay_one_in,
            garble_one_in,
            bytes_per_s: if random.chance(6) {
                random.between(4_000, 100_000)
            } else {
                0
            },
            delay_min,
            delay_max,
        }
    }

    /// Returns these conditions without the faults that `setup` disables.
    pub(super) fn restricted_to(self, setup: &Setup) -> Conditions {
        let limit = |kind: &str, one_in: u64| if setup.allows(kind) { one_in } else { 0 };
        Conditions {
            loss_one_in: limit("loss", self.loss_one_in),
            double_one_in: limit("double", self.double_one_in),
            late_one_in: limit("late", self.late_one_in),
            replay_one_in: limit("replay", self.replay_one_in),
            garble_one_in: limit("garble", self.garble_one_in),
            bytes_per_s: limit("thin_link", self.bytes_per_s),
            ..self
        }
    }
}

/// The shape of a network partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// One node is isolated from all others.
    Isolate,
    /// One node can receive but not send.
    IsolateOneWay,
    /// Two halves cannot reach each other.
    Halves,
    /// One half cannot send to the other.
    HalvesOneWay,
    /// Each node reaches only its two neighbours.
    Ring,
    /// Two halves are connected only by one node that reaches both.
    Bridge,
    /// A leader is isolated from all other processes, but clients can reach it.
    Leader,
    /// Two nodes cannot reach each other, but both reach all others.
    Link,
    /// A single link is cut in one direction.
    LinkOneWay,
}

impl Cut {
    /// All partition shapes.
    pub const ALL: [Cut; 9] = [
        Cut::Isolate,
        Cut::IsolateOneWay,
        Cut::Halves,
        Cut::HalvesOneWay,
        Cut::Ring,
        Cut::Bridge,
        Cut::Leader,
        Cut::Link,
        Cut::LinkOneWay,
    ];

    /// Returns the name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Cut::Isolate => "isolate",
            Cut::IsolateOneWay => "isolate_one_way",
            Cut::Halves => "halves",
            Cut::HalvesOneWay => "halves_one_way",
            Cut::Ring => "ring",
            Cut::Bridge => "bridge",
            Cut::Leader => "leader_only",
            Cut::Link => "link",
            Cut::LinkOneWay => "link_one_way",
        }
    }
}

/// The state of all links, and the current network conditions.
#[derive(Clone, Debug)]
pub struct Network {
    conditions: Conditions,
    /// Directed links that drop all messages.
    cut: BTreeSet<(Address, Address)>,
    /// The time at which each thin link will have sent the data in its queue.
    busy_until: BTreeMap<(Address, Address), Duration>,
    /// Number of messages lost.
    pub lost: u64,
    /// Number of messages scheduled to arrive again after a long delay.
    pub replayed: u64,
}

impl Network {
    /// Creates a network with all links intact.
    pub fn new(weather: Conditions) -> Network {
        Network {
            conditions: weather,
            cut: BTreeSet::new(),
            busy_until: BTreeMap::new(),
            lost: 0,
            replayed: 0,
        }
    }

    /// Returns the delay of each copy of a message that arrives: none if it is lost, and several if
    /// it is duplicated or replayed.
    pub fn send(&mut self, from: Address, to: Address, random: &mut Prng) -> Vec<Duration> {
        if from == to {
            return vec![Duration::ZERO];
        }
        if self.is_cut(from, to) || random.chance(self.conditions.loss_one_in) {
            self.lost += 1;
            return Vec::new();
        }
        let copies = 1 + usize::from(random.chance(self.conditions.double_one_in));
        let mut delays: Vec<Duration> = (0..copies).map(|_| self.delay(random)).collect();
        if random.chance(self.conditions.replay_one_in) {
            self.replayed += 1;
            delays.push(Duration::from_millis(random.between(200, 4_000)));
        }
        delays
    }

    /// Queues data on a link, and returns the time until it has been sent.
    pub fn enqueue(&mut self, from: Address, to: Address, bytes: u64, now: Duration) -> Duration {
        let Some(micros) = (bytes * 1_000_000).checked_div(self.conditions.bytes_per_s) else {
            return Duration::ZERO;
        };
        let busy_until = self.busy_until.entry((from, to)).or_default();
        *busy_until = now.max(*busy_until) + Duration::from_micros(micros);
        (*busy_until - now).min(QUEUE_TIME_MAX)
    }

    /// Returns whether the link from `from` to `to` is cut.
    pub fn is_cut(&self, from: Address, to: Address) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Cuts a link in one direction.
    pub fn cut(&mut self, from: Address, to: Address) {
        self.cut.insert((from, to));
    }

    /// Restores all links, and switches to `weather` if it is given.
    pub fn heal(&mut self, weather: Option<Conditions>) {
        self.cut.clear();
        self.busy_until.clear();
        self.conditions = weather.unwrap_or(self.conditions);
    }

    /// Cuts links between `addresses`, which are shuffled first. For [`Cut::Leader`], the order is
    /// kept and the first of `addresses` is the leader.
    pub fn partition(&mut self, cut: Cut, addresses: &[Address], random: &mut Prng) {
        let mut shuffled = addresses.to_vec();
        if cut != Cut::Leader {
            for i in (1..shuffled.len()).rev() {
                shuffled.swap(i, random.below(i as u64 + 1) as usize);
            }
        }
        let middle = shuffled.len() / 2;
        match cut {
            Cut::Isolate | Cut::Leader => self.sever(&shuffled, 1, true),
            Cut::IsolateOneWay => self.sever(&shuffled, 1, false),
            Cut::Link | Cut::LinkOneWay => {
                shuffled.truncate(2);
                self.sever(&shuffled, 1, cut == Cut::Link);
            }
            Cut::Halves => self.sever(&shuffled, middle, true),
            Cut::HalvesOneWay => self.sever(&shuffled, middle, false),
            Cut::Bridge => {
                // The first node belongs to both halves.
                if let Some((_, others)) = shuffled.split_first() {
                    self.sever(others, others.len() / 2, true);
                }
            }
            Cut::Ring => {
                let count = shuffled.len();
                for (i, a) in shuffled.iter().enumerate() {
                    for (j, b) in shuffled.iter().enumerate() {
                        let apart = (i + count - j) % count;
                        if ![0, 1, count - 1].contains(&apart) {
                            self.cut(*a, *b);
                        }
                    }
                }
            }
        }
    }

    fn sever(&mut self, addresses: &[Address], at: usize, both_ways: bool) {
        let (some, others) = addresses.split_at(at.min(addresses.len()));
        for a in some {
            for b in others {
                self.cut(*a, *b);
                if both_ways {
                    self.cut(*b, *a);
                }
            }
        }
    }

    /// Decides at random whether a message between peers is corrupted in transit.
    pub fn should_corrupt(&self, random: &mut Prng) -> bool {
        random.chance(self.conditions.garble_one_in)
    }

    fn delay(&self, random: &mut Prng) -> Duration {
        let Conditions {
            delay_min,
            delay_max,
            late_one_in,
            ..
        } = self.conditions;
        let micros = |delay: Duration| delay.as_micros() as u64;
        let delay = Duration::from_micros(random.between(micros(delay_min), micros(delay_max)));
        if !random.chance(late_one_in) {
            return delay;
        }
        if random.chance(4) {
            Duration::from_millis(random.between(100, 2_000))
        } else {
            delay * random.between(2, 10) as u32
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Conditions, Cut, Network};
    use tinykv_env::Prng;

    #[test]
    fn a_cut_link_drops_messages_in_one_direction_only() {
        let (mut network, mut random) = (Network::new(Conditions::HEALTHY), Prng::new(1));
        network.cut(1, 2);
        assert!(network.send(1, 2, &mut random).is_empty());
        assert_eq!(network.send(2, 1, &mut random).len(), 1);
        network.heal(None);
        assert_eq!(network.send(1, 2, &mut random).len(), 1);
        assert_eq!(network.lost, 1);
    }

    #[test]
    fn every_network_condition_occurs_across_seeds() {
        let draws: Vec<_> = (0..50)
            .map(|seed| Conditions::generate(&mut Prng::new(seed)))
            .collect();
        assert!(draws.iter().any(|weather| weather.loss_one_in > 0));
        assert!(draws.iter().any(|weather| weather.loss_one_in == 0));
        assert!(draws.iter().any(|weather| weather.double_one_in > 0));
    }

    #[test]
    fn a_partition_cuts_at_least_one_link() {
        let addresses = [1, 2, 3, 4, 5];
        for cut in Cut::ALL {
            for seed in 0..20 {
                let (mut network, mut random) =
                    (Network::new(Conditions::HEALTHY), Prng::new(seed));
                network.partition(cut, &addresses, &mut random);
                let is_cut = |a: &u64| addresses.iter().any(|b| network.is_cut(*a, *b));
                assert!(addresses.iter().any(is_cut), "{cut:?}, seed {seed}");
            }
        }
    }

    #[test]
    fn each_node_in_a_ring_reaches_two_neighbours() {
        let (mut network, mut random) = (Network::new(Conditions::HEALTHY), Prng::new(1));
        let addresses = [1, 2, 3, 4, 5];
        network.partition(Cut::Ring, &addresses, &mut random);
        for a in addresses {
            let reached = addresses
                .iter()
                .filter(|b| a != **b && !network.is_cut(a, **b));
            assert_eq!(reached.count(), 2);
        }
    }
}
