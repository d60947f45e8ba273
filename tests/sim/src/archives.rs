//! Archives and standbys (B5 to B8, B10).
//!
//! The shipped coordinator runs on the bank's machine, through `host`. It crashes, and stalls while
//! another takes over. The `ledger` has every applied write, and checks each cut against their times. The
//! `primary`'s operator finally replays every offered cut in a model. A second cluster then follows the
//! archive under its own faults, and the `standby`'s operator promotes it. In other seeds, two clusters run
//! side by side, each as a `site` that shares its `storage` with the other.

mod host;
mod ledger;
mod primary;
mod site;
mod standby;
mod storage;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use tinykv_archive::{Coordinator, Timing};
use tinykv_backup::Error;
use tinykv_proto::archive::Record;
use tinykv_proto::placement::ArchiveRecordRequest;
use tinykv_raft::GroupId;

use super::transactions::Net;
use ledger::Ledger;

use site::SiteState;

pub(super) use site::SITE_TIMING;
pub(super) use storage::Storage;

/// The URL under which simulated stores find the archive.
pub(super) const URL: &str = "archive";

const TIMING: Timing = Timing {
    cut: Duration::from_millis(100),
    batch: Duration::from_millis(300),
    idle_batch: Duration::from_millis(600),
    base: Duration::from_secs(2),
    pause_divisor: 5,
};

/// The operator's script in one cluster.
pub(super) enum Script {
    /// Starts archiving, and sometimes stops and starts again.
    Archive,
    /// Also switches over, and promotes the cluster itself.
    SwitchOver,
    /// Follows the archive of a finished run.
    Follow(Arc<Archives>),
    /// Only writes these keys. The script of `world/sites` gives the orders.
    Site(Vec<String>),
}

/// The archive of one cluster, with its operator and its coordinators.
pub(super) struct Archives {
    net: Arc<Net>,
    pub(super) storage: Arc<Storage>,
    site: Mutex<SiteState>,
    script: Script,
    ledger: Mutex<Ledger>,
    /// Shared with each coordinator that holds the lock for writing.
    writers: Arc<()>,
    /// The last record that the operator has read, for messages.
    seen: Mutex<Record>,
    is_over: AtomicBool,
    /// Whether a store has just paused, and its regions should change before the capture.
    wants_race: AtomicBool,
    /// A store that coordinators cannot reach, with the time at which that ends.
    unreachable: Mutex<(u64, Duration)>,
    /// A region whose followers drop entries, with the time at which that ends.
    uncommitted: Mutex<Option<(GroupId, Duration)>>,
}

impl Archives {
    pub(super) fn new(net: Arc<Net>, script: Script) -> Archives {
        Archives {
            net,
            storage: Arc::new(Storage::new()),
            site: Mutex::default(),
            script,
            ledger: Mutex::default(),
            writers: Arc::default(),
            seen: Mutex::default(),
            is_over: AtomicBool::new(false),
            wants_race: AtomicBool::new(false),
            unreachable: Mutex::default(),
            uncommitted: Mutex::default(),
        }
    }

    /// Runs the script. A promoted standby then awaits `audit`, which checks its accounts.
    pub(super) async fn run(self: Arc<Self>, audit: BoxFuture<'static, ()>) {
        if let Script::Site(keys) = &self.script {
            return self.run_site(keys).await;
        }
        let script = async {
            match &self.script {
                Script::Follow(primary) => {
                    self.follow(primary).await;
                    audit.await;
                }
                _ => self.write().await,
            }
        };
        tokio::select! {
            biased;
            () = Box::pin(script) => self.is_over.store(true, Ordering::Relaxed),
            () = self.coordinate() => {}
        }
    }

    /// Returns whether a change of regions should begin now.
    pub(super) fn take_race(&self) -> bool {
        self.wants_race.swap(false, Ordering::Relaxed)
    }

    /// Sometimes keeps a new leader from committing for a few cuts, as busy followers do.
    pub(super) fn on_leader(&self, group: GroupId, now: Duration) {
        if self.strikes(3) {
            *self.uncommitted() = Some((group, now + 3 * TIMING.cut));
        }
    }

    /// Returns whether the followers of a region drop its entries.
    pub(super) fn drops_entries(&self, group: GroupId, now: Duration) -> bool {
        self.uncommitted()
            .is_some_and(|(held, until)| held == group && now < until)
    }

    fn uncommitted(&self) -> MutexGuard<'_, Option<(GroupId, Duration)>> {
        self.uncommitted
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the script can continue after a gap.
    pub(super) fn allows_gaps(&self) -> bool {
        matches!(self.script, Script::Archive)
    }

    /// Returns whether the cluster has the bank's usual clients.
    pub(super) fn has_clients(&self) -> bool {
        matches!(self.script, Script::Archive | Script::SwitchOver)
    }

    pub(super) fn is_standby(&self) -> bool {
        matches!(self.script, Script::Follow(_))
    }

    /// Describes the work that remains after healing, if there is any.
    pub(super) fn pending_work(&self) -> Option<String> {
        (!self.is_over.load(Ordering::Relaxed))
            .then(|| format!("the archive's script has no end: {:?}", self.seen))
    }

    /// Returns the last record that the operator has read.
    pub(super) fn last_record(&self) -> Record {
        self.seen
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs one coordinator after the other. Some stall instead of crashing, and later run beside the next.
    async fn coordinate(&self) {
        let mut stalled = None::<BoxFuture<'_, !>>;
        loop {
            let mut current = Coordinator::new(self, TIMING).run();
            let turn = async {
                self.pause(1_200).await;
                tokio::select! {
                    biased;
                    Some(never) = OptionFuture::from(stalled.take()) => match never {},
                    () = self.pause(300) => {}
                }
                self.pause(1_500).await;
                if self.net.is_closing() {
                    std::future::pending().await
                }
            };
            tokio::select! {
                biased;
                never = &mut current => match never {},
                () = turn => {}
            }
            stalled = (!self.net.chance(3)).then_some(current);
        }
    }

    /// Applies a change to the newest record, once the record allows it.
    pub(super) async fn order(&self, change: &(dyn Fn(&mut Record) -> Result<(), Error> + Sync)) {
        let mut next = self.wait_until(&|it| change(&mut it.clone()).is_ok()).await;
        // A refusal now means that a call with a lost response has succeeded.
        while change(&mut next).is_ok() {
            next.revision += 1;
            let request = ArchiveRecordRequest {
                record: Some(next.clone()),
                ..ArchiveRecordRequest::default()
            };
            let stored = self
                .net
                .call_placement(request)
                .await
                .record
                .unwrap_or_default();
            if stored == next {
                return;
            }
            next = stored;
        }
    }

    pub(super) async fn wait_until(&self, is_done: &(dyn Fn(&Record) -> bool + Sync)) -> Record {
        loop {
            let record = self
                .net
                .call_placement(ArchiveRecordRequest::default())
                .await
                .record
                .unwrap_or_default();
            self.seen
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone_from(&record);
            if is_done(&record) {
                return record;
            }
            self.pause(200).await;
        }
    }

    async fn pause(&self, ms_max: u64) {
        self.net
            .sleep(Duration::from_micros(self.net.random_below(ms_max * 1_000)))
            .await;
    }
}
