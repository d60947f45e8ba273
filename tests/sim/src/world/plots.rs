//! Writes the scripts of the seeds with accidents.
//!
//! Some of these seeds combine accidents at random. The others follow a plot, because some accidents
//! matter only after a long preparation.

use tinykv_env::Prng;

use super::super::setup::Profile;
use super::accidents::Accident;
use super::script::{Step, Target};
use super::size::Size;

/// Two seeds in this many have accidents.
const SEEDS_PER_PLOT: u64 = 50;

/// The kinds of faults beside every script, each repeated according to its weight.
const FAULTS: [&str; 13] = [
    "heal",
    "heal",
    "partition",
    "crash",
    "pause",
    "transfer_leader",
    "move_peer",
    "move_peer",
    "split",
    "split",
    "merge",
    "merge",
    "give_up",
];

/// The commands that reduce the number of replicas or members, which some plots depend on.
const COMMANDS: [&str; 7] = [
    "replica_count",
    "rule",
    "drain",
    "evict_leaders",
    "scatter",
    "add_member",
    "remove_member",
];

const PARTS: [&str; 3] = ["engine", "engine/wal", "IDENTITY"];

/// The course of a seed with accidents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Plot {
    /// Random accidents, including older copies.
    Copies,
    /// Random accidents, beside all commands of an operator.
    Commands,
    /// A store is removed while it is away, and returns while placement is down.
    Return,
    /// After a power cycle, only a store with this accident and a store that lags are started.
    OldStore(Accident),
    /// All members go back to older copies.
    OldPlacement,
    /// All members start without their volumes.
    EmptyPlacement,
    /// A member starts without its volume, and another cluster has the address of a second one.
    Neighbour,
    /// The replica count is lowered just after a store is lost.
    FewerReplicas,
    /// Regions lose a majority of their replicas, or all of them.
    Loss,
    /// Stores with unequal disks are balanced, crowded and drained.
    UnequalDisks,
}

impl Plot {
    /// Returns the seed's plot, if it has one.
    pub(super) fn of(seed: u64, profile: Profile) -> Option<Plot> {
        use Plot::{
            Commands, Copies, EmptyPlacement, FewerReplicas, Loss, Neighbour, OldPlacement,
            OldStore, Return,
        };
        let plots: &[Plot] = match seed % SEEDS_PER_PLOT {
            _ if !profile.expects_full_coverage() => return None,
            14 => &[
                OldStore(Accident::LostPart("engine")),
                Commands,
                Copies,
                Loss,
                OldStore(Accident::OldCopy),
                Commands,
                Loss,
            ],
            34 => &[
                OldPlacement,
                Return,
                FewerReplicas,
                EmptyPlacement,
                Neighbour,
                Plot::UnequalDisks,
            ],
            _ => return None,
        };
        Some(plots[(seed / SEEDS_PER_PLOT) as usize % plots.len()])
    }

    pub(super) fn resize(self, size: Size, random: &mut Prng) -> Size {
        let stores = match self {
            Plot::Return | Plot::UnequalDisks => 5,
            Plot::FewerReplicas | Plot::OldStore(_) => 3,
            _ => size.stores.min(5),
        };
        let members = match self {
            Plot::Copies | Plot::Neighbour => 3,
            _ => 1 + 2 * random.below(2),
        };
        let scale = if self == Plot::UnequalDisks { 3 } else { 1 };
        Size {
            stores,
            members,
            keys_multiplier: scale as u64,
            first_regions: 3 * scale,
            regions_max: 6 * scale,
            ..size
        }
    }

    /// Returns whether no loss is accepted. Only the checker of single keys can allow one.
    pub(super) fn keeps_all_writes(self) -> bool {
        !matches!(self, Plot::Commands | Plot::Loss)
    }

