//! Accounting and eviction of connection slots, without I/O.

use std::collections::BTreeMap;

use tokio_util::sync::CancellationToken;

/// The purpose of a connection, inferred from the path of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A process of the cluster.
    Peer,
    /// A client that reads or writes.
    Client,
    /// A short query from an operator, a monitor or a new store. It is always served.
    Query,
}

/// Path prefixes of the calls that only processes of the cluster make.
const PEER_PATHS: [&str; 9] = [
    "/tinykv.peer.",
    "/tinykv.store.Bus/",
    "/tinykv.placement.Members/",
    "/pdpb.PD/StoreHeartbeat",
    "/pdpb.PD/RegionHeartbeat",
    "/pdpb.PD/PutStore",
    "/pdpb.PD/AllocID",
    "/pdpb.PD/AskBatchSplit",
    "/pdpb.PD/ReportBatchSplit",
];

/// Path prefixes of the calls that read and write keys.
const CLIENT_PATHS: [&str; 2] = ["/tikvpb.Tikv/", "/tinykv.store."];

impl Purpose {
    pub(super) fn from_path(path: &str) -> Purpose {
        let begins = |beginnings: &[&str]| beginnings.iter().any(|it| path.starts_with(it));
        match () {
            () if begins(&PEER_PATHS) => Purpose::Peer,
            () if begins(&CLIENT_PATHS) => Purpose::Client,
            () => Purpose::Query,
        }
    }
}

/// The current classification of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Silent,
    Client,
    Peer,
}

/// The number of occupied slots, by kind of connection.
#[derive(Debug)]
pub(super) struct Slots {
    pub(super) peers_max: usize,
    pub(super) clients_max: usize,
    pub(super) peers: usize,
    pub(super) clients: usize,
    /// The silent connections, oldest first. Cancelling a token closes its connection.
    pub(super) silent: BTreeMap<u64, CancellationToken>,
    last: u64,
}

impl Slots {
    pub(super) fn new(peers_max: usize, clients_max: usize) -> Slots {
        Slots {
            peers_max,
            clients_max,
            peers: 0,
            clients: 0,
            silent: BTreeMap::new(),
            last: 0,
        }
    }

    /// Admits a connection and returns its id, evicting a silent connection if necessary. Returns
    /// `None` if no slot is available.
    pub(super) fn admit(&mut self, closed: CancellationToken) -> Option<u64> {
        let taken = self.peers + self.clients + self.silent.len();
        if taken >= self.peers_max + self.clients_max && !self.close_silent() {
            return None;
        }
        self.last += 1;
        self.silent.insert(self.last, closed);
        Some(self.last)
    }

    /// Closes the oldest silent connection. Returns whether there was one.
    pub(super) fn close_silent(&mut self) -> bool {
        let oldest = self.silent.pop_first();
        oldest.is_some_and(|(_, closed)| {
            closed.cancel();
            true
        })
    }

    /// Reclassifies a connection for a request. Returns the new kind and whether to serve the
    /// request.
    pub(super) fn reclassify(&mut self, id: u64, kind: Kind, purpose: Purpose) -> (Kind, bool) {
        let is_being_closed = kind == Kind::Silent && !self.silent.contains_key(&id);
        let next = match purpose {
            _ if is_being_closed => return (kind, purpose != Purpose::Client),
            Purpose::Peer if self.peers < self.peers_max => Kind::Peer,
            _ if kind == Kind::Client || self.clients < self.clients_max => Kind::Client,
            // The connection stays silent and keeps its slot until another one needs it.
            _ => return (kind, purpose != Purpose::Client),
        };
        self.release(id, kind);
        match next {
            Kind::Peer => self.peers += 1,
            Kind::Client | Kind::Silent => self.clients += 1,
        }
        (next, true)
    }

    pub(super) fn release(&mut self, id: u64, kind: Kind) {
        match kind {
            Kind::Peer => self.peers -= 1,
            Kind::Client => self.clients -= 1,
            Kind::Silent => {
                self.silent.remove(&id);
            }
        }
    }
}

#[cfg(test)]
mod tests;
