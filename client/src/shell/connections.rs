//! The connection pool: one persistent HTTP/2 connection per placement member or store address.
//!
//! The first call that needs a connection opens it, and concurrent calls wait for the same attempt.
//! Keep-alive pings detect a dead peer even while the connection is idle. A connection that fails,
//! or is silent for a whole attempt, is dropped and reopened: after a partition, an old connection
//! may wait a long time for its next retransmission.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tinykv_tls::{Channel, Credentials};
use tonic::Status;
use tonic::transport::Endpoint;

use super::batch_stream::{BatchStream, OpenStream};
use super::clock::Clock;

/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Interval between keep-alive pings.
const PING_INTERVAL: Duration = Duration::from_secs(3);

/// Timeout for the response to a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// HTTP/2 receive windows per stream and per connection, in bytes.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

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
    by_address: BTreeMap<Arc<str>, Pooled>,
    /// Numbers the connections, so that a late failure of an old connection does not drop its
    /// replacement.
    next_number: u64,
}

/// A connection that is established or being established.
#[derive(Clone, Debug)]
struct Pooled {
    number: u64,
    channel: Shared<BoxFuture<'static, Result<Channel, Arc<str>>>>,
    last_received: LastReceived,
    /// The connection's batch stream; used only for stores.
    batch_stream: Arc<BatchStream>,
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
    last_received: LastReceived,
    batch_stream: Arc<BatchStream>,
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
            .pooled(address, self.clock, &self.credentials);
        match pooled.channel.clone().await {
            Ok(channel) => Ok(Connection {
                channel,
                address,
                number: pooled.number,
                last_received: pooled.last_received,
                batch_stream: pooled.batch_stream,
            }),
            Err(cause) => {
                self.pool.lock().remove(&address, pooled.number);
                Err(cause)
            }
        }
    }

    /// Records a response on a connection.
    pub(crate) fn on_answer(&self, connection: &Connection) {
        connection.last_received.now();
    }

    /// Removes a failed connection from the pool.
    pub(crate) fn on_failure(&self, connection: &Connection) {
        self.pool
            .lock()
            .remove(&connection.address, connection.number);
    }

    /// Handles a timeout: drops the connection if it has received nothing since `since`.
    pub(crate) fn on_silence(&self, connection: &Connection, since: Duration) {
        if connection.last_received.last() < since {
            self.on_failure(connection);
        }
    }
}

impl Connection {
    /// Returns the batch stream if it is open, and otherwise starts opening it.
    pub(super) fn stream(&self) -> Option<Arc<OpenStream>> {
        self.batch_stream.stream(&self.channel, &self.last_received)
    }
}

impl LastReceived {
    /// Records that data was just received.
    pub(super) fn now(&self) {
        let now = self.clock.now().as_micros() as u64;
        self.at.fetch_max(now, Ordering::Relaxed);
    }

    fn last(&self) -> Duration {
        Duration::from_micros(self.at.load(Ordering::Relaxed))
    }
}

impl Pool {
    /// Returns the pool entry for an address, creating it if necessary.
    fn pooled(
        &mut self,
        address: &str,
        clock: Clock,
        credentials: &Credentials,
    ) -> (Arc<str>, Pooled) {
        if let Some((address, pooled)) = self.by_address.get_key_value(address) {
            return (address.clone(), pooled.clone());
        }
        if self.by_address.len() == CONNECTIONS_MAX {
            self.by_address.pop_first();
        }
        self.next_number += 1;
        let address: Arc<str> = Arc::from(address);
        let pooled = Pooled {
            number: self.next_number,
            channel: connect(address.clone(), credentials.clone())
                .boxed()
                .shared(),
            last_received: LastReceived {
                clock,
                at: Arc::default(),
            },
            batch_stream: Arc::default(),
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

/// Opens a connection.
async fn connect(address: Arc<str>, credentials: Credentials) -> Result<Channel, Arc<str>> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| Arc::from(format!("{address} is not a valid host:port")))?
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    credentials
        .connect(endpoint)
        .await
        .map_err(|error| Arc::from(last_cause(&error)))
}

/// Returns whether the source chain of `status` contains an error of type `E`.
pub(crate) fn has_cause<E: Error + 'static>(status: &Status) -> bool {
    let mut cause: Option<&(dyn Error + 'static)> = status.source();
    while let Some(error) = cause {
        if error.is::<E>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// Returns the message of an error's root cause. The outer layers only say "transport error".
pub(crate) fn last_cause(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string()
}
