//! Transactional clients, called tellers, that transfer money between accounts across all regions
//! and run other [jobs](tinykv_isolation::jobs).
//!
//! One teller runs the shipped `TransactionClient` ([`program`]). The others send what TiKV's clients
//! send, and route requests with the cores of `tinykv-client`.
//!
//! A teller may crash between any two messages, and any request may arrive again
//! seconds later. All reads and commits are recorded in a [history](tinykv_isolation::history),
//! which is checked as a whole. Every read must see exactly the commits up to its timestamp.
//!
//! Tellers are tasks on one machine, the bank. The bank sends and waits through [`net`], and the
//! simulator delivers its responses and timers. Only seeds with a placement group have a bank,
//! because placement allocates the timestamps.

mod backup_host;
mod backups;
mod client_host;
mod commit;
mod net;
mod pessimistic;
mod program;
mod races;
mod teller;
mod two_phases;

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use tinykv_checker::Operation;
use tinykv_client::retry::Failure;
use tinykv_command::Command;
use tinykv_command::locking::Locking;
use tinykv_env::Prng;
use tinykv_isolation::history::History;
use tinykv_keys::KeyView;
use tinykv_proto::store::{
    RawLockingRequest, RawLockingResponse, RawReadStoredRequest, RawReadStoredResponse,
    RawUnitsRequest, RawUnitsResponse, RawValidateRequest, RawValidateResponse,
};
use tinykv_replica::StoreId;
use tinykv_store::context::platform::{RegionAnswer, RegionCall};
use tokio::sync::oneshot;

use super::archives::{Archives, Script};
use super::client::ReplicaChoice;
use super::feeds::{Feeds, Source};
use super::programs::Program;
use super::runtime::Tasks;
use super::units::{Application, Scenario};
use teller::Teller;

pub(super) use backup_host::BackupHost;
pub(super) use client_host::ClientHost;
pub(super) use net::{Net, Syscall};
pub(super) use program::LONG_KEY_BYTES;

/// The machine on which the tellers run.
pub(super) struct Bank {
    net: Arc<Net>,
    tasks: Tasks,
    history: Arc<History>,
    keys: Vec<String>,
    /// The raw key reads and the violations that the backup task reports.
    findings: Option<mpsc::Receiver<Result<Operation, String>>>,
    tellers: usize,
    /// The clients of Redis's commands, which replace the tellers in some seeds.
    pub(super) application: Option<Arc<Application>>,
    /// The programs that replace the tellers in some seeds.
    program: Option<Program>,
    /// The watchers. Their writers replace the tellers in some seeds.
    feeds: Option<Arc<Feeds>>,
    /// The archive. A standby's operator replaces all clients.
    archives: Option<Arc<Archives>>,
    /// Calls in flight, by call number. `timers` holds the pending timers in the same way.
    answers: BTreeMap<u64, oneshot::Sender<Result<Bytes, Failure>>>,
    timers: BTreeMap<u64, oneshot::Sender<()>>,
    last_timer: u64,
    /// Pending timestamp requests, by the time at which they were sent.
    timestamp_requests: Vec<(u64, oneshot::Sender<u64>)>,
}

/// A dropped transaction spawns its rollback, which would keep the network alive from its own queue.
impl Drop for Bank {
    fn drop(&mut self) {
        self.tasks = Tasks::default();
        while !self.net.take().is_empty() {}
    }
}

impl Bank {
    /// Creates a bank whose accounts are the first few of `keys`. `index` is its client number.
    pub(super) fn new(index: usize, keys: Vec<String>, mut random: Prng) -> Bank {
        let tellers = random.between(1, 3) as usize;
        Bank {
            net: Arc::new(Net::new(index, random)),
            tasks: Tasks::default(),
            history: Arc::default(),
            keys,
            findings: None,
            tellers,
            application: None,
            program: None,
            feeds: None,
            archives: None,
            answers: BTreeMap::new(),
            timers: BTreeMap::new(),
            last_timer: 0,
            timestamp_requests: Vec::new(),
        }
    }

