//! The end of a journal, at which reads wait.
//!
//! A shard only signals that a journal has changed. One task for each tail reads the new records, from a
//! cursor that is checked like any other, and wakes the reads whose keys they change. Closing a tail costs
//! only time, because its readers continue from the journal.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dashmap::DashMap;
use futures::FutureExt;
use parking_lot::Mutex;
use tinykv_command::journal::{JournalId, Mark, Record};
use tinykv_machine::journal::page::{Cursor, Page, ReadEnd};
use tinykv_machine::journal::signal::JournalSignal;
use tinykv_mutants::{Mutant, planted};
use tinykv_node::hooks::Hooks;
use tinykv_raft::GroupId;
use tinykv_replica::{ObservedEntry, RegionChange};
use tokio::sync::{Notify, oneshot};

use super::FeedService;
use super::buffer::{Buffer, Chunk};
use super::waiters::{Ticket, Waiters};
use crate::context::platform::PlatformFuture;
use crate::serve::call::Service;

/// Maximum memory for the records of one tail. Older records are read from the tree.
const TAIL_BYTES_MAX: usize = 4 << 20;

/// A tail that reads this many changes at once pauses, because larger pages cost the writers less.
const BUSY_CHANGES_MIN: usize = 4;
const BUSY_PAUSE: Duration = Duration::from_millis(1);
/// Interval at which a tail checks that it still has readers.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// The tails of a store. They must receive the node's events.
#[derive(Debug)]
pub struct Tails {
    by_region: DashMap<GroupId, Vec<Arc<Tail>>>,
    /// The memory of all buffers.
    bytes: AtomicUsize,
    bytes_max: usize,
}

#[derive(Debug)]
pub(super) struct Tail {
    journal: JournalId,
    /// Signals new records, or that the tail is outdated.
    changed: Notify,
    /// Whether the region, its leader or the limits have changed, or a journal has ended.
    is_outdated: AtomicBool,
    /// Whether a reader has come since the last check.
    is_used: AtomicBool,
    /// `None` once the tail is closed.
    state: Mutex<Option<State>>,
}

#[derive(Debug)]
struct State {
    buffer: Buffer,
    waiters: Waiters<oneshot::Sender<WakeUp>>,
    /// The size of the records since all waiters last received a new cursor.
    passed_bytes: u64,
}

/// The end of a wait.
#[derive(Clone, Copy, Debug)]
struct WakeUp {
    /// No record up to this one concerns the waiter.
    passed: Mark,
    /// Whether the next record does.
    has_more: bool,
}

/// Removes a waiter when its read is dropped.
struct Registration<'a>(&'a Tail, Ticket);

impl Default for Tails {
    fn default() -> Tails {
        Tails::new(4 * TAIL_BYTES_MAX)
    }
}

impl Tails {
    /// Creates tails that together keep up to `bytes_max` bytes of records.
    pub(crate) fn new(bytes_max: usize) -> Tails {
        Tails {
            by_region: DashMap::default(),
            bytes: AtomicUsize::new(0),
            bytes_max,
        }
    }

    pub(super) fn get(&self, region: GroupId, journal: &JournalId) -> Option<Arc<Tail>> {
        self.by_region
            .get(&region)?
            .iter()
            .find(|it| it.journal == *journal)
            .cloned()
    }

    /// Returns the tail of a cursor's journal, starting one at the cursor if there is none.
    pub(super) fn open(
        &self,
        service: &FeedService,
        region: GroupId,
        cursor: &Cursor,
    ) -> Arc<Tail> {
        let mut tails = self.by_region.entry(region).or_default();
        if let Some(tail) = tails.iter().find(|it| it.journal == cursor.journal) {
            return Arc::clone(tail);
        }
        let tail = Arc::new(Tail::new(cursor));
        tails.push(Arc::clone(&tail));
        drop(tails);
        let task = run(service.on_behalf_of(None), region, Arc::clone(&tail));
        service.shared.platform.spawn("tail", Box::pin(task));
        tail
    }

