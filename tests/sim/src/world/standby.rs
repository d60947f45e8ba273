//! The seeds with an archive, and their second cluster.

use std::time::Duration;

use super::{World, focus};
use crate::archives::Script;

/// Maps a seed to one far beyond any batch that has an archive and no other specialty.
fn standby_seed(seed: u64) -> u64 {
    (seed % (1 << 40) + (1 << 40)) * 100 + 2
}

impl World {
    /// Adds an archive if the seed has one. Watchers and units cannot model a closed cluster.
    pub(super) fn with_archive(mut self, seed: u64) -> World {
        if let Some(bank) = self
            .bank
            .as_mut()
            .filter(|_| focus::has_archive(seed, self.setup.profile))
        {
            let script = if seed % 100 == 52 {
                Script::SwitchOver
            } else {
                Script::Archive
            };
            self.context.archives = Some(bank.add_archives(script));
            for store in &mut self.stores {
                store.host.config.observe_writes = true;
            }
        }
        self
    }

    /// Runs a second cluster as the standby of this finished one, if there is an archive.
    pub(super) fn run_standby(&mut self) -> Result<(), String> {
        let Some((primary, bank)) = self
            .context
            .archives
            .clone()
            .filter(|it| !it.is_standby())
            .zip(self.bank.as_ref())
        else {
            return Ok(());
        };
        let random = &mut self.context.random;
        let mut standby = World::new(standby_seed(random.next_u64()), &self.setup, false);
        standby.clients.clear();
        for store in &mut standby.stores {
            // One entry may replay all writes of the primary.
            store.host.options.wal.segment_bytes = 512 << 10;
        }
        standby.keys.clone_from(&self.keys);
        standby.context.archives = Some(
            standby
                .bank
                .insert(bank.for_standby(random.fork()))
                .add_archives(Script::Follow(primary)),
        );
        standby.context.invariants.placement.may_skip = true;
        // Its clocks either run beside the primary's, or begin after all that has expired.
        let start = if random.chance(2) {
            Duration::ZERO
        } else {
            Duration::from_secs(60)
        };
        standby.context.schedule.next(start);
        standby.safety_until += start;
        self.context.trace(format_args!("the standby starts"));
        std::mem::swap(&mut standby.context.trace, &mut self.context.trace);
        std::mem::swap(&mut standby.context.report, &mut self.context.report);
        standby.context.report.simulated = self.context.now();
        *self = standby;
        self.run_events()
            .map_err(|violation| format!("{violation} (in the standby)"))
    }
}