    /// Leaves out the backups and all tellers except one that chases changes of regions.
    pub(super) fn only_region_races(mut self) -> Bank {
        self.tellers = 0;
        self
    }

    /// Replaces the tellers and their backups with clients of Redis's commands.
    pub(super) fn only_units(mut self, scenario: Scenario) -> Bank {
        self.application = Some(Arc::new(Application::new(Arc::clone(&self.net), scenario)));
        self
    }

    /// Replaces the tellers and their backups with programs.
    pub(super) fn only_program(mut self, program: Program) -> Bank {
        self.program = Some(program);
        self
    }

    /// Adds watchers of ranges between `keys`.
    pub(super) fn add_feeds(
        &mut self,
        keys: Vec<String>,
        source: Source,
        random: &mut Prng,
    ) -> Arc<Feeds> {
        let feeds = Feeds::new(Arc::clone(&self.net), keys, source, random);
        Arc::clone(self.feeds.insert(Arc::new(feeds)))
    }

    /// Adds an archive with its operator.
    pub(super) fn add_archives(&mut self, script: Script) -> Arc<Archives> {
        Arc::clone(
            self.archives
                .insert(Arc::new(Archives::new(Arc::clone(&self.net), script))),
        )
    }

    /// Returns the bank for a standby of this one's cluster, which only audits the accounts.
    pub(super) fn for_standby(&self, random: Prng) -> Bank {
        Bank::new(
            0,
            if self.has_tellers() {
                self.keys.clone()
            } else {
                Vec::new()
            },
            random,
        )
    }

    fn has_tellers(&self) -> bool {
        self.archives.as_ref().is_none_or(|it| it.has_clients())
            && self.application.is_none()
            && self.program.is_none()
            && self
                .feeds
                .as_ref()
                .is_none_or(|it| it.source == Source::Clients)
    }

    pub(super) fn open(&mut self, place: tinykv_backup::Location) {
        if let Some(archives) = self.archives.clone() {
            self.tasks
                .spawn(archives.run(Box::pin(self.teller().check_total())));
        }
        if let Some(feeds) = self.feeds.clone() {
            self.tasks.spawn(feeds.run(place.clone()));
        }
        if let Some(application) = self.application.clone() {
            return self.tasks.spawn(application.run(place));
        }
        if let Some(program) = self.program {
            let (run, history) = (
                program.run(Arc::clone(&self.net), self.ends()),
                Arc::clone(&self.history),
            );
            return self.tasks.spawn(run.map(move |()| history.on_audited()));
        }
        if !self.has_tellers() {
            return;
        }
        if self.tellers == 0 {
            self.tellers = 1;
            return self.tasks.spawn(self.teller().race_merges(self.ends()));
        }
        let (findings, found) = mpsc::channel();
        self.findings = Some(found);
        let backups = backups::Backups {
            net: Arc::clone(&self.net),
            history: Arc::clone(&self.history),
            host: BackupHost::new(Arc::clone(&self.net), place),
            keys: self.keys.clone(),
            findings,
        };
        self.tasks.spawn(backups.work());
        for _ in 0..self.tellers {
            let teller = self.teller();
            self.tasks.spawn(teller.work());
        }
        if self.tellers == 1 {
            // This race needs otherwise idle stores, because every read advances its store's latest
            // version.
            self.tellers += 1;
            self.tasks.spawn(self.teller().race_region_changes());
        } else {
            self.tellers += 1;
            self.tasks.spawn(self.teller().run_program());
        }
    }

    /// Returns whether a client program or the watchers' own writers run, and are not closing.
    pub(super) fn has_open_program(&self) -> bool {
        let source = self.feeds.as_ref().map(|it| it.source);
        (self.program.is_some() || source == Some(Source::Writers)) && !self.net.is_closing()
    }

    /// Stops the tellers, and starts the audit that determines each transaction's outcome.
    pub(super) fn close(&mut self) {
        self.net.close();
        if self.has_tellers() {
            self.tasks.spawn(self.teller().audit(self.tellers));
        }
    }

