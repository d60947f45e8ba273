//! The connection pool: one persistent HTTP/2 connection per placement member or store address.
//!
//! The first call that needs a connection opens it, and concurrent calls wait for the same attempt.
//! Keep-alive pings detect a dead peer even while the connection is idle. A connection that fails,
//! or is silent for a whole attempt, is dropped and reopened: after a partition, an old connection
//! may wait a long time for its next retransmission.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, TryFutureExt};
use parking_lot::Mutex;
use tinykv_tls::{Channel, Credentials, Recipient};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::{ConnectError, Status};

use super::batch_stream::{BatchStream, OpenStream};
use super::clock::Clock;
use super::silence::Probe;
use super::upload_window::UploadWindow;

/// Age at which a connection through a relay is replaced, by a direct one if the link is repaired.
const RELAYED_AGE_MAX: Duration = Duration::from_secs(10);

/// Maximum number of pooled connections. Beyond it, the lowest address in sort order is evicted.
const CONNECTIONS_MAX: usize = 1_024;

/// All connections of a client.
#[derive(Debug)]
pub(crate) struct Connections {
    clock: Clock,
    pub(crate) credentials: Credentials,
    pool: Mutex<Pool>,
}

#[derive(Debug, Default)]
struct Pool {
    by_address: BTreeMap<Arc<str>, PoolEntry>,
    /// Numbers the connections, so that a late failure of an old connection does not drop its
    /// replacement.
    next_number: u64,
}

/// The result of an attempt to connect.
type ConnectFuture = Shared<BoxFuture<'static, Result<Channel, Arc<str>>>>;

/// A connection that is established or being established.
#[derive(Clone, Debug)]
struct PoolEntry {
    number: u64,
    channel: ConnectFuture,
    state: Arc<State>,
}

/// The state that all calls on a connection share.
#[derive(Debug)]
struct State {
    last_received: LastReceived,
    /// The connection's batch stream; used only for stores.
    batch_stream: Arc<BatchStream>,
    /// The channel with the header that names a store.
    to_store: OnceLock<Channel>,
    probe: Probe,
    uploads: UploadWindow,
    opened_at: Instant,
}

/// The time at which data was last received on a connection.
#[derive(Clone, Debug)]
pub(super) struct LastReceived {
    clock: Clock,
    /// The time on `clock`, in microseconds.
    at: Arc<AtomicU64>,
}

/// A connection in use.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    address: Arc<str>,
    number: u64,
    state: Arc<State>,
}

impl Connections {
    pub(crate) fn new(clock: Clock, credentials: Credentials) -> Connections {
        Connections {
            clock,
            credentials,
            pool: Mutex::new(Pool::default()),
        }
    }

    /// Returns the connection to an address, opening it if necessary. The error is a readable
    /// message.
    pub(crate) async fn get(&self, address: &str) -> Result<Connection, Arc<str>> {
        let (address, pooled) = self
            .pool
            .lock()
            .entry(address, self.clock, &self.credentials);
        match pooled.channel.clone().await {
            Ok(channel) => Ok(Connection {
                channel,
                address,
                number: pooled.number,
                state: pooled.state,
            }),
            Err(cause) => {
                self.pool.lock().remove(&address, pooled.number);
                Err(cause)
            }
        }
    }

    /// Records a response on a connection.
    pub(crate) fn on_answer(&self, connection: &Connection) {
        connection.state.last_received.touch();
    }

    /// Removes a failed connection from the pool.
    pub(crate) fn on_failure(&self, connection: &Connection) {
        self.pool
            .lock()
            .remove(&connection.address, connection.number);
    }

    /// Removes the connection to an address at which the wrong process has answered.
    pub(crate) fn close(&self, address: &str) {
        self.pool.lock().by_address.remove(address);
    }

    /// Handles a timeout: drops the connection if it has received nothing since `since`.
    pub(crate) fn on_timeout(&self, connection: &Connection, since: Duration) {
        if connection.state.last_received.last() < since {
            self.on_failure(connection);
        }
    }
}

impl Connection {
    pub(super) fn probe(&self) -> &Probe {
        &self.state.probe
    }

    pub(super) fn uploads(&self) -> &UploadWindow {
        &self.state.uploads
    }

