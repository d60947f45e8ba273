//! Clients of transactions over all regions: tellers that move money between accounts, and do other [jobs](tinykv_isolation::jobs).
//!
//! They speak the protocol of TiKV's clients with the messages of the wire, and find their way by the cores of
//! `tinykv-client`. They die between any two of their messages, and any request may arrive once more, seconds
//! later. What they have read and committed stands in a [history](tinykv_isolation::history), which is checked as a whole: every read
//! must have seen what was committed up to its timestamp, and nothing else.
//!
//! Tellers are tasks on one machine, the bank. It sends and waits by [`net`]; the world gives it answers and
//! time. There is a bank only where there is placement, which gives out the timestamps.

mod backups;
mod commit;
mod net;
mod races;
mod reserve;
mod teller;
mod two_phases;

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use tinykv_checker::Operation;
use tinykv_client::retry::Failure;
use tinykv_env::Prng;
use tinykv_isolation::history::History;
use tinykv_keys::Asker;
use tinykv_proto::store::{RawLockingRequest, RawLockingResponse};
use tinykv_store::context::platform::{RegionAnswer, RegionCall};
use tokio::sync::oneshot;

use super::runtime::Tasks;
use net::Net;
use teller::Teller;

pub(super) use net::Syscall;

/// The machine of the tellers.
pub(super) struct Bank {
    net: Arc<Net>,
    tasks: Tasks,
    history: Arc<History>,
    keys: Vec<String>,
    /// The reads of raw keys by backups, and what went wrong with them.
    findings: Option<mpsc::Receiver<Result<Operation, String>>>,
    tellers: usize,
    /// What the tasks wait for: answers by the numbers of their calls, and points in time.
    answers: BTreeMap<u64, oneshot::Sender<Result<Bytes, Failure>>>,
    timers: BTreeMap<u64, oneshot::Sender<()>>,
    last_timer: u64,
    /// Timestamps, by the time at which they were asked for.
    draws: Vec<(u64, oneshot::Sender<u64>)>,
}

impl Bank {
    /// A bank whose accounts have the first of these keys. `index` is its number among the clients.
    pub(super) fn new(index: usize, keys: Vec<String>, mut random: Prng) -> Bank {
        let tellers = random.between(1, 3) as usize;
        Bank {
            net: Arc::new(Net::new(index, random)),
            tasks: Tasks::default(),
            history: Arc::default(),
            keys,
            findings: None,
            tellers,
            answers: BTreeMap::new(),
            timers: BTreeMap::new(),
            last_timer: 0,
            draws: Vec::new(),
        }
    }

    pub(super) fn open(&mut self, place: tinykv_backup::Place) {
        let (findings, found) = mpsc::channel();
        self.findings = Some(found);
        let backups = backups::Backups {
            net: Arc::clone(&self.net),
            history: Arc::clone(&self.history),
            place,
            keys: self.keys.clone(),
            findings,
        };
        self.tasks.spawn(backups.work());
        for _ in 0..self.tellers {
            let teller = self.teller();
            self.tasks.spawn(teller.work());
        }
        if self.tellers == 1 {
            // Stores have to be quiet for it: every read tells its store of a newer version.
            self.tellers += 1;
            self.tasks.spawn(self.teller().chase_changes());
        }
    }

    /// Tellers come to an end, and it is found out what became of each transaction.
    pub(super) fn close(&mut self) {
        self.net.close();
        let teller = self.teller();
        self.tasks.spawn(teller.audit(self.tellers));
    }

    fn teller(&self) -> Teller {
        Teller {
            net: Arc::clone(&self.net),
            history: Arc::clone(&self.history),
            accounts: self.keys.iter().take(6).cloned().collect(),
        }
    }

    /// Polls the tasks that can go on. Returns what they want.
    pub(super) fn run(&mut self, now: Duration) -> Vec<Syscall> {
        self.net.set_time(now);
        self.tasks.run();
        self.net.take()
    }

    /// Has a call of a store answered. Stores have no connections of their own here.
    pub(super) fn run_errand(&mut self, errand: Errand) {
        let net = Arc::clone(&self.net);
        self.tasks.spawn(async move {
            match errand {
                Errand::Transactional(key, call, done) => {
                    relay(net.call_as(&text(&key), *call), done).await
                }
                // The coordinator stalls between two steps, and others have to finish its work.
                Errand::Raw(..) if !net.is_closing() && net.chance(30) => {}
                Errand::Raw(key, request, done) => {
                    relay(
                        async { net.call_by(Asker::Raw, key, *request).await.ok() },
                        done,
                    )
                    .await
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

    /// Returns the number of the timer.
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
        self.draws.retain(|(_, done)| !done.is_closed());
        self.draws.push((asked, done));
    }

    pub(super) fn on_timestamp(&mut self, asked: u64, timestamp: u64) {
        let mut draws = self.draws.iter();
        if let Some(index) = draws.position(|(at, _)| *at == asked) {
            let _gave_up_waiting = self.draws.swap_remove(index).1.send(timestamp);
        }
    }

    /// What is still open of the audit.
    pub(super) fn problem(&self) -> Option<String> {
        if self.history.is_audited() {
            return None;
        }
        let at_work = self.tellers - self.history.left();
        let open = self.history.open_one();
        Some(format!(
            "{at_work} tellers are at work, and this transaction is open: {open:?}"
        ))
    }

    /// Whether everything that was read and committed fits together. Returns the reads of raw keys.
    pub(super) fn check(&self) -> Result<Vec<Operation>, String> {
        self.history.check()?;
        self.findings
            .iter()
            .flat_map(mpsc::Receiver::try_iter)
            .collect()
    }

    /// Rare paths that were taken since this was asked last.
    pub(super) fn take_probes(&self) -> Vec<&'static str> {
        self.history.take_probes()
    }
}

/// A call that the bank makes for a store.
pub(super) enum Errand {
    Transactional(Bytes, Box<RegionCall>, oneshot::Sender<RegionAnswer>),
    Raw(
        Bytes,
        Box<RawLockingRequest>,
        oneshot::Sender<RawLockingResponse>,
    ),
}

/// Makes a call for as long as its store waits for the answer.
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

/// The text of a value.
fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