    fn ends(&self) -> [String; 2] {
        [0, self.keys.len() - 1].map(|at| self.keys[at].clone())
    }

    fn teller(&self) -> Teller {
        Teller {
            net: Arc::clone(&self.net),
            history: Arc::clone(&self.history),
            accounts: self.keys.iter().take(6).cloned().collect(),
        }
    }

    /// Polls the ready tasks, and returns their syscalls.
    pub(super) fn run(&mut self, now: Duration) -> Vec<Syscall> {
        self.net.set_time(now);
        self.tasks.run();
        self.net.take()
    }

    pub(super) fn set_replicas(&self, replicas: ReplicaChoice) {
        self.net.set_replicas(replicas);
    }

    /// Makes a call on behalf of a store, because simulated stores have no client connections of
    /// their own.
    pub(super) fn run_relayed_call(&mut self, errand: RelayedCall) {
        let (net, application) = (Arc::clone(&self.net), self.application.clone());
        self.tasks.spawn(async move {
            match errand {
                RelayedCall::Transactional(key, call, done) => {
                    relay(net.call_as_store(&text(&key), *call), done).await
                }
                RelayedCall::ReadStored(key, request, done) => {
                    net.maybe_delay().await;
                    let call = net.call_with_view(KeyView::Raw, key, *request);
                    relay(call.map(Result::ok), done).await
                }
                RelayedCall::Validate(store, key, request, limit, done) => {
                    net.maybe_delay().await;
                    relay(net.read_at(store, key, *request, limit), done).await
                }
                RelayedCall::CountByRegion(keys, done) => {
                    relay(net.count_by_region(&keys).map(Some), done).await
                }
                RelayedCall::Pages(key, request, limit, done)
                    if let Some(application) = &application =>
                {
                    relay(application.forward(key, *request, limit), done).await
                }
                // A promoted standby has the pages of its primary's application.
                RelayedCall::Pages(key, request, _, done) => {
                    relay(
                        async { net.call_with_view(KeyView::Raw, key, *request).await.ok() },
                        done,
                    )
                    .await
                }
                RelayedCall::Raw(key, request, limit, done)
                    if let Some(application) = &application =>
                {
                    relay(application.relay(key, *request, limit), done).await
                }
                // Drop the call, so that the coordinator stalls between two steps and others must
                // finish its work.
                RelayedCall::Raw(..) if !net.is_closing() && net.chance(30) => {}
                RelayedCall::Raw(key, request, _, done) => {
                    // Meanwhile the sweeper takes the transaction's other locks.
                    if is_lock(&request) && !net.is_closing() && net.chance(16) {
                        net.sleep(Duration::from_millis(800 + net.random_below(500)))
                            .await;
                    }
                    // A failed call stalls the store like a dropped one, so none may fail once all
                    // faults are healed.
                    let call = async {
                        loop {
                            let call =
                                net.call_with_view(KeyView::Raw, key.clone(), (*request).clone());
                            match call.await {
                                Err(_) if net.is_closing() => {}
                                response => return response.ok(),
                            }
                        }
                    };
                    relay(call, done).await
                }
            }
        });
    }

    pub(super) fn spawn(&mut self, task: net::Task) {
        self.tasks.spawn(task);
    }

    pub(super) fn await_answer(
        &mut self,
        call: u64,
        done: oneshot::Sender<Result<Bytes, Failure>>,
    ) {
        self.answers.retain(|_, done| !done.is_closed());
        self.answers.insert(call, done);
    }

    pub(super) fn on_answer(&mut self, call: u64, answer: Result<Bytes, Failure>) {
        if let Some(done) = self.answers.remove(&call) {
            let _gave_up_waiting = done.send(answer);
        }
    }

    /// Registers a timer and returns its number.
    pub(super) fn await_time(&mut self, done: oneshot::Sender<()>) -> u64 {
        self.last_timer += 1;
        self.timers.insert(self.last_timer, done);
        self.last_timer
    }

