//! Visits all tables in turn, at a limited rate, to update their samples.
//!
//! A *pass* over the tables consists of *rounds*, which run while a thread plans a compaction. The survey
//! requests further rounds only while the tree changes. A caller whose deadlines pass with time must
//! therefore wake its workers periodically.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tinykv_sync::Mutex;
use tinykv_sync::atomic::Ordering;

use super::ledger::Ledger;
use super::{SHARE_OF_OLD, State, samples};
use crate::reclaim;
use crate::tombstone::Fragments;
use crate::tree::Inner;
use crate::version::{TableFile, Version};

/// Interval between rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// The least time between passes, and so between portions. It limits what a full follower still takes
/// until its leaders have learned that it is full.
const PASS_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The bytes that a round may read. This samples about 8 full-size tables, or checks 32 to 512.
const ROUND_BYTES: u64 = 8 << 20;
/// Number of resized ranges at which they are replaced by one that contains them all.
const RESIZED_MAX: usize = 1024;

/// The survey of one tree. Both locks are leaf locks.
#[derive(Debug)]
pub(crate) struct Survey {
    /// `None` while a thread runs a round.
    pass: Mutex<Option<Pass>>,
    resized: Mutex<Vec<[Bytes; 2]>>,
    pub(crate) ledger: Ledger,
    /// The number of flushes, and of those before the start of the last complete pass.
    flushes: AtomicU64,
    flushes_seen: AtomicU64,
}

#[derive(Debug, Default)]
struct Pass {
    began_at: Duration,
    next_round_at: Duration,
    /// The tables that remain, the next one last.
    remaining: Vec<Weak<TableFile>>,
    /// The version and the visible sequence number at the start of the pass.
    version: Weak<Version>,
    sequence: u64,
    /// The number of flushes before the start of the pass.
    flushes: u64,
    /// Whether a table will be rewritten once it is old.
    awaits_age: bool,
}

impl Survey {
    pub(crate) fn new(now: Duration) -> Survey {
        let pass = Pass {
            next_round_at: now + INTERVAL,
            ..Pass::default()
        };
        Survey {
            pass: Mutex::new(Some(pass)),
            resized: Mutex::default(),
            ledger: Ledger::default(),
            flushes: AtomicU64::new(0),
            flushes_seen: AtomicU64::new(0),
        }
    }

    /// Runs a round if the interval has elapsed, or if the next portion of deletes waits for the result.
    pub(crate) fn maybe_run(&self, inner: &Inner) {
        let now = inner.context.env.now();
        let is_awaited = !self.has_seen_all_flushes() && reclaim::waiting_portions(inner) > 0;
        let is_due = |pass: &mut Pass| {
            let may_hurry = !pass.remaining.is_empty() || now >= pass.began_at + PASS_INTERVAL_MIN;
            pass.next_round_at <= now || is_awaited && may_hurry
        };
        let Some(mut pass) = self.pass.lock().take_if(is_due) else {
            return;
        };
        let flushes = self.flushes.load(Ordering::Acquire);
        let tree = inner.state();
        if pass.remaining.is_empty() {
            pass = Pass {
                began_at: now,
                remaining: tree
                    .version
                    .files()
                    .map(|(_, it)| Arc::downgrade(it))
                    .collect(),
                version: Arc::downgrade(&tree.version),
                sequence: inner.visible.load(Ordering::Acquire),
                flushes,
                ..Pass::default()
            };
        }
        let mut cost = 0;
        while cost < ROUND_BYTES
            && let Some(file) = pass.remaining.pop()
        {
            let Some(file) = file.upgrade() else { continue };
            let deleted = file.samples.share(&[State::Deleted]);
            // A damaged table reports itself. After any error, the next pass tries again.
            cost += samples::update(inner, &tree, &file, now).unwrap_or(ROUND_BYTES / 8);
            self.ledger.record(&file, &inner.options);
            if file.samples.share(&[State::Deleted]) > deleted {
                reclaim::on_delete(inner, &tree.active);
            }
            pass.awaits_age |= !file.samples.is_old()
                && file.share_in(&[State::Garbage], &inner.options) >= SHARE_OF_OLD;
        }
        if pass.remaining.is_empty() {
            self.flushes_seen.store(pass.flushes, Ordering::Release);
        }
        pass.next_round_at = now + INTERVAL * (cost / ROUND_BYTES).max(1) as u32;
        *self.pass.lock() = Some(pass);
    }

    /// Returns the time until the next round, or `None` if it would find nothing new.
    pub(crate) fn due_in(&self, inner: &Inner) -> Option<Duration> {
        let (tree, now) = (inner.state(), inner.context.env.now());
        let sequence = inner.visible.load(Ordering::Acquire);
        tree.version.files().next()?;
        let has_sparse_file = inner.values.has_sparse_file();
        let pass = self.pass.lock();
        let pass = pass.as_ref()?;
        let is_current =
            pass.version.as_ptr() == Arc::as_ptr(&tree.version) && pass.sequence == sequence;
        // An overdue round waits for a thread that plans compactions, and other threads must not spin.
        let wait = pass.next_round_at.saturating_sub(now).max(INTERVAL);
        let awaits_age =
            pass.awaits_age || has_sparse_file || !tree.version.small_runs().is_empty();
        (!is_current || !pass.remaining.is_empty() || awaits_age).then_some(wait)
    }

    /// Records that a flush has installed its table, and the range deletes in it.
    pub(crate) fn on_flush(&self, tombstones: &Fragments) {
        for range in tombstones.iter() {
            self.on_resized([range.start.clone(), range.end.clone()]);
        }
        self.flushes.fetch_add(1, Ordering::Release);
    }

    /// Returns whether the ledger includes the garbage that all flushes have caused.
    pub(super) fn has_seen_all_flushes(&self) -> bool {
        self.flushes_seen.load(Ordering::Acquire) == self.flushes.load(Ordering::Acquire)
    }

    /// Records that the live size has changed between two keys.
    pub(crate) fn on_resized(&self, mut bounds: [Bytes; 2]) {
        let mut resized = self.resized.lock();
        if resized.len() == RESIZED_MAX {
            bounds = resized
                .drain(..)
                .fold(bounds, |[first, last], [start, end]| {
                    [first.min(start), last.max(end)]
                });
        }
        resized.push(bounds);
    }

    pub(super) fn take_resized(&self) -> Vec<[Bytes; 2]> {
        std::mem::take(&mut *self.resized.lock())
    }
}
