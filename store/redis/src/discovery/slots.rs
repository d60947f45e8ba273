//! The replies of `CLUSTER`.
//!
//! The primary has all slots, and the other stores are its replicas. With several shards, clients would
//! send `SCAN`, `KEYS` and `DBSIZE` to each and see every key several times.
//!
//! phpredis, however, learns of a new master only from another master. It names neither its library nor its
//! connections, so all such clients also get [`SPARE_SLOTS`], whose masters are discovery ports. Those list no keys,
//! and redirect all other slots.

use std::ops::Range;

use bytes::Bytes;
use crc::{CRC_16_XMODEM, Crc};
use tinykv_types::reply::Reply;

use super::election::{Endpoint, Topology, node_id};
use crate::pubsub::StoreId;

const SLOTS: u16 = 16_384;

static CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

/// The slots that discovery ports serve. Each port serves all of them, so two stores never redirect to each other.
pub(crate) const SPARE_SLOTS: Range<u16> = SLOTS - 2..SLOTS;

/// A subcommand of `CLUSTER` that describes the stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SlotsQuery {
    Info,
    Slots,
    /// `SLOTS`, with [`SPARE_SLOTS`] if other stores have discovery ports.
    SlotsWithSpares,
    Shards,
    Nodes,
    /// The replicas of the node with this id.
    Replicas(Bytes),
    OwnId,
}

impl SlotsQuery {
    pub(super) fn answer(&self, topology: Option<&Topology>) -> Reply {
        let Some(topology) = topology else {
            return match self {
                SlotsQuery::Info => Reply::verbatim("cluster_state:fail\r\n".to_owned()),
                _ => Reply::coded_error("CLUSTERDOWN this store knows no ready primary"),
            };
        };
        let primary = topology.choice.store;
        let nodes = std::iter::once((primary, topology.primary())).chain(topology.without(primary));
        let mut range = vec![Reply::Integer(0), Reply::Integer((SLOTS - 1).into())];
        match self {
            SlotsQuery::Info => Reply::verbatim(info(topology)),
            SlotsQuery::SlotsWithSpares if let Some(ranges) = with_spares(topology) => ranges,
            SlotsQuery::Slots | SlotsQuery::SlotsWithSpares => {
                range.extend(nodes.map(|(id, at)| slots_node(&node_id(id), at)));
                Reply::Array(vec![Reply::Array(range)])
            }
            SlotsQuery::Shards => {
                let nodes = nodes.map(|(id, at)| shard_node(topology, id, at));
                Reply::Array(vec![Reply::record(vec![
                    ("slots", Reply::Array(range)),
                    ("nodes", Reply::Array(nodes.collect())),
                ])])
            }
            SlotsQuery::Nodes => {
                // Clients need the line of the store that answers, even if it is not ready.
                let own = (topology.own, &topology.own_endpoint);
                // redis-rb takes a node of `with_spares` for a master unless it is listed here.
                let has_spares = with_spares(topology).is_some();
                let absent = topology.absent.iter().map(|(id, at)| (*id, at));
                let absent = absent.filter(|(id, _)| has_spares && *id != topology.own);
                let nodes = topology.without(topology.own).chain(absent).chain([own]);
                Reply::verbatim(
                    nodes
                        .map(|(id, at)| line(topology, id, at) + "\n")
                        .collect(),
                )
            }
            SlotsQuery::Replicas(of) if *of == node_id(primary) => {
                let lines = nodes.skip(1).map(|(id, at)| line(topology, id, at));
                Reply::Array(lines.map(Reply::text).collect())
            }
            SlotsQuery::Replicas(_) => Reply::error("The specified node is not a master"),
            SlotsQuery::OwnId => Reply::text(node_id(topology.own)),
        }
    }
}