    /// Ends all waits, so that the watchers read again.
    pub(super) fn invalidate_all(&self) {
        let mut regions = Vec::from_iter(self.by_region.iter().map(|it| *it.key()));
        // The map's order differs between runs of a simulation.
        regions.sort_unstable();
        regions
            .into_iter()
            .for_each(|region| self.invalidate(region));
    }

    fn invalidate(&self, region: GroupId) {
        let (_, tails) = self.by_region.remove(&region).unzip();
        for tail in tails.unwrap_or_default() {
            tail.is_outdated.store(true, Ordering::Release);
            tail.changed.notify_one();
        }
    }

    fn close(&self, region: GroupId, tail: &Arc<Tail>) {
        self.by_region.remove_if_mut(&region, |_, tails| {
            tails.retain(|it| !Arc::ptr_eq(it, tail));
            tails.is_empty()
        });
        if let Some(mut state) = tail.state.lock().take() {
            self.bytes.fetch_sub(state.buffer.bytes, Ordering::Relaxed);
            state.release_all();
        }
    }

    /// Appends a chunk to a tail. All waiters receive a new cursor after each `release_bytes`.
    fn push(&self, tail: &Tail, chunk: Chunk, release_bytes: u64) {
        let mut state = tail.state.lock();
        let state = state.as_mut().expect("only the tail's own task closes it");
        let mut passed = chunk.after;
        for (mark, record) in &chunk.records {
            let woken = match record {
                _ if state.waiters.is_empty() => break,
                Record::HandOver(_) => state.waiters.take_all(),
                Record::Changes(changes) => changes
                    .iter()
                    .flat_map(|it| state.waiters.take_affected(it))
                    .collect(),
            };
            WakeUp {
                passed,
                has_more: true,
            }
            .send(woken);
            passed = *mark;
        }
        state.passed_bytes += chunk.bytes as u64;
        let others =
            self.bytes.fetch_sub(state.buffer.bytes, Ordering::Relaxed) - state.buffer.bytes;
        state.buffer.push(
            chunk,
            TAIL_BYTES_MAX.min(self.bytes_max.saturating_sub(others)),
        );
        self.bytes.fetch_add(state.buffer.bytes, Ordering::Relaxed);
        if state.passed_bytes >= release_bytes {
            state.release_all();
        }
    }
}

impl Hooks for Tails {
    fn on_region_changed(&self, change: &RegionChange) {
        let region = match change {
            RegionChange::Machine(_) => return,
            RegionChange::Region { state, .. } => state.region.id,
            RegionChange::Leader { group, .. } | RegionChange::Gone { group, .. } => *group,
        };
        self.invalidate(region);
    }

    fn on_observed(&self, observed: &ObservedEntry) {
        if observed.events.contains(&JournalSignal::Ended.into()) {
            // A journal has ended. Its buffered records would give readers cursors that are gone.
            self.invalidate(observed.group);
        } else if let Some(tails) = self.by_region.get(&observed.group) {
            tails.iter().for_each(|tail| tail.changed.notify_one());
        }
    }
}

impl Tail {
    fn new(cursor: &Cursor) -> Tail {
        let state = State {
            buffer: Buffer::new(cursor.mark),
            waiters: Waiters::new(),
            passed_bytes: 0,
        };
        let tail = Tail {
            journal: cursor.journal.clone(),
            changed: Notify::new(),
            is_outdated: AtomicBool::new(false),
            is_used: AtomicBool::new(true),
            state: Mutex::new(Some(state)),
        };
        // Records may have been written since the cursor was read.
        tail.changed.notify_one();
        tail
    }

