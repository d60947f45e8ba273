//! Transactions that wait for each other.
//!
//! Each store reports who waits there for whose lock. Together the waits make a graph, and a circle in it is a
//! deadlock, unless one wait had ended before another one began. So only waits count that were there at the same
//! moment: those of one report, or those that each store has reported before and after that moment. The youngest
//! transaction of a circle gives up, as it has the least to repeat. The store where it waits is told.
//!
//! All this is forgotten with the leadership, and told anew within two reports.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_replica::StoreId;

/// A store that waits for locks reports several times in this time. Otherwise it is gone, and its waits with it.
const REPORT_AGE_MAX: Duration = Duration::from_secs(1);

/// A transaction waits for another one. Both are named by their starts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockWait {
    /// The transaction that waits.
    pub waiter: u64,
    /// The transaction that has the key.
    pub holder: u64,
    /// The locked key.
    pub key: Bytes,
}

/// The waits of all stores.
#[derive(Debug, Default)]
pub struct LockWaits {
    reports: BTreeMap<StoreId, Report>,
}

/// The last report of a store.
#[derive(Debug)]
struct Report {
    arrived: Duration,
    /// When the report before it arrived. All waits of both were there from then until this one was sent.
    previous: Option<Duration>,
    /// Each wait, and when it was reported first.
    waits: BTreeMap<LockWait, Duration>,
}

impl LockWaits {
    /// Takes the waits of a store, which has been told the answer to its previous report if this one `follows`.
    /// Returns the circles whose youngest transaction waits there, each beginning with its wait.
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
        let circles = self.circles(&report);
        if !report.waits.is_empty() {
            self.reports.insert(store, report);
        }
        circles
    }

    fn circles(&self, report: &Report) -> Vec<Vec<LockWait>> {
        let at_once = Graph::new(report.waits.keys());
        let all = || self.reports.values().chain([report]);
        let moment = all().filter_map(|report| report.previous).min();
        let lasting = all().filter(|report| report.previous.is_some());
        let lasting = lasting.flat_map(|report| &report.waits);
        let lasting = lasting.filter(|(_, since)| Some(**since) <= moment);
        let lasting = Graph::new(lasting.map(|(wait, _)| wait));
        let circle = |wait| at_once.circle(wait).or_else(|| lasting.circle(wait));
        report.waits.keys().filter_map(circle).collect()
    }
}

/// Waits that were there at one moment, by who waits.
struct Graph<'a>(BTreeMap<u64, Vec<&'a LockWait>>);

impl<'a> Graph<'a> {
    fn new(waits: impl Iterator<Item = &'a LockWait>) -> Graph<'a> {
        let mut graph = BTreeMap::<u64, Vec<&LockWait>>::new();
        for wait in waits {
            graph.entry(wait.waiter).or_default().push(wait);
        }
        Graph(graph)
    }

    /// A circle that begins with this wait, and in which nobody is younger than who waits here.
    fn circle(&self, first: &'a LockWait) -> Option<Vec<LockWait>> {
        let youngest = first.waiter;
        if first.holder > youngest || !self.0.get(&youngest)?.contains(&first) {
            return None;
        }
        // Each transaction on the way, and the wait by which it was reached.
        let mut reached = BTreeMap::from([(first.holder, first)]);
        let mut ends = vec![first.holder];
        while let Some(end) = ends.pop() {
            if end == youngest {
                return Some(path(&reached, first));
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

/// The waits by which the first transaction was reached from itself, in their order.
fn path(reached: &BTreeMap<u64, &LockWait>, first: &LockWait) -> Vec<LockWait> {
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
