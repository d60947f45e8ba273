//! Deadlock detection for transactions.
//!
//! Each store reports which transactions wait for which locks. Together the waits form a graph. A
//! cycle in it is a deadlock, unless one wait ended before another began. Only simultaneous waits
//! therefore count: those in a single report, or those that each store reported both before and
//! after a common moment. The youngest transaction in a cycle is aborted, because it has the least
//! work to redo. The store on which it waits is notified.
//!
//! This state is dropped when the leadership ends, and is rebuilt within two reports.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_replica::StoreId;

/// Age at which a report and its waits expire. A live store with waiting transactions reports
/// several times within this period.
const REPORT_AGE_MAX: Duration = Duration::from_secs(1);

/// A wait of one transaction for another. Both are identified by their start timestamps.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockWait {
    /// The transaction that waits.
    pub waiter: u64,
    /// The transaction that holds the lock.
    pub holder: u64,
    /// The locked key.
    pub key: Bytes,
}

/// The lock waits of all stores.
#[derive(Debug, Default)]
pub struct LockWaits {
    reports: BTreeMap<StoreId, Report>,
}

/// The last report of a store.
#[derive(Debug)]
struct Report {
    arrived: Duration,
    /// The arrival time of the previous report. Waits listed in both reports existed from then
    /// until this one was sent.
    previous: Option<Duration>,
    /// Each wait, with the time it was first reported.
    waits: BTreeMap<LockWait, Duration>,
}

impl LockWaits {
    /// Records a store's waits. `follows` is true if the store has received the response to its
    /// previous report. Returns the cycles whose youngest transaction waits on this store, each
    /// starting with that transaction's wait.
    pub fn on_report(
        &mut self,
        store: StoreId,
        waits: Vec<LockWait>,
        follows: bool,
        now: Duration,
    ) -> Vec<Vec<LockWait>> {
        let is_fresh = |report: &Report| now.saturating_sub(report.arrived) < REPORT_AGE_MAX;
        self.reports.retain(|_, report| is_fresh(report));
        let before = self.reports.remove(&store).filter(|_| follows);
        let first_told = |wait: &LockWait| before.as_ref()?.waits.get(wait).copied();
        let waits = waits.into_iter().map(|wait| {
            let since = first_told(&wait).unwrap_or(now);
            (wait, since)
        });
        let report = Report {
            arrived: now,
            waits: waits.collect(),
            previous: before.as_ref().map(|before| before.arrived),
        };
        let circles = self.find_cycles(&report);
        if !report.waits.is_empty() {
            self.reports.insert(store, report);
        }
        circles
    }

    fn find_cycles(&self, report: &Report) -> Vec<Vec<LockWait>> {
        let at_once = WaitGraph::new(report.waits.keys());
        let all = || self.reports.values().chain([report]);
        let moment = all().filter_map(|report| report.previous).min();
        let lasting = all().filter(|report| report.previous.is_some());
        let lasting = lasting.flat_map(|report| &report.waits);
        let lasting = lasting.filter(|(_, since)| Some(**since) <= moment);
        let lasting = WaitGraph::new(lasting.map(|(wait, _)| wait));
        let circle = |wait| {
            at_once
                .find_cycle(wait)
                .or_else(|| lasting.find_cycle(wait))
        };
        report.waits.keys().filter_map(circle).collect()
    }
}

/// A set of simultaneous waits, indexed by waiter.
struct WaitGraph<'a>(BTreeMap<u64, Vec<&'a LockWait>>);

impl<'a> WaitGraph<'a> {
    fn new(waits: impl Iterator<Item = &'a LockWait>) -> WaitGraph<'a> {
        let mut graph = BTreeMap::<u64, Vec<&LockWait>>::new();
        for wait in waits {
            graph.entry(wait.waiter).or_default().push(wait);
        }
        WaitGraph(graph)
    }

    /// Finds a cycle that starts with `first` and in which `first.waiter` is the youngest
    /// transaction.
    fn find_cycle(&self, first: &'a LockWait) -> Option<Vec<LockWait>> {
        let youngest = first.waiter;
        if first.holder > youngest || !self.0.get(&youngest)?.contains(&first) {
            return None;
        }
        // Maps each visited transaction to the wait that led to it.
        let mut reached = BTreeMap::from([(first.holder, first)]);
        let mut ends = vec![first.holder];
        while let Some(end) = ends.pop() {
            if end == youngest {
                return Some(cycle_from(&reached, first));
            }
            for wait in self.0.get(&end).into_iter().flatten() {
                let next = wait.holder;
                if next <= youngest && !reached.contains_key(&next) {
                    reached.insert(next, wait);
                    ends.push(next);
                }
            }
        }
        None
    }
}

/// Returns the waits of the cycle that starts with `first`, in order.
fn cycle_from(reached: &BTreeMap<u64, &LockWait>, first: &LockWait) -> Vec<LockWait> {
    let mut path = Vec::new();
    let mut end = first.waiter;
    loop {
        let wait = reached[&end];
        path.push(wait.clone());
        if wait == first {
            path.reverse();
            return path;
        }
        end = wait.waiter;
    }
}

#[cfg(test)]
mod tests;
