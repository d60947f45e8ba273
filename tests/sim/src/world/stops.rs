//! Stops machines together with their clocks, as a hypervisor does.
//!
//! A process cannot detect such a stop, so its leases look valid afterwards. Seeds with `lease-reads = "on"`
//! therefore only pause processes, whose clocks keep running.

use std::time::Duration;

use tinykv_replica::{PeerRole, StoreId};

use super::World;
use crate::event::SimEvent;
use crate::host::Leases;

/// One in this many pauses leaves the clocks running, although the seed could stop them.
const PLAIN_PAUSE_ONE_IN: u64 = 4;

/// Long enough for an election, and for writes at the new leader.
const LEADER_STOP: Duration = Duration::from_millis(2_500);

impl World {
    /// Pauses the leader of a random region, unless a store is paused already. Returns whether it did.
    pub(super) fn stop_a_leader(&mut self) -> bool {
        let now = self.context.now();
        if self
            .stores
            .iter()
            .any(|it| it.host.computer.paused_until > now)
        {
            return false;
        }
        // A new cluster's regions have one voter at first, which nobody could replace.
        let mut regions = self.newest_regions();
        regions.retain(|_, region| {
            let voters = region.peers.iter().filter(|it| it.role == PeerRole::Voter);
            voters.count() >= 3
        });
        let leaders = Vec::from_iter(regions.keys().filter_map(|group| self.leader(*group)));
        let Some(&index) = self.context.random.pick(&leaders) else {
            return false;
        };
        self.pause(self.stores[index].host.id, LEADER_STOP)
    }

    /// Pauses a process, usually with its clocks. Returns whether it is running.
    pub(super) fn pause(&mut self, at: StoreId, duration: Duration) -> bool {
        let now = self.context.now();
        let may_stop = self.context.leases == Leases::Off && self.setup.allows("stopped_clock");
        let always_stops = self.stops_leaders;
        let (host, context) = self.host_and_context(at);
        let is_running = host.is_running();
        let computer = host.computer();
        let is_active = is_running && computer.paused_until <= now;
        computer.paused_until = computer.paused_until.max(now + duration);
        if may_stop && is_active && (always_stops || !context.random.chance(PLAIN_PAUSE_ONE_IN)) {
            self.stop_clocks(at, duration);
        }
        is_running
    }

    /// Returns whether an event is a peer's message to a stopped machine. Such a message is lost, so the
    /// machine's first calls after the stop find it unaware of any new leader.
    ///
    /// Dismissals are kept. A hibernating peer that misses them all, on a store that notices no silence, stays
    /// until something wakes it. That is a known gap of the product, which the check of M7 would report.
    pub(super) fn is_lost_in_stop(&mut self, event: &SimEvent) -> bool {
        let at = match event {
            SimEvent::Deliver { envelope } if !envelope.is_dismissal => envelope.to,
            SimEvent::StoreHeartbeat { to: at, .. } | SimEvent::Arrive { at, .. } => *at,
            _ => return false,
        };
        let now = self.context.now();
        self.host(at).computer().clock.is_stopped(now)
    }

    fn stop_clocks(&mut self, at: StoreId, duration: Duration) {
        let now = self.context.now();
        self.context
            .trace(format_args!("machine {at} stops with its clocks"));
        self.context.report.fault(match self.member_index(at) {
            Some(_) => "stopped_member",
            None => "stopped_store",
        });
        self.host(at).computer().clock.stop(now, duration);
        // The machine's timers follow its clock.
        let is_own = |event: &SimEvent| matches!(event, SimEvent::Work { at: of, .. } if *of == at);
        self.context.schedule.postpone(duration, is_own);
        for client in &self.clients {
            client.on_stop(at, now..now + duration);
        }
    }
}