    /// Returns the channel for requests to a store of `cluster`.
    pub(super) fn store_channel(&self, cluster: u64) -> &Channel {
        let recipient = Recipient::Store {
            cluster,
            store: None,
        };
        self.state
            .to_store
            .get_or_init(|| self.channel.clone().to(recipient))
    }

    /// Returns the batch stream if it is open, and otherwise starts opening it.
    pub(super) fn stream(&self, cluster: u64) -> Option<Arc<OpenStream>> {
        self.state
            .batch_stream
            .stream(self.store_channel(cluster), &self.state.last_received)
    }
}

impl LastReceived {
    /// Records that data was just received.
    pub(super) fn touch(&self) {
        let now = self.clock.now().as_micros() as u64;
        self.at.fetch_max(now, Ordering::Relaxed);
    }

    fn last(&self) -> Duration {
        Duration::from_micros(self.at.load(Ordering::Relaxed))
    }
}

impl PoolEntry {
    /// Returns whether the connection is open or being opened. A closed channel would reconnect by
    /// itself, but a write that waits for that is not provably unsent.
    fn is_usable(&self) -> bool {
        let is_open = |connected: &Result<Channel, _>| {
            connected.as_ref().is_ok_and(|it| {
                let is_old =
                    it.traffic().is_relayed() && self.state.opened_at.elapsed() > RELAYED_AGE_MAX;
                !it.traffic().was_closed() && !is_old
            })
        };
        match self.channel.peek() {
            Some(connected) => is_open(connected) && !self.state.batch_stream.is_closing(),
            None => self
                .channel
                .clone()
                .now_or_never()
                .is_none_or(|it| is_open(&it)),
        }
    }
}

impl Pool {
    /// Returns the pool entry for an address, creating it if necessary.
    fn entry(
        &mut self,
        address: &str,
        clock: Clock,
        credentials: &Credentials,
    ) -> (Arc<str>, PoolEntry) {
        if let Some((address, pooled)) = self.by_address.get_key_value(address)
            && pooled.is_usable()
        {
            return (address.clone(), pooled.clone());
        }
        if self.by_address.len() == CONNECTIONS_MAX {
            self.by_address.pop_first();
        }
        self.next_number += 1;
        let address: Arc<str> = Arc::from(address);
        let pooled = PoolEntry {
            number: self.next_number,
            channel: connect(&address, credentials),
            state: Arc::new(State {
                last_received: LastReceived {
                    clock,
                    at: Arc::default(),
                },
                batch_stream: Arc::default(),
                to_store: OnceLock::new(),
                probe: Probe::default(),
                uploads: UploadWindow::default(),
                opened_at: Instant::now(),
            }),
        };
        self.by_address.insert(address.clone(), pooled.clone());
        (address, pooled)
    }

    /// Drops the connection to an address if it still has this number.
    fn remove(&mut self, address: &str, number: u64) {
        if self
            .by_address
            .get(address)
            .is_some_and(|pooled| pooled.number == number)
        {
            self.by_address.remove(address);
        }
    }
}

/// Opens a connection in a task, which continues when its first callers have timed out.
fn connect(address: &str, credentials: &Credentials) -> ConnectFuture {
    let mut task = JoinSet::new();
    task.spawn(credentials.open_channel(address));
    let joined = async move { task.join_next().await.expect("the set has a task")? };
    joined
        .map_err(|error| Arc::from(error.to_string()))
        .boxed()
        .shared()
}

/// Returns whether a request provably did not reach the server: there was no connection, the connection
/// closed before it took the request, or the server's GOAWAY excluded the request (RFC 9113, 8.7).
pub(crate) fn is_unsent(status: &Status) -> bool {
    let is_excluded = |it: &h2::Error| {
        it.is_go_away() && it.is_remote() && it.reason() == Some(h2::Reason::NO_ERROR)
    };
    causes(status).any(|cause| {
        cause.is::<ConnectError>()
            || cause.downcast_ref().is_some_and(hyper::Error::is_canceled)
            || cause.downcast_ref().is_some_and(is_excluded)
    })
}

/// Returns whether the source chain of `status` contains an error of type `E`.
pub(super) fn has_cause<E: Error + 'static>(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<E>())
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |&cause| cause.source())
}

/// Returns the message of an error's root cause. The outer layers only say "transport error".
pub(crate) fn root_cause(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string()
}
