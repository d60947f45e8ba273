//! The client for programs without an async runtime: every call blocks until its result is ready.
//!
//! ```no_run
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let client = tinykv_client::ClientBuilder::new("127.0.0.1:2379").connect_blocking()?;
//! client.put("name", "value")?;
//! assert_eq!(client.get("name")?.as_deref(), Some(&b"value"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! Each method behaves like the method of the same name on the async type, including errors
//! and deadlines. A client and its clones share one network thread, which exits when the last of
//! them is dropped.
//!
//! Calls may be made from any thread, even one that runs async tasks. There, a call blocks that
//! thread's tasks until it returns, at the latest at its deadline, but it never depends on them.
//! Prefer the async client in async code.
//!
//! # Panics
//!
//! `fork` does not copy the network thread, so a call in the child panics. Connect a new client there.

// The calls are `#[inline]` or generic, so that only the programs that make them compile them.
mod admin;
mod calls;
mod lock;
mod scan;
mod transaction;
mod watch;
mod worker;

use crate::{Error, Options, ReadFrom};
use worker::Worker;

pub use admin::Admin;
pub use lock::{Holders, Lock};
pub use scan::{ExpiryPages, Pairs};
pub use transaction::{Snapshot, Transaction, TransactionClient, TransactionPairs};
pub use watch::{Cache, Watcher};

/// A blocking client for raw keys. Cloning is cheap. Clones share connections, routes and the
/// network thread, and may be used by many threads at once.
#[derive(Clone, Debug)]
pub struct RawClient {
    client: crate::RawClient,
    worker: Worker,
}

impl RawClient {
    /// Connects to a cluster, given the `host:port` addresses of some or all placement members.
    /// [`ClientBuilder`](crate::ClientBuilder) is the usual way to connect.
    ///
    /// # Errors
    /// Fails if no member responds before the deadline, or if the network thread cannot be started.
    pub fn connect(placements: &[String], options: Options) -> Result<RawClient, Error> {
        RawClient::connect_with(placements, options, crate::Credentials::default())
    }

    /// Like `connect`, but with TLS and an identity.
    ///
    /// # Errors
    /// Fails like [`RawClient::connect`], or if the identity is rejected.
    #[inline]
    #[doc(hidden)]
    pub fn connect_with(
        placements: &[String],
        options: Options,
        credentials: crate::Credentials,
    ) -> Result<RawClient, Error> {
        let worker = Worker::start()?;
        let placements = placements.to_vec();
        let client = worker.wait(async move {
            crate::RawClient::connect_with(&placements, options, credentials).await
        })?;
        Ok(RawClient { client, worker })
    }

    /// Returns a clone of the client with different options.
    pub fn with_options(&self, options: Options) -> RawClient {
        RawClient {
            client: self.client.with_options(options),
            worker: self.worker.clone(),
        }
    }

    /// See [`crate::RawClient::reading_from`].
    pub fn reading_from(&self, read_from: ReadFrom) -> RawClient {
        RawClient {
            client: self.client.reading_from(read_from),
            worker: self.worker.clone(),
        }
    }

    /// See [`crate::RawClient::placement_leader`].
    #[inline]
    pub fn placement_leader(&self) -> Result<String, Error> {
        self.call(|client| async move { client.placement_leader().await })
    }

    /// Makes a call on the worker and waits for its result.
    fn call<T, F>(&self, call: impl FnOnce(crate::RawClient) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.worker.wait(call(self.client.clone()))
    }
}