    /// Returns the kinds of random faults and commands.
    pub(super) fn faults(self) -> Vec<&'static str> {
        let commands: &[&str] = match self {
            // Each region must keep its three voters until the loss.
            Plot::FewerReplicas => return vec!["transfer_leader", "split", "merge", "crash"],
            // A manual move or transfer would exempt its region from the rules for a minute.
            Plot::UnequalDisks => {
                return vec!["heal", "partition", "crash", "pause", "split", "merge"];
            }
            Plot::Commands => &COMMANDS,
            Plot::Loss => &COMMANDS[..2],
            Plot::EmptyPlacement => &["add_member"],
            _ => &[],
        };
        [&FAULTS[..], commands].concat()
    }

    pub(super) fn steps(self, size: &Size, random: &mut Prng) -> Vec<Step> {
        use Step::{
            AwaitReplicas, Calm, Copy, Discard, Rebuild, Remedy, Remove, Restart, Resume, Strike,
            Wait,
        };
        use Target::{Member, Members, Store, Stores};
        let way_out = if random.chance(2) {
            Remedy(Members)
        } else {
            Rebuild
        };
        let (store, pause) = (
            random.below(size.stores as u64) as usize,
            Wait(random.below(2_000)),
        );
        let away = Strike(Store(store), Accident::Away);
        let rest = match self {
            Plot::Copies | Plot::Commands => self.random_steps(size, random),
            Plot::Loss => loss_steps(size, random),
            Plot::UnequalDisks => space_steps(store, random),
            Plot::Return => vec![
                // Balancing gives the store replicas.
                Calm,
                Wait(4_000),
                Resume,
                away,
                Remove(store),
                Wait(3_000),
                Calm,
                // The stores destroy peers that it knows, and forget their tombstones in a quiet time.
                Step::SetReplicas(1),
                Wait(10_000),
                Strike(Members, Accident::Away),
                Restart(Stores),
                Remedy(Store(store)),
                Wait(3_000),
                Remedy(Members),
            ],
            Plot::OldStore(accident) => vec![
                Calm,
                Copy(Store(0)),
                Step::Isolate(1),
                Wait(2_000),
                Strike(Store(0), accident),
                Strike(Store(2), Accident::Away),
                Strike(Members, Accident::Away),
                Restart(Stores),
                Resume,
                Wait(5_000),
                Remedy(Stores),
                Remedy(Members),
            ],
            Plot::OldPlacement => vec![
                Copy(Members),
                pause,
                Strike(Members, Accident::OldCopy),
                Wait(4_000),
                way_out,
            ],
            Plot::EmptyPlacement => vec![
                Calm,
                Strike(Members, Accident::Empty),
                Wait(4_000),
                way_out,
                Resume,
            ],
            Plot::Neighbour => vec![
                Strike(Member(0), Accident::Displaced),
                Strike(Member(2), Accident::Empty),
                Wait(1_000),
                Strike(Member(1), Accident::Away),
                Wait(1_000),
                Remedy(Members),
            ],
            Plot::FewerReplicas => vec![
                Calm,
                away,
                Discard(store),
                Step::SetReplicas(1),
                Remove(store),
                Resume,
            ],
        };
        let mut steps = vec![Calm, AwaitReplicas, Resume, pause];
        steps.extend(rest);
        steps
    }

    /// Returns accidents that overlap, and their remedies.
    fn random_steps(self, size: &Size, random: &mut Prng) -> Vec<Step> {
        let (mut steps, mut open) = (Vec::new(), Vec::new());
        for _ in 0..random.between(3, 6) {
            let target = if random.chance(3) {
                Target::Member(random.below(size.members) as usize)
            } else {
                Target::Store(random.below(size.stores as u64) as usize)
            };
            let part = PARTS[random.below(PARTS.len() as u64) as usize];
            let accident = match random.below(8) {
                0 | 1 if self == Plot::Copies => Accident::OldCopy,
                0..3 => Accident::Away,
                3 | 4 => Accident::Empty,
                5 if matches!(target, Target::Member(_)) => Accident::LostPart("MEMBERS"),
                5 if random.chance(2) => Accident::LostPart("PLACEMENT"),
                5 => Accident::LostPart("engine/lsm"),
                6 => Accident::LostPart(part),
                _ => Accident::OldPart(part),
            };
            if accident == Accident::OldCopy {
                steps.extend(open.drain(..).map(Step::Remedy));
            }
            if matches!(accident, Accident::OldCopy | Accident::OldPart(_)) {
                steps.extend([Step::Copy(target), Step::Wait(random.below(500))]);
            }
            steps.push(Step::Strike(target, accident));
            open.push(target);
            if accident == Accident::OldCopy
                && matches!(target, Target::Store(_))
                && random.chance(2)
            {
                steps.push(Step::Strike(Target::Members, Accident::Away));
                open.push(Target::Members);
            }
            steps.push(Step::Wait(random.below(2_500)));
            if random.chance(4) {
                steps.push(Step::TryRebuild);
            }
            if random.chance(2) {
                steps.push(
                    match open.remove(random.below(open.len() as u64) as usize) {
                        Target::Store(index) if self == Plot::Commands && random.chance(3) => {
                            Step::Discard(index)
                        }
                        target => Step::Remedy(target),
                    },
                );
            }
            if self == Plot::Commands && random.chance(3) {
                steps.push(Step::TryRecover);
            }
        }
        steps.extend([
            Step::Remedy(Target::Members),
            Step::Remedy(Target::Stores),
            Step::Salvage,
        ]);
        steps
    }
}

/// Returns the loss of two stores, while a third may lag.
fn loss_steps(size: &Size, random: &mut Prng) -> Vec<Step> {
    let first = random.below(size.stores as u64) as usize;
    let [second, third] = [1, 2].map(|it| (first + it) % size.stores);
    let mut steps = vec![Step::Isolate(third), Step::Wait(random.below(1_500))];
    for index in [first, second] {
        steps.extend([
            Step::Strike(Target::Store(index), Accident::Away),
            Step::Discard(index),
        ]);
    }
    steps.extend([Step::Wait(random.below(3_000)), Step::Salvage]);
    steps
}

/// Crowds one store, and drains one while the first is being relieved.
fn space_steps(drained: usize, random: &mut Prng) -> Vec<Step> {
    use Step::{Calm, Crowd, Resume, Settle, TryDrain, Wait};
    // Placement cannot know of the smaller disk before the next heartbeats.
    vec![
        Calm,
        Settle,
        Crowd(random.below(5) as usize),
        Wait(500),
        TryDrain(drained),
        Resume,
        Wait(2_000),
        Calm,
        Settle,
    ]
}
