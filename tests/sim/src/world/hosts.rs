//! Starts and stops processes. A host may vanish silently, and a store may return at another address.

use std::time::Duration;

use tinykv_env::CrashMode;
use tinykv_replica::StoreId;

use super::super::event::{DISCONNECT_DELAY, SimEvent};
use super::super::placement::Contacts;
use super::super::store::{Store, store_id};
use super::World;
use super::creation::store_host;

impl World {
    pub(super) fn start(&mut self, at: StoreId) -> Result<(), String> {
        if self.vanished.remove(&at) {
            // The new process resets the connections of the old one.
            self.reset_connections(at, Duration::ZERO);
        }
        if self.member_index(at).is_none() {
            self.choose_address(at);
        }
        self.exchange_invariants(at);
        let (process, context) = self.process_and_context(at);
        let outcome = process.start(context);
        self.exchange_invariants(at);
        self.count_members();
        self.on_work_result(at, outcome)?;
        self.on_started(at);
        Ok(())
    }

    /// Starts a new store at the address of the stopped store `old`.
    pub(super) fn replace_store(&mut self, old: StoreId) -> Result<(), String> {
        let (index, new) = (self.stores.len(), store_id(self.stores.len()));
        let host = store_host(
            index,
            &self.size,
            None,
            &self.setup,
            &mut self.context.random,
        );
        let contacts = Contacts::new(self.living_members().map(|it| it.host.id).collect());
        self.stores.push(Store::new(host, contacts));
        self.context.addresses.replace(old, new);
        self.start(new)?;
        let joined = self.stores[index].join(&mut self.context);
        self.on_work_result(new, joined)
    }

    pub(super) fn crash(&mut self, at: StoreId, mode: CrashMode) {
        self.context
            .trace(format_args!("store {at} crashes, {mode:?}"));
        if self.context.random.chance(4) && self.setup.allows("vanish") {
            self.vanish(at, mode)
        } else {
            self.stop(at, mode)
        }
        let life = self.host(at).life();
        let downtime = self.plan.downtime();
        self.context
            .schedule
            .after(downtime, SimEvent::Restart { at, life });
    }

    /// Stops a process, and notifies the other processes and its clients.
    pub(super) fn stop(&mut self, at: StoreId, mode: CrashMode) {
        self.end(at, mode);
        self.reset_connections(at, DISCONNECT_DELAY);
    }

    /// Stops a process without any notice.
    pub(super) fn vanish(&mut self, at: StoreId, mode: CrashMode) {
        self.context.report.probe("host_vanished");
        self.vanished.insert(at);
        self.end(at, mode);
    }

    fn end(&mut self, at: StoreId, mode: CrashMode) {
        let (process, context) = self.process_and_context(at);
        process.end();
        process.host().computer().clock.resume(context.now());
        process.host().crash(mode);
        self.count_members();
    }

    fn reset_connections(&mut self, store: StoreId, delay: Duration) {
        for at in self.addresses().into_iter().filter(|at| *at != store) {
            self.context
                .schedule
                .after(delay, SimEvent::Unreachable { at, store });
        }
        self.break_connections(store);
    }

    fn choose_address(&mut self, at: StoreId) {
        let mut others = self.stores.iter().map(|it| &it.host);
        let stopped = others.find(|it| it.id != at && it.running.is_none());
        let context = &mut self.context;
        if context.addresses.of(at).is_empty() {
            return context.addresses.join(at);
        }
        if context.random.chance(3) && self.bootstrap.is_done() && self.setup.allows("new_address")
        {
            context
                .addresses
                .relocate(at, stopped.map(|it| it.id), &mut context.random);
            context.report.probe("store_moved");
        }
        context.addresses.on_start(at, &mut context.random);
    }

    fn count_members(&mut self) {
        let down = self
            .living_members()
            .filter(|it| it.host.running.is_none())
            .count();
        self.context.addresses.is_placement_down =
            down > 0 && 2 * down >= self.living_members().count();
    }
}
