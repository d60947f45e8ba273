//! Change feeds: watch a key, a prefix or a range, and resume without losing a change.
//!
//! ```no_run
//! # async fn example(client: tinykv_client::RawClient) -> Result<(), Box<dyn std::error::Error>> {
//! use tinykv_client::watch::Watch;
//!
//! let mut watcher = client.watch(Watch::prefix("orders/")).await?;
//! loop {
//!     for change in watcher.next().await?.changes {
//!         println!("{:?}: {:?}", change.key, change.kind);
//!     }
//!     println!("resume from {}", watcher.position());
//! }
//! # }
//! ```
//!
//! A [`Watcher`] delivers every write that begins after the watch was opened. The changes of one key
//! arrive once each and in order. Keys of different regions have no order. Expiry is not a change:
//! the put carries the time.
//!
//! A [`Cache`] is a local copy of a prefix that a watcher keeps current.

mod change;
mod error;
mod options;

mod cursor;
mod cursors;
mod page;
mod position;
mod read;

mod cache;
mod source;
mod watcher;

pub use cache::{Cache, CacheOptions};
pub use change::{Batch, Change, ChangeKind};
pub use error::WatchError;
pub use options::Watch;
pub use position::Position;
pub(crate) use source::Source;
pub use watcher::{Confirmation, Watcher};

use crate::{RawClient, TransactionClient};

impl RawClient {
    /// Starts a watch. It delivers every write that begins after this call has returned.
    ///
    /// # Errors
    /// Fails if the watch is invalid or refused, or if a region does not respond by the deadline.
    pub async fn watch(&self, watch: Watch) -> Result<Watcher, WatchError> {
        Watcher::start(self.feed_source(), watch).await
    }

    /// Continues a watch exactly after a position, with the same range and options.
    ///
    /// # Errors
    /// Fails if the position belongs to another cluster or to transactional keys. A position that
    /// is too old fails in [`Watcher::next`].
    pub async fn resume(&self, position: &Position) -> Result<Watcher, WatchError> {
        self.watch(Watch::resume(position.clone())).await
    }
}

impl TransactionClient {
    /// Like [`RawClient::watch`], for the transactional keys of this client's keyspace.
    pub async fn watch(&self, watch: Watch) -> Result<Watcher, WatchError> {
        Watcher::start(self.feed_source(), watch).await
    }

    /// Like [`RawClient::resume`]. The position must belong to this client's keyspace.
    pub async fn resume(&self, position: &Position) -> Result<Watcher, WatchError> {
        self.watch(Watch::resume(position.clone())).await
    }
}
