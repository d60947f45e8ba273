//! The seeds with an archive: their own faults, and their second cluster.

use std::time::Duration;

use tinykv_command::archive::{Action, ArchiveCommand};
use tinykv_command::value::PlacementTime;
use tinykv_command::{Command, Operation};
use tinykv_machine::apply::MachineState;
use tinykv_raft::GroupId;
use tinykv_replica::{Command as Envelope, Event, Proposal};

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

    /// Changes a region or its leader if the stores are pausing for a cut.
    pub(super) fn race_with_cut(&mut self) {
        if self
            .context
            .archives
            .as_ref()
            .is_some_and(|it| it.take_race())
            && self.healed.is_none()
        {
            match self.context.random.below(3) {
                0 => self.setup.allows("transfer_leader") && self.transfer(),
                1 => self.setup.allows("split") && self.split_a_region(),
                _ => self.setup.allows("merge") && self.merge_a_region(),
            };
        }
    }

    /// Sometimes makes a region's leader drop its journal, as it does with a full one.
    pub(super) fn maybe_abandon_journal(&mut self, index: usize, group: GroupId) -> Option<()> {
        let archives = self
            .context
            .archives
            .clone()
            .filter(|it| it.allows_gaps() && self.context.random.chance(6))?;
        let host = &mut self.stores[index].host;
        let state = host.region(group)?;
        let series = MachineState::decode(&state.machine).ok()?.archive.series;
        let command = Command {
            now: PlacementTime(0),
            operation: Operation::Archive(Box::new(ArchiveCommand {
                series,
                action: Action::Abandon,
            })),
        };
        let proposal = Proposal {
            group,
            peer: None,
            term: None,
            command: Envelope::build(state.region.epoch, command.encoded_len(), |out| {
                command.encode_into(out)
            }),
            deadline: host.local_time(&self.context) + Duration::from_secs(1),
            answer_by: Duration::MAX,
            waiter: host.next_waiter_id()?,
        };
        archives.ledger().on_proposed(self.context.now(), &proposal);
        host.post(&mut self.context, Event::Propose(proposal));
        self.context.report.probe("journal_abandoned");
        Some(())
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
            Duration::from_mins(1)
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