/// Returns the slot that clients compute for a key: the CRC-16/XMODEM of its tag, or else of the key.
pub(crate) fn key_slot(key: &[u8]) -> u16 {
    let tag = key.splitn(2, |it| *it == b'{').nth(1).and_then(|rest| {
        let end = rest.iter().position(|it| *it == b'}')?;
        (end > 0).then(|| &rest[..end])
    });
    CRC.checksum(tag.unwrap_or(key)) % SLOTS
}

/// Returns the ranges of slots, or `None` if only the primary has a discovery port.
fn with_spares(topology: &Topology) -> Option<Reply> {
    let primary = topology.choice.store;
    let bounds = |first: u16, last: u16| {
        [first, last]
            .map(|it| Reply::Integer(it.into()))
            .into_iter()
    };
    let masters = topology
        .without(primary)
        .filter(|(_, at)| at.discovery_port.is_some());
    let spares = Vec::from_iter(SPARE_SLOTS.rev().zip(masters));
    let (first_spare, _) = spares.last()?;
    // phpredis reloads its slots only if it is redirected to a store that it knows as a replica.
    let absent = topology.absent.iter().map(|(id, at)| (*id, at));
    let nodes = std::iter::once((primary, topology.primary()))
        .chain(topology.without(primary))
        .chain(absent);
    let nodes = nodes.map(|(id, at)| slots_node(&node_id(id), at));
    let mut ranges = vec![Reply::Array(
        bounds(0, first_spare - 1).chain(nodes).collect(),
    )];
    for (slot, (store, at)) in spares.into_iter().rev() {
        let master = slots_node(&node_id(store).replacen('0', "d", 1), &at.for_discovery());
        ranges.push(Reply::Array(bounds(slot, slot).chain([master]).collect()));
    }
    Some(Reply::Array(ranges))
}

fn info(topology: &Topology) -> String {
    let (nodes, epoch) = (topology.stores.len(), topology.choice.epoch);
    format!(
        "cluster_state:ok\r\ncluster_slots_assigned:{SLOTS}\r\ncluster_slots_ok:{SLOTS}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{nodes}\r\n\
         cluster_size:1\r\ncluster_current_epoch:{epoch}\r\ncluster_my_epoch:{epoch}\r\n"
    )
}

fn slots_node(id: &str, at: &Endpoint) -> Reply {
    Reply::Array(vec![
        Reply::text(&at.host),
        Reply::Integer(at.port.into()),
        Reply::text(id),
        Reply::Map(Vec::new()),
    ])
}

fn shard_node(topology: &Topology, store: StoreId, at: &Endpoint) -> Reply {
    let is_primary = store == topology.choice.store;
    Reply::record(vec![
        ("id", Reply::text(node_id(store))),
        ("port", Reply::Integer(at.port.into())),
        ("ip", Reply::text(&at.host)),
        ("endpoint", Reply::text(&at.host)),
        (
            "role",
            Reply::text(if is_primary { "master" } else { "replica" }),
        ),
        ("replication-offset", Reply::Integer(0)),
        ("health", Reply::text("online")),
    ])
}

/// Returns a store's line in `CLUSTER NODES`.
fn line(topology: &Topology, store: StoreId, at: &Endpoint) -> String {
    let (id, primary) = (node_id(store), node_id(topology.choice.store));
    let own = if store == topology.own { "myself," } else { "" };
    let failed = if topology.stores.contains_key(&store) {
        ""
    } else {
        ",fail"
    };
    let state = format!("0 0 {} connected", topology.choice.epoch);
    if id == primary {
        format!("{id} {at}@0 {own}master - {state} 0-{}", SLOTS - 1)
    } else {
        format!("{id} {at}@0 {own}slave{failed} {primary} {state}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_the_slot_of_its_first_tag() {
        assert_eq!(key_slot(b"123456789"), 0x31c3);
        assert_eq!(key_slot(b"a{123456789}{b}"), 0x31c3);
        assert_eq!(key_slot(b"a{{b}}"), key_slot(b"{b"));
        assert_ne!(key_slot(b"{}{b}"), key_slot(b"b"));
        assert_ne!(key_slot(b"{}{b}"), key_slot(b""));
    }
}
