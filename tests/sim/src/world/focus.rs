//! Seeds that concentrate on one race.
//!
//! A race of three or more rare events occurs about once in a thousand ordinary seeds, so any change
//! of timing can remove it from a batch. A focused seed has only the faults that its race needs, and
//! has them often. Its checks are those of every other seed.

use super::super::host::Leases;
use super::super::programs::Program;
use super::super::setup::Profile;
use super::size::Size;
use super::space_drill;

/// A focus gets one or two seeds in this many.
pub(super) const SEEDS_PER_FOCUS: u64 = 50;

/// The first seed with two sites.
pub(super) const SITES_SEED: u64 = 39;

/// The gate and the bug bank take their seeds from below this one. Fewer of those have units, which
/// take twice as long.
const GATE_SEEDS: u64 = 2_000;

/// The race on which a seed concentrates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Focus {
    /// An old transaction commits right after its key has merged into a region with another leader.
    CommitAfterMerge,
    /// A store replays a split, gets a snapshot, and crashes again before it has flushed.
    SnapshotAfterSplit,
    /// The coordinator of units loses its region, and races with the next leader and its sweeper.
    DeposedCoordinator,
    /// The coordinator of units has a replica that lacks the newest pages of a locked key.
    LaggingCoordinator,
    /// Regions split and merge again while watchers are still reading their earlier journals.
    HandOvers,
    /// Placement's only voter is removed while its successor is still joining.
    Succession,
    /// A follower gets a read, and only then applies a split of its region.
    LaggingFollower,
    /// Each store and member in turn loses its volume.
    Wipes,
    /// Redis connections compete for a few keys, while their regions change.
    Contention,
    /// The stores of Redis connections and the leaders of their keys stop, crash and lose their links.
    Outages,
    /// The leaders of the keys of Redis connections stop in turn, for so long that others are elected.
    StoppedLeaders,
}

/// Returns whether the seed's clients send Redis's commands.
pub(super) fn has_units(seed: u64, profile: Profile) -> bool {
    match seed % (2 * SEEDS_PER_FOCUS) {
        _ if !profile.expects_full_coverage() => false,
        17 | 25 | 33 | 37 | 47 | 62 | 87 => true,
        75 | 97 => seed >= GATE_SEEDS,
        12 if has_lagging_coordinator(seed) => true,
        11 | 12 | 23 | 61 | 67 | 73 | 83 => seed >= GATE_SEEDS,
        _ => false,
    }
}

/// Returns whether the seed's only clients are watchers and their writers.
pub(super) fn has_only_feeds(seed: u64, profile: Profile) -> bool {
    profile.expects_full_coverage() && seed % 10 == 8
}

/// Returns the programs that replace the seed's other clients, if any.
pub(super) fn program(seed: u64, profile: Profile) -> Option<Program> {
    match seed % SEEDS_PER_FOCUS {
        _ if !profile.expects_full_coverage() => None,
        _ if space_drill::is_drill(seed, profile) => Some(Program::FullDisk),
        32 => Some(Program::Locks),
        42 => Some(Program::Tables {
            is_serializable: seed / SEEDS_PER_FOCUS % 4 != 3,
        }),
        _ => None,
    }
}

/// Returns whether the seed has clients or an archive that need placement.
pub(super) fn needs_placement(seed: u64, profile: Profile) -> bool {
    let has_own_clients = has_units(seed, profile)
        || has_only_feeds(seed, profile)
        || program(seed, profile).is_some();
    has_own_clients || has_archive(seed, profile) || has_sites(seed, profile)
}

/// Returns whether watchers join the seed's other clients, provided that it has a bank.
pub(super) fn may_add_watchers(seed: u64) -> bool {
    matches!(seed % 10, 1 | 3 | 6)
}

/// Returns whether the seed writes an archive, which a second cluster then follows.
pub(super) fn has_archive(seed: u64, profile: Profile) -> bool {
    profile.expects_full_coverage() && matches!(seed % 100, 2 | 17 | 18 | 29 | 38 | 52 | 79 | 87)
}

/// Returns whether the seed runs a primary and its standby side by side.
pub(super) fn has_sites(seed: u64, profile: Profile) -> bool {
    profile.expects_full_coverage() && seed % SEEDS_PER_FOCUS == SITES_SEED
}

/// Returns whether the seed's clients also read at followers.
pub(super) fn reads_at_followers(seed: u64) -> bool {
    seed % 4 == 1 || seed % SEEDS_PER_FOCUS == 5
}

/// Returns the processes that trust their leases. Some do in a third of the seeds.
pub(super) fn leases(seed: u64) -> Leases {
    match seed % 9 {
        0 | 6 => Leases::On,
        3 => Leases::Mixed,
        _ => Leases::Off,
    }
}