    /// Adds the buffered records to a page. Returns `None` if its cursor is not in the buffer.
    pub(super) fn fill(&self, page: &mut Page) -> Option<ReadEnd> {
        self.is_used.store(true, Ordering::Relaxed);
        let (chunks, skipped) = self.state.lock().as_ref()?.buffer.after(page.cursor.mark)?;
        let mut records = chunks.iter().flat_map(|it| &it.records).skip(skipped);
        Some(if records.all(|(mark, record)| page.add(*mark, record)) {
            ReadEnd::JournalEnd
        } else {
            ReadEnd::PageEnd
        })
    }

    /// Waits for a record that concerns a page, and moves its cursor past the others. The cursor must have been
    /// found in the journal. Returns `false` if the page should be sent as it is.
    pub(super) async fn wait(&self, page: &mut Page, timer: PlatformFuture<'_, ()>) -> bool {
        let (sender, mut receiver) = oneshot::channel();
        let ticket = match &mut *self.state.lock() {
            None => return false,
            Some(state) if page.cursor.mark < state.buffer.end => return true,
            Some(state) => state.waiters.insert(page.cursor.span.clone(), sender),
        };
        let registration = Registration(self, ticket);
        let wake_up = tokio::select! {
            biased;
            wake_up = &mut receiver => wake_up.ok(),
            () = timer => {
                drop(registration);
                receiver.try_recv().ok()
            }
        };
        wake_up.is_some_and(|wake_up| {
            page.cursor.mark = page.cursor.mark.max(wake_up.passed);
            wake_up.has_more
        })
    }

    /// Waits for a signal, and returns the mark from which to read, or `None` if the tail must be closed.
    async fn wait_for_signal(&self) -> Option<Mark> {
        if planted(Mutant::SubscribedAfterSnapshot) {
            self.changed.notified().now_or_never();
        }
        self.changed.notified().await;
        let end = self.state.lock().as_ref()?.buffer.end;
        (!self.is_outdated.load(Ordering::Acquire)).then_some(end)
    }

    fn has_readers(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed)
            || self
                .state
                .lock()
                .as_ref()
                .is_some_and(|it| !it.waiters.is_empty())
    }
}

impl State {
    fn release_all(&mut self) {
        self.passed_bytes = 0;
        WakeUp {
            passed: self.buffer.end,
            has_more: false,
        }
        .send(self.waiters.take_all());
    }
}

impl WakeUp {
    fn send(self, waiters: impl IntoIterator<Item = oneshot::Sender<WakeUp>>) {
        for waiter in waiters {
            let _read_was_dropped = waiter.send(self);
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        if let Some(state) = &mut *self.0.state.lock() {
            WakeUp {
                passed: state.buffer.end,
                has_more: false,
            }
            .send(state.waiters.remove(&self.1));
        }
    }
}

/// Reads a tail's new records until it is outdated or unused.
async fn run(service: FeedService, region: GroupId, tail: Arc<Tail>) {
    let (platform, tails) = (&service.shared.platform, &service.state.tails);
    let unused = async {
        while tail.has_readers() {
            platform.sleep(IDLE_INTERVAL).await;
        }
    };
    let follow = async {
        while let Some(end) = tail.wait_for_signal().await {
            let (lsm, journal) = (platform.lsm().clone(), tail.journal.clone());
            let read = platform.on_pool(move || Chunk::read(&lsm.snapshot(), &journal, end));
            // After a failure, the readers meet the same one and report it.
            let Ok(Ok(Some(chunk))) = read.await else {
                return;
            };
            if chunk.is_full() {
                tail.changed.notify_one();
            }
            let pauses = !chunk.is_full() && chunk.changes() >= BUSY_CHANGES_MIN;
            let limits = service.state.cluster.limits();
            tails.push(&tail, chunk, limits.map_or(0, |it| it.bytes_max / 8));
            if pauses {
                platform.sleep(BUSY_PAUSE).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = service.shared.stop.requested() => {}
        () = unused => {}
        () = follow => {}
    }
    tails.close(region, &tail);
}

#[cfg(test)]
mod tests;
