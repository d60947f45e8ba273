//! Runs the bank: sends its tellers' requests, and delivers their responses and timers.

use bytes::Bytes;
use tinykv_keys::KeyView;
use tinykv_machine::space;
use tinykv_proto::pdpb;
use tinykv_replica::{AdminAction, Region};

use super::super::event::SimEvent;
use super::super::host::Work;
use super::super::placement::{Question, lookup_response};
use super::super::transactions::{Bank, Syscall};
use super::World;

impl World {
    /// Applies an event to the bank, and runs its tellers until all are blocked.
    pub(super) fn with_bank(&mut self, happen: impl FnOnce(&mut Bank)) {
        let now = self.context.now();
        let Some(bank) = &mut self.bank else { return };
        happen(bank);
        loop {
            let Some(bank) = &mut self.bank else { return };
            let syscalls = bank.run(now);
            for probe in bank.take_probes() {
                self.context.report.probe(probe);
            }
            for succeeded in bank.take_outcomes() {
                self.context.report.operations += 1;
                self.context.report.succeeded += u64::from(succeeded);
            }
            if let Some(application) = &bank.application {
                application.report(&mut self.context);
            }
            if let Some(feeds) = self.context.feeds.clone() {
                feeds.report(&mut self.context);
            }
            if syscalls.is_empty() {
                return;
            }
            for syscall in syscalls {
                self.handle_syscall(syscall);
            }
        }
    }

    /// Passes the stores' pending calls to the bank, which sends them to the region leaders.
    pub(super) fn run_relayed_calls(&mut self) {
        let errands = std::mem::take(&mut self.context.relayed_calls);
        if !errands.is_empty() {
            self.with_bank(|bank| {
                errands
                    .into_iter()
                    .for_each(|errand| bank.run_relayed_call(errand))
            });
            self.maybe_depose_coordinator();
            self.maybe_cut_off_coordinator();
        }
    }

    /// Runs the bank and the stores in turn until all are blocked, if the seed has Redis connections. They
    /// wake each other's tasks without an event.
    pub(super) fn run_connections(&mut self) -> Result<(), String> {
        let application = self.bank.as_ref().and_then(|it| it.application.as_ref());
        if !application.is_some_and(|it| it.has_connections()) {
            return Ok(());
        }
        let now = self.context.now();
        loop {
            self.with_bank(|_| {});
            let mut stores = self.stores.iter();
            let awake = stores.find(|it| it.is_awake() && it.host.computer.paused_until <= now);
            let Some((at, life)) = awake.map(|it| (it.host.id, it.host.life)) else {
                return Ok(());
            };
            self.work(at, life, Work::Poll)?;
            self.run_relayed_calls();
        }
    }

    /// Keeps the entries of a raced key from the store that coordinates the race, until a healing.
    fn maybe_cut_off_coordinator(&mut self) -> Option<()> {
        let keys = self.bank.as_ref()?.application.as_ref()?.raced_keys()?;
        let [home, paged] = keys.map(|key| {
            let (region, _) =
                self.find_newest_region(|it| space::bounds(it).contains_raw(key.as_bytes()))?;
            Some(self.stores[self.leader(region.id)?].host.id.0)
        });
        if home != paged && self.healed.is_none() && self.setup.allows("partition") {
            self.context.network.cut(paged?, home?);
        }
        Some(())
    }

    fn maybe_depose_coordinator(&mut self) {
        let application = self.bank.as_ref().and_then(|it| it.application.as_ref());
        if let Some(key) = application.and_then(|it| it.take_deposed())
            && self.setup.allows("transfer_leader")
            && let Some((region, _)) =
                self.find_newest_region(|it| space::bounds(it).contains_raw(&key))
            && let Some(index) = self.leader(region.id)
        {
            let transfer = AdminAction::TransferLeader { to: None };
            self.stores[index].admin(&mut self.context, region.id, transfer);
        }
    }

    /// Returns whether `client` is the bank's client number.
    pub(super) fn is_bank(&self, client: usize) -> bool {
        client == self.clients.len()
    }

    fn list_regions(&self) -> Vec<pdpb::GetRegionResponse> {
        let (mut regions, mut start) = (Vec::new(), Some(Bytes::new()));
        while let Some(key) = start.take()
            && let Some(found) = self.find_newest_region(|it| it.contains(&key))
            && found.0.start == key
        {
            start = Some(found.0.end.clone()).filter(|it| !it.is_empty());
            regions.push(lookup_response(Some(found), KeyView::Stored));
        }
        regions
    }

    fn handle_syscall(&mut self, syscall: Syscall) {
        let (now, client) = (self.context.now(), self.clients.len());
        let Some(bank) = &mut self.bank else { return };
        match syscall {
            Syscall::Spawn(task) => bank.spawn(task),
            Syscall::Sleep(time, done) => {
                let attempt = bank.await_time(done);
                let reminder = SimEvent::ClientTimer { client, attempt };
                self.context.schedule.after(time, reminder);
            }
            Syscall::Send(to, packet, done) => {
                bank.await_answer(packet.mark.call, done);
                self.context.call(client, to, packet);
            }
            Syscall::Locate(key_view, key, done) => {
                let holds = |region: &Region| match key_view {
                    KeyView::Raw => space::bounds(region).contains_raw(&key),
                    _ => space::bounds(region).contains_encoded(&key),
                };
                let told = lookup_response(self.find_newest_region(holds), key_view);
                let _gave_up_waiting = done.send(told);
            }
            Syscall::Connect(socket, done) => {
                let index = self.context.random.below(self.stores.len() as u64);
                self.stores[index as usize].accept(socket);
                let _gave_up_waiting = done.send(());
            }
            Syscall::Regions(done) => drop(done.send(self.list_regions())),
            Syscall::ArchiveRecord(call, request, done) => {
                bank.await_answer(call, done);
                self.call_placement(client, call, Question::Archive(request));
            }
            Syscall::Timestamp(done) => {
                let asked = now.as_nanos() as u64;
                bank.await_timestamp(asked, done);
                let request = pdpb::TsoRequest {
                    count: 1,
                    ..pdpb::TsoRequest::default()
                };
                self.call_placement(client, asked, Question::Timestamps(request));
            }
        }
    }
}
