//! Connection limits for the gRPC and HTTP port.
//!
//! A connection is classified by its first request. Until then it is *silent*. The oldest silent
//! connection is closed when a new one needs its slot, so unused connections cannot lock others
//! out. Peers (processes of the cluster) and clients have separate slots, so that no number of
//! clients can partition the cluster. A client without a slot gets an error.

mod browsers;
mod connection;
mod direct;
mod gate;
mod incoming;
mod slots;
mod unsent;
mod wrong_protocol;

use std::fmt;
use std::future::ready;
use std::sync::{Arc, Once};

use futures::{Stream, StreamExt};
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;

use crate::accept::Acceptor;
use crate::descriptors::Shares;
use crate::resources::Usage;
use crate::security::Guard;

pub(crate) use browsers::AllowedHosts;
pub(crate) use connection::Connection;
pub use direct::{DIRECT_MARK, DirectConnection, DirectHandler};
pub(crate) use gate::{Gate, Handlers, unknown_path};
pub use gate::{IsRecipient, StartupHandlers};
pub use incoming::RequestLimit;
use slots::{Kind, Purpose, Slots};

/// The connections of a port. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Connections {
    slots: Arc<Mutex<Slots>>,
    refused: Counter,
    /// Logs the first connection of a peer that found no slot.
    shortage_warning: Arc<Once>,
}

impl Connections {
    /// Creates an empty set with the peer and client limits of `shares`.
    pub fn new(shares: Shares) -> Connections {
        Connections {
            slots: Arc::new(Mutex::new(Slots::new(shares.peers, shares.clients))),
            refused: Counter::default(),
            shortage_warning: Arc::new(Once::new()),
        }
    }

    /// Returns the use of the slots for the cluster's processes.
    pub fn peers(&self) -> Usage {
        let slots = self.slots.lock();
        Usage::of_slots(slots.peers, slots.peers_max)
    }

    /// Returns the use of the slots for clients.
    pub fn clients(&self) -> Usage {
        let slots = self.slots.lock();
        Usage::of_slots(slots.clients, slots.clients_max)
    }

    /// Registers the connection metrics.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "tinykv_grpc_connections_refused",
            "Connections and first requests refused because there were too many connections",
            self.refused.clone(),
        );
        let open = OpenConnections {
            slots: Arc::clone(&self.slots),
        };
        registry.register_collector(Box::new(open));
    }

    /// Returns a stream of the accepted connections that obtained a slot. Direct ones go to their handler
    /// instead.
    pub(crate) fn incoming(
        self,
        acceptor: Acceptor,
        guard: Arc<Guard>,
        handlers: Arc<SetOnce<Handlers>>,
    ) -> impl Stream<Item = Connection> {
        let admitted =
            futures::stream::unfold((self, acceptor), |(connections, mut acceptor)| async move {
                loop {
                    let make_room = || {
                        connections.slots.lock().close_silent();
                    };
                    let stream = acceptor.next(make_room).await;
                    tinykv_tls::limit_unsent(&stream);
                    let closed = CancellationToken::new();
                    if let Some(place) = connections.admit(closed.clone()) {
                        return Some(((stream, place, closed), (connections, acceptor)));
                    }
                    connections.refused.inc();
                }
            });
        let handshakes_max = guard.handshakes_max();
        admitted
            .map(move |(stream, place, closed)| {
                Connection::accept(Arc::clone(&guard), stream, place, closed)
            })
            .buffer_unordered(handshakes_max)
            .filter_map(ready)
            .map(move |connection| {
                let handlers = Arc::clone(&handlers);
                let handler = async move { handlers.wait().await.direct.clone() };
                async move { wrong_protocol::refuse_if_redis(direct::divert_if_direct(connection, handler).await?).await }
            })
            // The slots bound the number of connections that wait for their first byte.
            .buffer_unordered(usize::MAX)
            .filter_map(ready)
    }

    fn admit(&self, closed: CancellationToken) -> Option<SlotGuard> {
        let id = self.slots.lock().admit(closed)?;
        Some(SlotGuard(Arc::new(Slot {
            connections: self.clone(),
            id,
            kind: Mutex::new(Kind::Silent),
        })))
    }
}

/// The slot of one connection.
#[derive(Debug)]
struct Slot {
    connections: Connections,
    id: u64,
    /// The connection's classification. Lock order: this first, then the `Slots`.
    kind: Mutex<Kind>,
}

impl Slot {
    /// Classifies the connection by a request's path and returns whether to serve the request.
    fn allows(&self, path: &str) -> bool {
        let mut kind = self.kind.lock();
        let purpose = match *kind {
            Kind::Peer => return true,
            Kind::Client | Kind::Silent => Purpose::from_path(path),
        };
        if *kind == Kind::Client && purpose != Purpose::Peer {
            return true;
        }
        let mut places = self.connections.slots.lock();
        let (next, is_served) = places.reclassify(self.id, *kind, purpose);
        *kind = next;
        drop(places);
        if purpose == Purpose::Peer && next == Kind::Silent {
            self.connections.shortage_warning.call_once(|| {
                tracing::warn!(
                    "too few file descriptors for the connections of the cluster's other processes: \
                     raise `ulimit -n`"
                );
            });
        }
        is_served
    }

    fn is_silent(&self) -> bool {
        *self.kind.lock() == Kind::Silent
    }
}

/// A guard that frees a slot when dropped. It is separate from `Slot` because requests may outlive
/// their connection.
#[derive(Debug)]
struct SlotGuard(Arc<Slot>);

impl Drop for SlotGuard {
    fn drop(&mut self) {
        let kind = self.0.kind.lock();
        self.0.connections.slots.lock().release(self.0.id, *kind);
    }
}

/// A metrics collector for the number of open connections of each kind.
#[derive(Debug)]
struct OpenConnections {
    slots: Arc<Mutex<Slots>>,
}

impl Collector for OpenConnections {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let (peers, clients, silent) = {
            let places = self.slots.lock();
            (places.peers, places.clients, places.silent.len())
        };
        let kinds = [("peer", peers), ("client", clients), ("silent", silent)];
        let help = "Open connections by gRPC and HTTP; silent: with no request yet";
        let mut family =
            encoder.encode_descriptor("tinykv_grpc_connections", help, None, MetricType::Gauge)?;
        for (kind, count) in kinds {
            let gauge = ConstGauge::new(count as u64);
            gauge.encode(family.encode_family(&[("kind", kind)])?)?;
        }
        Ok(())
    }
}
