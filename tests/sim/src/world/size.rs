//! The size of a seed's cluster.

use tinykv_env::Prng;

use super::super::setup::Profile;

/// Maximum number of members. More would slow down every entry without reaching any rarer case.
const MEMBERS_MAX: usize = 5;

/// The numbers of stores, members, keys and regions in a run, and related settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pub(super) stores: usize,
    /// Number of placement members. With 0, the simulator does placement's work.
    pub(super) members: u64,
    /// The number of member processes at which no more are added.
    pub(super) members_max: usize,
    /// The multiplier for the usual number of keys.
    pub(super) keys_multiplier: u64,
    pub(super) first_regions: usize,
    /// The region count at which splitting stops.
    pub(super) regions_max: usize,
    /// Number of idle ticks after which a region's group hibernates.
    pub(super) hibernate_after: Option<u32>,
    /// One in this many lease renewals is withheld from readers; 0 disables this.
    pub(super) withholds_one_in: u64,
    /// The number of shards of each store.
    pub(super) shards: usize,
    /// Whether stores support each other. Without support their leases work like placement's.
    pub(super) uses_support: bool,
}

impl Size {
    /// Adds placement, whose time units and feeds need, and starts with several regions.
    pub(super) fn with_placement(self) -> Size {
        Size {
            members: self.members.max(1),
            first_regions: self.first_regions.min(3) + 1,
            ..self
        }
    }

    /// Chooses a random size. Most clusters are small, because faults interact more often in them.
    /// Some seeds have many stores, and some have many regions.
    pub(super) fn generate(profile: Profile, random: &mut Prng) -> Size {
        if profile == Profile::Three {
            return Size {
                stores: 3,
                members: 0,
                members_max: MEMBERS_MAX,
                keys_multiplier: 1,
                first_regions: 1,
                regions_max: 1,
                hibernate_after: None,
                withholds_one_in: 20,
                shards: 1,
                uses_support: true,
            };
        }
        let stores = match random.below(10) {
            0..4 => 3,
            4..8 => 4,
            _ => random.between(5, 7) as usize,
        };
        let members = match random.below(5) {
            0 => 1,
            1 | 2 => 3,
            _ => 0,
        };
        let has_many_regions = random.chance(25);
        let (keys_times, first_regions, regions_max) = if has_many_regions {
            (6, random.between(10, 30) as usize, 40)
        } else {
            (1, random.between(1, 3) as usize, 8)
        };
        let hibernate_after = *random.pick(&[None, Some(5), Some(20)]).unwrap_or(&None);
        Size {
            stores,
            members,
            members_max: MEMBERS_MAX,
            keys_multiplier: keys_times,
            first_regions,
            regions_max,
            hibernate_after,
            withholds_one_in: 4 * random.below(2),
            shards: *random.pick(&[1, 1, 2, 4]).unwrap_or(&1),
            uses_support: draw_support(random),
        }
    }
}

/// Chooses support for three seeds in four.
fn draw_support(random: &mut Prng) -> bool {
    let choice = random.below(4);
    if choice == 1 {
        // The seeds of the gate and of the bug bank were chosen with this draw in their sequence.
        random.below(8_000);
    }
    choice != 0
}
