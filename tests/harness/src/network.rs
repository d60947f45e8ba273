//! A private network of named hosts, with delay, bandwidth, cuts and addresses that change.
//!
//! Each host is a network namespace with one tun device, and a router thread carries the packets between
//! them. The namespaces have no names and no route to other networks, so they end with the process that
//! made them.

mod names;
mod namespace;
mod router;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use crate::{Cluster, Node, ProcessConfig, Site, skip};
use names::NameServer;
use namespace::Namespace;
use router::{Link, Router};

pub(crate) use namespace::missing_requirement;

/// Number of zones. The processes of each role are dealt out to them in turn.
const ZONES: usize = 3;

/// A host of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Host {
    /// The host of the calling thread, in the first zone.
    Clients,
    /// The name server, which is in no zone.
    NameServer,
    /// The host of a process of the cluster under test.
    Own(Node),
    /// The host of a process of a second cluster.
    Neighbour(Node),
}

/// The hosts, and the links between them.
#[derive(Debug)]
pub struct Network {
    namespaces: BTreeMap<Host, Namespace>,
    router: Router,
    names: NameServer,
    /// The highest address that was ever assigned.
    last_ip: Ipv4Addr,
}

/// Runs `work` on a thread in a new network. If this machine cannot make one, reports that `what` is
/// skipped and returns `None`.
///
/// # Panics
/// `work` panics, or the network cannot be set up.
pub fn within<T: Send>(what: &str, work: impl FnOnce(&mut Network) -> T + Send) -> Option<T> {
    if let Some(reason) = missing_requirement() {
        skip(what, &reason);
        return None;
    }
    Some(namespace::on_thread(|| {
        work(&mut Network::enter().expect("namespaces are supported"))
    }))
}

/// Like [`within`], but runs `work` without a network if this machine cannot make one.
///
/// # Panics
/// `work` panics, or the network cannot be set up.
pub fn within_if_possible<T: Send>(work: impl FnOnce(Option<&mut Network>) -> T + Send) -> T {
    if missing_requirement().is_some() {
        return work(None);
    }
    namespace::on_thread(|| {
        work(Some(
            &mut Network::enter().expect("namespaces are supported"),
        ))
    })
}

impl Host {
    /// Returns the host's name.
    pub fn name(self) -> String {
        match self {
            Host::Clients => "clients.test".to_owned(),
            Host::NameServer => "names.test".to_owned(),
            Host::Own(Node::Placement(index)) => format!("placement-{}.test", index + 1),
            Host::Own(Node::Store(index)) => format!("store-{}.test", index + 1),
            Host::Neighbour(node) => format!("neighbour-{}", Host::Own(node).name()),
        }
    }

    pub(crate) fn zone(self) -> usize {
        match self {
            Host::Own(Node::Placement(index) | Node::Store(index)) => index % ZONES,
            Host::Neighbour(node) => Host::Own(node).zone(),
            _ => 0,
        }
    }

    /// Returns the value of `--labels` for a store on this host.
    pub(crate) fn labels(self) -> String {
        format!("zone=z{},host={}", self.zone() + 1, self.name())
    }
}

impl Network {
    /// Creates a network. The calling thread becomes [`Host::Clients`] permanently, and so do the threads and
    /// processes that it spawns afterwards.
    pub(crate) fn enter() -> io::Result<Network> {
        let (router, ip) = (Router::start(), Ipv4Addr::new(10, 77, 0, 1));
        let (server, device) = Namespace::new()?;
        server.set_ip(ip)?;
        router.attach(Host::NameServer, device);
        router.assign(Host::NameServer, ip);
        let mut network = Network {
            names: server.run(|| NameServer::start(ip))?,
            namespaces: BTreeMap::from([(Host::NameServer, server)]),
            router,
            last_ip: ip,
        };
        network.add(Host::Clients)?.enter()?;
        namespace::use_name_server(ip)?;
        Ok(network)
    }

    /// Configures a cluster on the hosts that `host` names. Its stores are labelled with their zones.
    ///
    /// # Errors
    /// A host or the cluster's directory cannot be created.
    pub fn cluster(
        &mut self,
        binary: &Path,
        host: fn(Node) -> Host,
        placements: usize,
        stores: usize,
    ) -> io::Result<Cluster> {
        let mut plan = |role: fn(usize) -> Node, count| {
            (0..count)
                .map(|index| self.plan(host(role(index))))
                .collect::<io::Result<_>>()
        };
        let planned = (
            plan(Node::Placement, placements)?,
            plan(Node::Store, stores)?,
        );
        let mut cluster = Cluster::at(binary, &std::env::temp_dir(), planned.0, planned.1)?;
        for store in (0..stores).map(Node::Store) {
            cluster.add_arguments(store, &["--labels", &host(store).labels()]);
        }
        Ok(cluster)
    }