    pub(super) fn on_time(&mut self, number: u64) {
        if let Some(done) = self.timers.remove(&number) {
            let _gave_up_waiting = done.send(());
        }
    }

    pub(super) fn await_timestamp(&mut self, asked: u64, done: oneshot::Sender<u64>) {
        self.timestamp_requests
            .retain(|(_, done)| !done.is_closed());
        self.timestamp_requests.push((asked, done));
    }

    pub(super) fn on_timestamp(&mut self, asked: u64, timestamp: u64) {
        let mut draws = self.timestamp_requests.iter();
        if let Some(index) = draws.position(|(at, _)| *at == asked) {
            let _gave_up_waiting = self.timestamp_requests.swap_remove(index).1.send(timestamp);
        }
    }

    /// Describes the audit's remaining work, or returns `None` if it is complete.
    pub(super) fn pending_work(&self) -> Option<String> {
        if let Some(work) = self.archives.as_ref().and_then(|it| it.pending_work()) {
            return Some(work);
        }
        if let Some(application) = &self.application {
            return application.pending_work();
        }
        if let Some(program) = self.program.filter(|_| !self.history.is_audited()) {
            return Some(format!("the last calls of {program:?} have no end"));
        }
        if !self.has_tellers() || self.history.is_audited() {
            return None;
        }
        let at_work = self.tellers - self.history.finished_clients();
        let open = self.history.find_undecided();
        Some(format!(
            "{at_work} tellers are at work, and this transaction is open: {open:?}"
        ))
    }

    /// Checks all reads and commits for consistency. Returns the backups' reads of raw keys.
    pub(super) fn check(&self) -> Result<Vec<Operation>, String> {
        match &self.application {
            Some(application) => application.check()?,
            None if self.has_tellers() => self.history.check()?,
            None => {}
        }
        self.findings
            .iter()
            .flat_map(mpsc::Receiver::try_iter)
            .collect()
    }

    /// Returns whether each operation since the last call has succeeded.
    pub(super) fn take_outcomes(&self) -> Vec<bool> {
        self.net.take_outcomes()
    }

    /// Returns the probes that were hit since the last call.
    pub(super) fn take_probes(&self) -> Vec<&'static str> {
        self.history.take_probes()
    }
}

/// A call that the bank makes on behalf of a store. Calls for raw keys have a time limit.
pub(super) enum RelayedCall {
    Transactional(Bytes, Box<RegionCall>, oneshot::Sender<RegionAnswer>),
    Raw(
        Bytes,
        Box<RawLockingRequest>,
        Duration,
        oneshot::Sender<RawLockingResponse>,
    ),
    Pages(
        Bytes,
        Box<RawUnitsRequest>,
        Duration,
        oneshot::Sender<RawUnitsResponse>,
    ),
    ReadStored(
        Bytes,
        Box<RawReadStoredRequest>,
        oneshot::Sender<RawReadStoredResponse>,
    ),
    Validate(
        StoreId,
        Bytes,
        Box<RawValidateRequest>,
        Duration,
        oneshot::Sender<RawValidateResponse>,
    ),
    CountByRegion(Vec<Bytes>, oneshot::Sender<Vec<usize>>),
}

/// Runs a call and forwards its response. Cancels the call if the store stops waiting.
async fn relay<T>(call: impl Future<Output = Option<T>>, mut done: oneshot::Sender<T>) {
    let answer = tokio::select! {
        biased;
        answer = call => answer,
        () = done.closed() => None,
    };
    if let Some(answer) = answer {
        let _gave_up_waiting = done.send(answer);
    }
}

/// Converts a value to a string.
pub(super) fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn is_lock(request: &RawLockingRequest) -> bool {
    let command = Command::decode(&request.command).expect("what was encoded can be decoded");
    matches!(
        command.operation,
        tinykv_command::Operation::Locking(Locking::TryLock { .. })
    )
}
