//! Chooses the primary from the reports of all stores.
//!
//! Every store adopts the highest [`Choice`] that it sees, and makes a higher one only if the chosen store
//! is not available. Two rules keep a fault elsewhere from replacing a healthy primary:
//!
//! * A store that does not answer is still available while another store reaches it.
//! * A store that reaches no majority makes no choice, unless it stays ready for [`MINORITY_WAIT`].

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::pubsub::StoreId;

/// Time after which a ready store chooses without a majority. A store that is cut off is unready by
/// then, so the silent stores hold none of its majorities.
const MINORITY_WAIT: Duration = Duration::from_secs(30);

/// The address of a Redis port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// The discovery port on the same host.
    pub discovery_port: Option<u16>,
}

/// A choice of the primary. The greater of two prevails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Choice {
    /// The number of the choice, from 1. It is lost when all stores restart at once.
    pub epoch: u64,
    /// The chosen store.
    pub store: StoreId,
}

/// A store's answer to a probe. That of a store without a Redis port is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The highest choice that the store knows.
    pub choice: Option<Choice>,
    /// The store itself if it is ready, and the stores that have reported their readiness to it.
    pub ready: BTreeMap<StoreId, Endpoint>,
}

/// The stores as clients see them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Topology {
    pub(super) own: StoreId,
    pub(super) own_endpoint: Endpoint,
    pub(super) choice: Choice,
    /// The available stores, which include the chosen one.
    pub(super) stores: BTreeMap<StoreId, Endpoint>,
    /// The other stores of the cluster that were available earlier.
    pub(super) absent: BTreeMap<StoreId, Endpoint>,
}

/// One store's state of the election.
#[derive(Debug)]
pub(super) struct Election {
    pub(super) own: StoreId,
    endpoint: Endpoint,
    /// This store's readiness at the last step.
    is_ready: bool,
    /// The result of the latest probe of each other store.
    peers: BTreeMap<StoreId, Probe>,
    /// The last address that each of them has reported.
    endpoints: BTreeMap<StoreId, Endpoint>,
    /// Whether all stores of the first list have been probed. An earlier choice could miss the current one.
    has_probed_all: bool,
    /// Never decreases.
    choice: Option<Choice>,
    /// The last time at which a majority had answered.
    majority_at: Duration,
}

#[derive(Debug, PartialEq, Eq)]
enum Probe {
    Pending,
    Failed,
    Answered(Report),
}

impl Election {
    pub(super) fn new(own: StoreId, endpoint: Endpoint) -> Election {
        Election {
            own,
            endpoint,
            is_ready: false,
            peers: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            has_probed_all: false,
            choice: None,
            majority_at: Duration::ZERO,
        }
    }

    /// Sets the other stores of the cluster. It precedes the first step.
    pub(super) fn on_stores(&mut self, others: impl Iterator<Item = StoreId>) {
        let mut known = std::mem::take(&mut self.peers);
        let probes = others.map(|id| (id, known.remove(&id).unwrap_or(Probe::Pending)));
        self.peers = probes.collect();
        self.endpoints.retain(|id, _| self.peers.contains_key(id));
    }

    /// Records a store's report, or that it has not answered.
    pub(super) fn on_probe(&mut self, store: StoreId, report: Option<Report>) {
        if let Some(probe) = self.peers.get_mut(&store) {
            self.choice = self.choice.max(report.as_ref().and_then(|it| it.choice));
            if let Some(endpoint) = report.as_ref().and_then(|it| it.ready.get(&store)) {
                self.endpoints.insert(store, endpoint.clone());
            }
            *probe = report.map_or(Probe::Failed, Probe::Answered);
        }
    }

    /// Replaces a primary that is not available.
    pub(super) fn step(&mut self, is_ready: bool, now: Duration) {
        self.is_ready = is_ready;
        self.has_probed_all |= self.peers.values().all(|it| *it != Probe::Pending);
        let has_majority = 2 * (self.reports().count() + 1) > self.peers.len() + 1;
        if has_majority {
            self.majority_at = now;
        }
        let may_choose = has_majority || (is_ready && now >= self.majority_at + MINORITY_WAIT);
        if self.has_probed_all
            && may_choose
            && self.topology().is_none()
            && let Some((store, _)) = self.report(is_ready).ready.pop_first()
        {
            let epoch = self.choice.map_or(1, |it| it.epoch.saturating_add(1));
            self.choice = Some(Choice { epoch, store });
        }
    }

    /// Returns this store's report. It repeats nothing that one store has said of another, which could
    /// circulate forever.
    pub(super) fn report(&self, is_ready: bool) -> Report {
        let others = self
            .reports()
            .filter_map(|(id, report)| Some((id, report.ready.get(&id)?.clone())));
        let own = is_ready.then(|| (self.own, self.endpoint.clone()));
        Report {
            choice: self.choice,
            ready: others.chain(own).collect(),
        }
    }

    /// Returns the available stores, or `None` if the primary is not among them.
    pub(super) fn topology(&self) -> Option<Topology> {
        let choice = self.choice.filter(|_| self.has_probed_all)?;
        let mut stores = self.report(self.is_ready).ready;
        for (id, endpoint) in self.reports().flat_map(|(_, report)| &report.ready) {
            if *id != self.own && !matches!(self.peers.get(id), Some(Probe::Answered(_))) {
                stores.entry(*id).or_insert_with(|| endpoint.clone());
            }
        }
        let mut absent = self.endpoints.clone();
        absent.insert(self.own, self.endpoint.clone());
        absent.retain(|id, _| !stores.contains_key(id));
        stores.contains_key(&choice.store).then(|| Topology {
            own: self.own,
            own_endpoint: self.endpoint.clone(),
            choice,
            stores,
            absent,
        })
    }

    /// Returns whether this store is unready, and all stores that it reaches know that.
    pub(super) fn is_withdrawn(&self) -> bool {
        let mut reports = self.reports();
        !self.is_ready && reports.all(|(_, it)| !it.ready.contains_key(&self.own))
    }

    fn reports(&self) -> impl Iterator<Item = (StoreId, &Report)> {
        self.peers.iter().filter_map(|(id, probe)| match probe {
            Probe::Answered(report) => Some((*id, report)),
            Probe::Pending | Probe::Failed => None,
        })
    }
}

impl Topology {
    pub(super) fn primary(&self) -> &Endpoint {
        &self.stores[&self.choice.store]
    }

    /// Returns the available stores except one.
    pub(super) fn without(&self, store: StoreId) -> impl Iterator<Item = (StoreId, &Endpoint)> {
        let stores = self.stores.iter().map(|(id, endpoint)| (*id, endpoint));
        stores.filter(move |(id, _)| *id != store)
    }
}

impl Endpoint {
    /// Parses `HOST:PORT`, where an IPv6 address may have brackets.
    pub fn parse(address: &str) -> Option<Endpoint> {
        let (host, port) = address.rsplit_once(':')?;
        Some(Endpoint {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().ok()?,
            discovery_port: None,
        })
    }

    /// Returns the address of the discovery port, or this one if there is none.
    pub(super) fn for_discovery(&self) -> Endpoint {
        Endpoint {
            port: self.discovery_port.unwrap_or(self.port),
            ..self.clone()
        }
    }
}

/// Formats `HOST:PORT` without brackets, as Redis does.
impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.host, self.port)
    }
}

/// Returns a store's id as the 40 digits that identify a Redis server.
pub(super) fn node_id(store: StoreId) -> String {
    format!("{:040}", store.0)
}

#[cfg(test)]
mod tests;