    /// Returns the addresses and the site of a host's process, and creates the host if it is new.
    pub(crate) fn plan(&mut self, host: Host) -> io::Result<ProcessConfig> {
        let (port, resp) = match host {
            Host::Own(Node::Store(_)) => (20160, Some(6380)),
            // Redis's protocol names no cluster, so only the port keeps its clients away from the neighbour.
            Host::Neighbour(Node::Store(_)) => (20160, Some(6381)),
            _ => (2379, None),
        };
        Ok(ProcessConfig {
            address: format!("{}:{port}", host.name()),
            resp: resp.map(|port| format!("{}:{port}", host.name())),
            site: Site {
                namespace: Some(self.add(host)?.path()),
                ..Site::default()
            },
        })
    }

    /// Returns the host that `NAME:PORT` names.
    ///
    /// # Panics
    /// No host has that name.
    pub(crate) fn host_at(&self, address: &str) -> Host {
        let (name, _) = address.split_once(':').unwrap_or_default();
        let host = self.namespaces.keys().find(|it| it.name() == name);
        *host.expect("the address is in this network")
    }

    /// Gives a host an address that was never used. Packets to its old address are dropped.
    ///
    /// # Errors
    /// The address cannot be set.
    pub fn assign_new_ip(&mut self, host: Host) -> io::Result<()> {
        self.last_ip = Ipv4Addr::from_bits(self.last_ip.to_bits() + 1);
        self.assign(host, self.last_ip)
    }

    /// Gives a host a new address, to which `name` resolves. Creates the host if it is new.
    pub(crate) fn publish(&mut self, host: Host, name: &str) -> io::Result<Site> {
        let site = self.plan(host)?.site;
        self.assign_new_ip(host)?;
        self.names.set(name.to_owned(), self.last_ip);
        Ok(site)
    }

    /// Gives the address of `from` to `to`. Both names resolve to it until `from` is renumbered.
    ///
    /// # Errors
    /// The address cannot be set.
    pub fn reassign(&mut self, from: Host, to: Host) -> io::Result<()> {
        let ip = self
            .names
            .get(&from.name())
            .ok_or(io::ErrorKind::NotFound)?;
        self.assign(to, ip)
    }

    /// Takes a host's address away until it is renumbered, so that it falls silent.
    pub fn unplug(&mut self, host: Host) {
        self.router.unassign(host);
    }

    /// Sets the round-trip time between any two zones.
    pub fn set_round_trip(&mut self, time: Duration) {
        self.router.change(|it| it.round_trip = time);
    }

    /// Sets the time that a look-up of a name takes.
    pub fn set_look_up_time(&mut self, time: Duration) {
        self.router.change(|it| it.look_up = time);
    }

    /// Limits the rate at which a host receives, until the network is healed.
    pub fn limit_bandwidth(&mut self, host: Host, mbit_per_s: u64) {
        self.router
            .change(|it| it.mbit_per_s.insert(Link::To(host), mbit_per_s));
    }

    /// Limits the rate at which a host sends, until the network is healed.
    pub fn limit_upload(&mut self, host: Host, mbit_per_s: u64) {
        self.router
            .change(|it| it.mbit_per_s.insert(Link::From(host), mbit_per_s));
    }

    /// Drops the packets from one host to another, until the network is healed.
    pub fn cut(&mut self, from: Host, to: Host) {
        self.router.change(|it| it.cuts.insert((from, to)));
    }

    /// Cuts the link between two processes in both directions.
    pub fn separate(&mut self, one: Node, other: Node) {
        self.cut(Host::Own(one), Host::Own(other));
        self.cut(Host::Own(other), Host::Own(one));
    }

    /// Removes all cuts and limits. Returns the number of packets that the cuts dropped.
    pub fn heal(&mut self) -> u64 {
        self.router.change(|it| {
            it.cuts.clear();
            it.mbit_per_s.clear();
            std::mem::take(&mut it.dropped)
        })
    }

    fn add(&mut self, host: Host) -> io::Result<&Namespace> {
        if let Entry::Vacant(entry) = self.namespaces.entry(host) {
            let (namespace, device) = Namespace::new()?;
            entry.insert(namespace);
            self.router.attach(host, device);
            self.assign_new_ip(host)?;
        }
        Ok(&self.namespaces[&host])
    }

    fn assign(&mut self, host: Host, ip: Ipv4Addr) -> io::Result<()> {
        self.namespaces[&host].set_ip(ip)?;
        self.router.assign(host, ip);
        self.names.set(host.name(), ip);
        Ok(())
    }
}