/// Returns whether the seed's stores are overloaded.
pub(super) fn has_tight_limits(seed: u64) -> bool {
    matches!(seed % 100, 7 | 33 | 53 | 67)
}

/// Returns whether the seed's logs record the end of each sync. The bug bank's seeds do not, so that
/// the frames alone must protect their data, as after a power cut.
pub(super) fn records_watermarks(seed: u64) -> bool {
    seed >= GATE_SEEDS
}

fn has_lagging_coordinator(seed: u64) -> bool {
    seed % 400 == 112
}

/// Returns whether the seed wipes volumes. Such a run is long, so the gate has few.
fn has_wipes(seed: u64) -> bool {
    seed % if seed < GATE_SEEDS { 500 } else { 100 } == 94
}

impl Focus {
    /// Returns the seed's focus, if it has one.
    pub(super) fn of(seed: u64, profile: Profile) -> Option<Focus> {
        match seed % SEEDS_PER_FOCUS {
            _ if !profile.expects_full_coverage() => None,
            12 if has_lagging_coordinator(seed) => Some(Focus::LaggingCoordinator),
            12 | 37 if has_units(seed, profile) => Some(Focus::DeposedCoordinator),
            5 => Some(Focus::LaggingFollower),
            8 | 38 => Some(Focus::HandOvers),
            20 => Some(Focus::CommitAfterMerge),
            25 if has_units(seed, profile) => Some(Focus::Contention),
            47 if seed % 200 == 47 => Some(Focus::StoppedLeaders),
            47 if has_units(seed, profile) => Some(Focus::Outages),
            40 => Some(Focus::SnapshotAfterSplit),
            44 if has_wipes(seed) => Some(Focus::Wipes),
            49 => Some(Focus::Succession),
            _ => None,
        }
    }

    /// Returns `size` with the regions that the race needs. Most races get three stores, which all share.
    pub(super) fn resize(self, size: Size) -> Size {
        let (members, regions_max) = match self {
            // Timestamps need placement. With two regions, each merge involves the chased key.
            Focus::CommitAfterMerge => (1, 2),
            Focus::SnapshotAfterSplit => (0, 16),
            Focus::DeposedCoordinator | Focus::LaggingCoordinator => (1, 5),
            Focus::HandOvers => (1, 4),
            Focus::LaggingFollower => (1, 4),
            Focus::Succession => (1, 1),
            Focus::Wipes => (3, 4),
            Focus::Contention | Focus::Outages | Focus::StoppedLeaders => (1, 6),
        };
        let members_max = match self {
            // One replacement at a time. A third process could lose every member that it knows, and
            // would then never hear of its own removal.
            Focus::Succession => 2,
            _ => size.members_max,
        };
        let (stores, first_regions) = match self {
            // With a fourth store, some connections have no replica of a key.
            Focus::Contention | Focus::Outages | Focus::StoppedLeaders => (size.stores.min(4), 3),
            _ => (3, 1),
        };
        Size {
            stores,
            members,
            members_max,
            keys_multiplier: 1,
            first_regions,
            regions_max,
            ..size
        }
    }

    /// Returns the kinds of faults, each repeated according to its weight.
    pub(super) fn faults(self) -> &'static [&'static str] {
        match self {
            Focus::CommitAfterMerge => &["split", "transfer_leader", "merge", "merge"],
            Focus::HandOvers => &[
                "split", "split", "split", "merge", "merge", "merge", "merge", "merge",
            ],
            Focus::SnapshotAfterSplit => &["split", "split", "crash"],
            Focus::LaggingFollower => &[
                "split",
                "split",
                "split",
                "merge",
                "merge",
                "merge",
                "transfer_leader",
            ],
            Focus::LaggingCoordinator => &["split", "transfer_leader", "heal"],
            Focus::Wipes => &["split", "split", "merge", "transfer_leader", "crash"],
            Focus::Contention => &["split", "merge", "transfer_leader", "move_peer"],
            Focus::StoppedLeaders => &["pause", "pause", "split", "transfer_leader"],
            Focus::Outages => &[
                "pause",
                "pause",
                "crash",
                "crash",
                "partition",
                "heal",
                "heal",
                "split",
                "merge",
                "transfer_leader",
                "transfer_leader",
                "move_peer",
            ],
            Focus::Succession => &["add_member", "remove_member", "remove_member"],
            Focus::DeposedCoordinator => &[
                "transfer_leader",
                "transfer_leader",
                "transfer_leader",
                "transfer_leader",
                "split",
                "merge",
            ],
        }
    }
}
