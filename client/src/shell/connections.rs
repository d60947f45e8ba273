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
    pool: Mutex<BTreeMap<Arc<str>, ConnectFuture>>,
}

/// The result of an attempt to connect.
type ConnectFuture = Shared<BoxFuture<'static, Result<Arc<Connection>, Arc<str>>>>;

/// The time at which data was last received on a connection.
#[derive(Clone, Debug)]
pub(super) struct LastReceived {
    clock: Clock,
    /// The time on `clock`, in microseconds.
    at: Arc<AtomicU64>,
}

/// An established connection, and the state that all its calls share.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) channel: Channel,
    address: Arc<str>,
    last_received: LastReceived,
    /// The connection's batch stream; used only for stores.
    batch_stream: Arc<BatchStream>,
    /// The channel with the header that names a store.
    to_store: OnceLock<Channel>,
    probe: Probe,
    uploads: UploadWindow,
    opened_at: Instant,
}

impl Connections {
    pub(crate) fn new(clock: Clock, credentials: Credentials) -> Connections {
        Connections {
            clock,
            credentials,
            pool: Mutex::default(),
        }
    }

    /// Returns the connection to an address, opening it if necessary. The error is a readable
    /// message.
    pub(crate) async fn get(&self, address: &str) -> Result<Arc<Connection>, Arc<str>> {
        self.entry(address).await
    }

    /// Returns the connection to an address if it is open.
    pub(super) fn get_open(&self, address: &str) -> Option<Arc<Connection>> {
        self.pool
            .lock()
            .get(address)?
            .peek()?
            .as_ref()
            .ok()
            .filter(|it| it.is_usable())
            .cloned()
    }

    /// Returns whether new calls still use a connection.
    pub(super) fn is_open(&self, connection: &Arc<Connection>) -> bool {
        self.get_open(&connection.address)
            .is_some_and(|it| Arc::ptr_eq(&it, connection))
    }

    /// Returns the connection that is open or being opened, or else starts a new attempt.
    fn entry(&self, address: &str) -> ConnectFuture {
        let mut pool = self.pool.lock();
        if let Some(pooled) = pool.get(address)
            && pooled
                .clone()
                .now_or_never()
                .is_none_or(|it| it.is_ok_and(|it| it.is_usable()))
        {
            return pooled.clone();
        }
        if pool.len() == CONNECTIONS_MAX {
            pool.pop_first();
        }
        let pooled = connect(address.into(), self.clock, &self.credentials);
        pool.insert(address.into(), pooled.clone());
        pooled
    }

    /// Records a response on a connection.
    pub(crate) fn on_answer(&self, connection: &Connection) {
        connection.last_received.touch();
    }

    /// Removes a failed connection from the pool, unless it has been replaced.
    pub(crate) fn on_failure(&self, connection: &Connection) {
        let mut pool = self.pool.lock();
        if let Some(Ok(pooled)) = pool.get(&connection.address).and_then(Shared::peek)
            && std::ptr::eq(&**pooled, connection)
        {
            pool.remove(&connection.address);
        }
    }

    /// Removes the connection to an address at which the wrong process has answered.
    pub(crate) fn close(&self, address: &str) {
        self.pool.lock().remove(address);
    }

    /// Handles a timeout: drops the connection if it has received nothing since `since`.
    pub(crate) fn on_timeout(&self, connection: &Connection, since: Duration) {
        if connection.last_received.last() < since {
            self.on_failure(connection);
        }
    }
}

impl Connection {
    /// Returns whether new calls may use the connection. A closed channel would reconnect by itself, but a
    /// write that waits for that is not provably unsent.
    fn is_usable(&self) -> bool {
        let traffic = self.channel.traffic();
        let is_old = traffic.is_relayed() && self.opened_at.elapsed() > RELAYED_AGE_MAX;
        !traffic.was_closed() && !is_old && !self.batch_stream.is_closing()
    }

    pub(super) fn probe(&self) -> &Probe {
        &self.probe
    }

    pub(super) fn uploads(&self) -> &UploadWindow {
        &self.uploads
    }

    /// Returns the channel for requests to a store of `cluster`.
    pub(super) fn store_channel(&self, cluster: u64) -> &Channel {
        let recipient = Recipient::Store {
            cluster,
            store: None,
        };
        self.to_store
            .get_or_init(|| self.channel.clone().to(recipient))
    }

    /// Returns the batch stream if it is open, and otherwise starts opening it.
    pub(super) fn stream(&self, cluster: u64) -> Option<Arc<OpenStream>> {
        self.batch_stream
            .stream(self.store_channel(cluster), &self.last_received)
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

/// Opens a connection in a task, which continues when its first callers have timed out.
fn connect(address: Arc<str>, clock: Clock, credentials: &Credentials) -> ConnectFuture {
    let mut task = JoinSet::new();
    task.spawn(credentials.open_channel(&address));
    let joined = async move { task.join_next().await.expect("the set has a task")? };
    let opened_at = Instant::now();
    let connection = move |channel| Connection {
        channel,
        address,
        last_received: LastReceived {
            clock,
            at: Arc::default(),
        },
        batch_stream: Arc::default(),
        to_store: OnceLock::new(),
        probe: Probe::default(),
        uploads: UploadWindow::default(),
        opened_at,
    };
    joined
        .map_ok(|channel| Arc::new(connection(channel)))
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
