//! The replies and events of Sentinel.
//!
//! Every store is a sentinel. None is listed as a replica, because clients reject a replica whose `ROLE`
//! is `master`.

use bytes::Bytes;
use tinykv_types::reply::Reply;

use super::election::{Endpoint, Topology, node_id};
use super::probes::PROBE_TIMEOUT;
use crate::pubsub::StoreId;

/// The events that clients subscribe to at a sentinel, without their signs. Only the first two occur here.
const EVENTS: [&str; 11] = [
    "switch-master",
    "sdown",
    "odown",
    "sentinel",
    "slave",
    "replica",
    "reboot",
    "failover-end",
    "convert-to-slave",
    "slave-reconf-done",
    "replica-reconf-done",
];

/// A subcommand of `SENTINEL`, with the name of the primary that it asks about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SentinelQuery {
    Address(Bytes),
    Primary(Bytes),
    Replicas(Bytes),
    Sentinels(Bytes),
    Quorum(Bytes),
    Primaries,
    OwnId,
    /// `ROLE` on the discovery port.
    Role,
}

impl SentinelQuery {
    /// Returns the reply. Without a topology, it makes a client ask its next sentinel.
    pub(super) fn answer(&self, names: &[String], topology: Option<&Topology>) -> Reply {
        use SentinelQuery::{Address, OwnId, Primaries, Primary, Quorum, Replicas, Sentinels};
        let is_known = |name: &Bytes| names.iter().any(|it| it.as_bytes() == name);
        match (self, topology) {
            (SentinelQuery::Role, _) => Reply::Array(vec![
                Reply::text("sentinel"),
                Reply::Array(names.iter().map(Reply::text).collect()),
            ]),
            (Address(name), Some(topology)) if is_known(name) => {
                let Endpoint { host, port, .. } = topology.primary();
                Reply::Array(vec![Reply::text(host), Reply::text(port)])
            }
            (Address(_), _) => Reply::NullArray,
            (Primary(name) | Replicas(name) | Sentinels(name) | Quorum(name), _)
                if !is_known(name) =>
            {
                Reply::error("No such master with that name; see --resp-sentinel-names")
            }
            (Replicas(_), _) | (Primaries | Sentinels(_), None) => Reply::Array(Vec::new()),
            (_, None) => Reply::coded_error("NOQUORUM this store knows no ready primary"),
            (Primaries, Some(topology)) => {
                Reply::Array(names.iter().map(|it| primary(it, topology)).collect())
            }
            (Primary(name), Some(topology)) => primary(&String::from_utf8_lossy(name), topology),
            (Sentinels(_), Some(topology)) => {
                let others = topology.without(topology.own);
                let others = others
                    .map(|(id, at)| fields(&node_id(id), id, &at.for_discovery(), "sentinel"));
                Reply::Array(others.map(Reply::record).collect())
            }
            (Quorum(_), Some(topology)) => {
                Reply::Simple(format!("OK {} usable Sentinels", topology.stores.len()).into())
            }
            (OwnId, Some(topology)) => Reply::text(node_id(topology.own)),
        }
    }
}

/// Returns whether a channel or a pattern stands only for Sentinel's events, to which any user may subscribe.
pub(crate) fn is_event_channel(name: &[u8]) -> bool {
    match name {
        [b'+' | b'-', event @ ..] | [b'[', b'-', b'+', b']', event @ ..] => {
            EVENTS.iter().any(|it| it.as_bytes() == event)
        }
        // node-redis omits the sign.
        _ => name == b"switch-master",
    }
}

/// Returns the channel and the text of each event between two topologies.
pub(super) fn events(name: &str, old: &Topology, new: &Topology) -> Vec<(&'static str, String)> {
    let words = |it: &Endpoint| format!("{} {}", it.host, it.port);
    let (from, to, mut events) = (words(old.primary()), words(new.primary()), Vec::new());
    if from != to {
        events.push(("+switch-master", format!("{name} {from} {to}")));
    }
    for (channel, with, without) in [("+sdown", old, new), ("-sdown", new, old)] {
        for (id, endpoint) in with.without(new.own) {
            if !without.stores.contains_key(&id) {
                let (id, at) = (node_id(id), words(&endpoint.for_discovery()));
                events.push((channel, format!("sentinel {id} {at} @ {name} {to}")));
            }
        }
    }
    events
}

fn primary(name: &str, topology: &Topology) -> Reply {
    let mut fields = fields(name, topology.choice.store, topology.primary(), "master");
    let others = topology.without(topology.own).count();
    fields.extend([
        ("role-reported", Reply::text("master")),
        ("config-epoch", Reply::text(topology.choice.epoch)),
        ("num-slaves", Reply::text(0)),
        ("num-other-sentinels", Reply::text(others)),
    ]);
    Reply::record(fields)
}

fn fields(name: &str, store: StoreId, at: &Endpoint, flags: &str) -> Vec<(&'static str, Reply)> {
    vec![
        ("name", Reply::text(name)),
        ("ip", Reply::text(&at.host)),
        ("port", Reply::text(at.port)),
        ("runid", Reply::text(node_id(store))),
        ("flags", Reply::text(flags)),
        (
            "down-after-milliseconds",
            Reply::text(PROBE_TIMEOUT.as_millis()),
        ),
    ]
}
