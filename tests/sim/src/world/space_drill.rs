//! Gives the stores small disks, which a [program](crate::programs) fills and then frees (D8, L12).
//!
//! The stores run the real reserve, and their flushes lag. In some seeds one store has a large disk, and
//! leads the regions while the others are full. Writes may fail for lack of space on only one store: a
//! follower in the minority keeps receiving data.

use std::time::Duration;

use super::super::event::SimEvent;
use super::super::setup::Profile;
use super::World;
use super::size::Size;

/// One seed in this many is a space drill.
const SEEDS_PER_DRILL: u64 = 100;

/// The interval between checks of the program's end.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether the seed is a space drill.
pub(super) fn is_drill(seed: u64, profile: Profile) -> bool {
    seed % SEEDS_PER_DRILL == 4 && profile.expects_full_coverage()
}

/// Returns the size of a seed's cluster. A drill has three stores, so that no replica can move away.
pub(super) fn resize(seed: u64, profile: Profile, size: Size) -> Size {
    if !is_drill(seed, profile) {
        return size;
    }
    Size {
        stores: 3,
        members: 1,
        keys_multiplier: 1,
        ..size
    }
}

impl World {
    pub(super) fn with_small_disks(mut self, seed: u64) -> World {
        if is_drill(seed, self.setup.profile) {
            let capacity = self.context.random.between(2_000, 3_000) << 10;
            let has_large_disk = seed / SEEDS_PER_DRILL % 2 == 1;
            for (index, store) in self.stores.iter_mut().enumerate() {
                let is_large = has_large_disk && index == 0;
                store
                    .host
                    .limit_disk(if is_large { 1 << 30 } else { capacity });
            }
        }
        self
    }

    pub(super) fn has_small_disks(&self) -> bool {
        self.stores.iter().any(|it| it.host.disk_state().is_some())
    }

    /// Keeps the disks small until the program has ended. The program has its own time limits.
    pub(super) fn step_space_drill(&mut self) -> Result<(), String> {
        let run_out = self.stores.iter().filter(|it| it.host.has_run_out());
        if run_out.count() > 1 {
            return Err("D8: most stores have used up their reserves".to_owned());
        }
        let now = self.context.now();
        if self
            .bank
            .as_ref()
            .is_some_and(|it| it.pending_work().is_some())
        {
            self.safety_until = now + 2 * POLL_INTERVAL;
            let schedule = &mut self.context.schedule;
            schedule.after(POLL_INTERVAL, SimEvent::SpaceDrill);
        } else {
            self.context.report.probe("space_drill_passed");
            self.safety_until = now;
        }
        Ok(())
    }
}
