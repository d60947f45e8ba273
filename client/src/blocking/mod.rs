//! The client for programs without an async runtime: every call waits for its result.
//!
//! ```no_run
//! use tinykv_client::blocking::RawClient;
//! use tinykv_client::{Options, PlacementAddresses};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let placement: PlacementAddresses = "127.0.0.1:2379".parse()?;
//! let client = RawClient::connect(&placement, Options::default())?;
//! client.put("name", "value")?;
//! assert_eq!(client.get("name")?.as_deref(), Some(&b"value"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! Each method is the one of [`crate::RawClient`] with the same name, errors and deadlines
//! included. The network is served by one thread that a client and its clones share; it ends with
//! the last of them.
//!
//! Calls may be made from any thread, also from one that runs async tasks: there they hold up the
//! tasks of that thread until the result is there, at most until the deadline, but they do not wait
//! for them. In async code the other client is the better one.

mod calls;
mod scan;
mod worker;

use crate::{Error, Options};
use worker::Worker;

pub use scan::Pairs;

/// A client for raw keys whose calls wait for their results. Cloning is cheap; clones share
/// connections, routes and the thread that serves them, and may be used by many threads at once.
#[derive(Clone, Debug)]
pub struct RawClient {
    client: crate::RawClient,
    worker: Worker,
}

impl RawClient {
    /// A client of the cluster whose placement driver has these members, `host:port` each
    /// ([`PlacementAddresses`](crate::PlacementAddresses) checks them before); some of them are
    /// enough.
    ///
    /// # Errors
    /// When none answers before the deadline, or the system has no thread left.
    pub fn connect(placements: &[String], options: Options) -> Result<RawClient, Error> {
        RawClient::connect_with(placements, options, crate::Credentials::default())
    }

    /// The same with TLS and an identity.
    ///
    /// # Errors
    /// As [`RawClient::connect`], or the identity is refused.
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

    /// The same client with other options, sharing everything.
    pub fn with_options(&self, options: Options) -> RawClient {
        RawClient {
            client: self.client.with_options(options),
            worker: self.worker.clone(),
        }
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
