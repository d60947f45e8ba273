//! Injects the faults that the seed's plan generates.

use tinykv_env::CrashMode;
use tinykv_raft::{GroupId, LeaderPriority};
use tinykv_replica::{Peer, PeerRole, StoreId};

use super::super::event::{SimEvent, client_address};
use super::super::faults::Fault;
use super::super::network::{Conditions, Cut};
use super::World;

impl World {
    pub(super) fn next_fault(&mut self) {
        let processes = self.addresses().len();
        let (wait, kind, fault) = self.plan.next(processes);
        let strike = SimEvent::Fault { kind, fault };
        self.context.schedule.after(wait, strike);
    }

    pub(super) fn on_fault(&mut self, kind: &'static str, fault: Fault) {
        if self.healed.is_some() {
            return;
        }
        self.next_fault();
        self.faults_due += 1;
        let is_beyond = self.setup.faults.is_some_and(|most| self.faults_due > most);
        if is_beyond || self.faults_left == 0 || !self.setup.allows(kind) {
            return;
        }
        self.faults_left -= 1;
        self.context.trace(format_args!("fault {fault:?}"));
        if self.inject(fault) {
            self.context.report.fault(kind);
        }
    }

    /// Injects a fault, and returns whether it had a target.
    fn inject(&mut self, fault: Fault) -> bool {
        let addresses = self.addresses();
        // Members may have left since the fault was generated.
        let address = |process: usize| addresses[process % addresses.len()];
        match fault {
            Fault::Partition(cut) => self.partition(cut, &addresses),
            Fault::Heal => {
                let weather =
                    Conditions::generate(&mut self.context.random).restricted_to(&self.setup);
                self.context.network.heal(Some(weather));
                true
            }
            Fault::Crash { process, mode } => self.crash_if_running(address(process), mode),
            Fault::CrashAtIo { process, ios, mode } => {
                let host = self.host(address(process));
                if host.is_running() {
                    host.computer().crash_at_io(ios, mode);
                }
                host.is_running()
            }
            Fault::Pause { .. } if self.stops_leaders => self.stop_a_leader(),
            Fault::Pause { process, for_ } => self.pause(address(process), for_),
            Fault::SlowDisk { process, sync } => {
                self.host(address(process)).computer().sync_time = sync;
                true
            }
            Fault::PowerLoss { mode } => {
                for at in addresses {
                    self.crash_if_running(at, mode);
                }
                true
            }
            Fault::ClockJump { process, offset_ms } => {
                let computer = self.host(address(process)).computer();
                computer.clock.set_wall_offset(offset_ms);
                true
            }
            Fault::DiskFull {
                process,
                slack,
                for_,
            } => {
                let at = address(process);
                self.host(at).computer().fill_disk(slack);
                self.context.schedule.after(for_, SimEvent::FreeDisk { at });
                true
            }
            Fault::Refuse {
                process,
                refusal,
                for_,
            } => {
                let at = address(process);
                self.host(at).computer().env.inject(refusal.into());
                let end = SimEvent::EndSyscallFaults { at };
                self.context.schedule.after(for_, end);
                true
            }
            Fault::SyncError { process, syncs } => {
                let at = address(process);
                let may = self.may_lose_data(at);
                if may {
                    self.host(at).computer().fail_sync(syncs);
                }
                may
            }
            Fault::LogDamage { process, place } => {
                let at = address(process);
                let damaged = self.may_lose_data(at) && self.host(at).damage_log(place);
                if damaged {
                    self.crash(at, CrashMode::KeepAll);
                }
                damaged
            }
            Fault::Reluctance { process, for_ } => {
                let at = address(process);
                let (host, context) = self.host_and_context(at);
                host.set_leader_priority(context, LeaderPriority::Last);
                let end = SimEvent::RestorePriority { at };
                context.schedule.after(for_, end);
                true
            }
            Fault::Transfer => self.transfer(),
            Fault::Move => self.move_a_peer(),
            Fault::Split => self.split_a_region(),
            Fault::Merge => self.merge_a_region(),
            Fault::Admin { call, store } => self.call_as_admin(call, store),
            Fault::AddMember => self.add_member(),
            Fault::RemoveMember => self.remove_member(),
        }
    }

    fn crash_if_running(&mut self, at: StoreId, mode: CrashMode) -> bool {
        let is_running = self.host(at).is_running();
        if is_running {
            self.crash(at, mode);
        }
        is_running
    }

    /// Restores a process's normal leader priority. By then it should lead only the groups that no
    /// other process can lead.
    pub(super) fn restore_priority(&mut self, at: StoreId) {
        let (host, context) = self.host_and_context(at);
        if host.is_running() && !host.leads() {
            context.report.probe("reluctant_process_led_nothing");
        }
        host.set_leader_priority(context, LeaderPriority::Normal);
    }

    /// Returns whether a process's disk may lose acknowledged data. A majority of every region must
    /// keep its data.
    pub(super) fn may_lose_data(&mut self, at: StoreId) -> bool {
        if self.member_index(at).is_some() {
            return self.may_member_lose_data(at);
        }
        let hurt = self.is_any_store_down_or_damaged();
        let is_voter = |role: PeerRole| role == PeerRole::Voter;
        let regions = self.newest_regions();
        let is_safe = regions.iter().all(|(id, region)| {
            let voters = region.peers.iter().filter(|peer| is_voter(peer.role));
            let removal = self.removals.get(id);
            let are_there = voters.clone().all(|peer| !self.may_be_lost(*id, peer));
            are_there
                && voters.count() > 2
                && removal.is_none_or(|asked| *asked < region.epoch.conf_ver)
        });
        !hurt && is_safe
    }

    /// Returns whether log damage may have erased a peer entirely. Such a peer is marked as damaged
    /// when it is next contacted.
    fn may_be_lost(&self, group: GroupId, peer: &Peer) -> bool {
        let store = self.stores.iter().find(|it| it.host.id == peer.store);
        store.is_some_and(|store| {
            let running = store.host.running.as_ref();
            let lives = running.and_then(|running| running.shards.peer(group));
            store.host.config.log_was_damaged && lives.is_none_or(|lives| lives.id != peer.id)
        })
    }

    /// Returns whether any store is down or may have lost acknowledged data.
    pub(super) fn is_any_store_down_or_damaged(&self) -> bool {
        self.stores
            .iter()
            .any(|store| store.host.is_down_or_damaged())
    }

    fn partition(&mut self, cut: Cut, processes: &[StoreId]) -> bool {
        let mut addresses: Vec<u64> = processes.iter().map(|id| id.0).collect();
        if cut == Cut::Leader {
            let Some((leader, _)) = self.pick_region() else {
                return false;
            };
            let leader = self.stores[leader].host.id.0;
            addresses.retain(|address| *address != leader);
            addresses.insert(0, leader);
        } else if matches!(cut, Cut::Link | Cut::LinkOneWay) {
            addresses.retain(|address| self.member_index(StoreId(*address)).is_none());
        } else {
            addresses.extend((0..self.clients.len()).map(client_address));
        }
        let context = &mut self.context;
        context
            .network
            .partition(cut, &addresses, &mut context.random);
        context.report.probe(cut.name());
        true
    }
}
