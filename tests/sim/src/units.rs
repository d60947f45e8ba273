//! An application that sends Redis's commands, transactions and scripts (*units*) to the leaders.
//!
//! It replaces the other clients in some seeds, and runs on the bank's machine. Its `clients` stand for
//! the stores of Redis connections: they send `calls` by the shipped `Attempts`, beside `raw` writes on the
//! same keys and `backups`, which `moments` tries to tear. `races` and `relay` make rare orders of events frequent.
//!
//! In other seeds, `connections` send `requests` through a `socket` to the stores' Redis servers.
//!
//! The `history` must have a serial order in an independent `model`. Values are unique and all keys are
//! read at the end, so that also finds a lost or repeated unit. `records` checks what remains stored.

mod backups;
mod calls;
mod clients;
mod commands;
mod connections;
mod history;
mod model;
mod moments;
mod races;
mod raw;
mod raw_host;
mod records;
mod relay;
mod requests;
mod scripts;
mod socket;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tinykv_command::locking::Owner;
use tinykv_env::Prng;
use tinykv_store::units::UnitOptions;
use tinykv_types::workspace::PAGE_BYTES;
use tokio::sync::oneshot;

use super::event::Context;
use super::transactions::Net;
use commands::Topic;
use history::History;

pub(super) use commands::KEYS;
pub(super) use raw_host::RawHost;
pub(super) use records::find_record_problem;
pub(super) use socket::AcceptedSocket;

/// The clients that a seed runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scenario {
    /// Calls of all topics, beside raw writes and backups.
    Calls,
    /// The same, but the workers only run [`Application::race_pages`].
    PageRaces,
    /// Pipelines on the stores' Redis ports.
    Connections,
    /// Only single commands there. Pipelines that span long stops would have too many orders to search.
    LoneCommands,
}

/// The settings of all stores in a seed with units.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnitSettings {
    page_bytes: usize,
    stage_bytes: usize,
    large_transaction_keys: usize,
}

/// The clients of one seed.
pub(super) struct Application {
    net: Arc<Net>,
    /// The kinds of commands in this seed, each repeated according to its weight.
    topics: Vec<Topic>,
    scenario: Scenario,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    history: History,
    /// The number of values made so far.
    values: u64,
    /// The estimated placement time at the start of the run in milliseconds, or 0 at first.
    origin_ms: u64,
    /// The time by which all delayed requests have been sent.
    late_until: Duration,
    /// The commits that wait for a rollback to race with.
    held_commits: BTreeMap<Owner, oneshot::Sender<()>>,
    /// The time at which each transaction first asked for locks.
    first_locks: BTreeMap<Owner, Duration>,
    /// The primary key of a transaction whose coordinator is about to lose its region.
    deposed: Option<Bytes>,
    /// Whether the last signal was pushed and popped.
    are_signals_over: bool,
    /// Whether all clients have ended, and all keys were read afterwards.
    is_audited: bool,
}

impl UnitSettings {
    /// Chooses sizes that mostly make even small collections deep, and often stage their pages.
    pub(super) fn generate(random: &mut Prng) -> UnitSettings {
        UnitSettings {
            page_bytes: if random.chance(6) { PAGE_BYTES } else { 64 },
            stage_bytes: if random.chance(2) { 1 << 20 } else { 200 },
            large_transaction_keys: if random.chance(2) { usize::MAX } else { 0 },
        }
    }

    pub(super) fn options(self) -> UnitOptions {
        UnitOptions {
            page_bytes: self.page_bytes,
            stage_bytes: self.stage_bytes,
            large_transaction_keys: self.large_transaction_keys,
            ..UnitOptions::default()
        }
    }
}

impl Application {
    pub(super) fn new(net: Arc<Net>, scenario: Scenario) -> Application {
        Application {
            topics: Topic::random_mix(&net),
            scenario,
            net,
            state: Mutex::default(),
        }
    }

    /// Runs the clients until the faults are healed, and then reads all keys.
    pub(super) async fn run(self: Arc<Self>, place: tinykv_backup::Location) {
        if self.has_connections() {
            Box::pin(self.run_connections()).await;
        } else {
            Box::pin(self.run_calls(place)).await;
        }
        self.audit().await;
        self.state().is_audited = true;
    }

    pub(super) fn has_connections(&self) -> bool {
        matches!(
            self.scenario,
            Scenario::Connections | Scenario::LoneCommands
        )
    }

    async fn run_calls(&self, place: tinykv_backup::Location) {
        let workers = join_all((0..3 + self.net.random_below(2)).map(|_| self.work()));
        let waiters = join_all((0..=self.net.random_below(2)).map(|_| self.await_signals()));
        let others = async { futures::join!(self.send_signals(), self.write_raw()) };
        futures::join!(
            workers,
            waiters,
            Box::pin(others),
            Box::pin(self.take_backups(place))
        );
        self.await_late_copies().await;
    }

    async fn await_late_copies(&self) {
        let late = self.state().late_until.saturating_sub(self.net.now());
        self.net.sleep(late).await;
    }

    /// Describes the work that remains after healing, if there is any.
    pub(super) fn pending_work(&self) -> Option<String> {
        let state = self.state();
        if !state.are_signals_over && !self.has_connections() {
            return Some("U4: an element is not pushed, or its waiter sleeps".to_owned());
        }
        (!state.is_audited).then(|| "a unit has no end".to_owned())
    }

    /// Adds the latest operations to the trace and the report.
    pub(super) fn report(&self, context: &mut Context) {
        for operation in self.state().history.take_unreported() {
            context.trace(format_args!("unit {operation}"));
            context.report.operations += 1;
            context.report.succeeded += u64::from(operation.replies.is_some());
            context.report.unknown += u64::from(operation.replies.is_none());
        }
    }

    /// Checks that the history has a serial order (U1, U2, U7, U8).
    pub(super) fn check(&self) -> Result<(), String> {
        self.state().history.check()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn random_duration(&self, ms: u64) -> Duration {
        Duration::from_micros(self.net.random_below(ms * 1_000))
    }

    async fn pause(&self, ms_max: u64) {
        self.net.sleep(self.random_duration(ms_max)).await;
    }

    fn pick<T: Copy>(&self, items: &[T]) -> T {
        items[self.net.random_below(items.len() as u64) as usize]
    }
}
