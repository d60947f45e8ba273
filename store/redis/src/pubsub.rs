//! Publish and subscribe across all stores.
//!
//! A subscription is known only to its own store. Every message goes to every store, and `PUBLISH`
//! adds up their counts. A store sends nothing and sets no timer until the cluster first uses
//! this module.
//!
//! # Guarantee (U5)
//!
//! A subscriber that stays connected misses no message, unless the publisher's store dies or stays
//! unreachable. It receives the messages of each store once and in order. Messages that two stores
//! publish concurrently can arrive in either order.
//!
//! Each process numbers its messages from 0, and every frame states the lowest number that its
//! recipient can still get. A store that lacks a lower one has a *gap*. It closes its subscribers'
//! connections, which is how Redis's clients learn of a loss. Before its first subscription, a store
//! greets all others. They learn that it exists, and it passes the gap of their earlier messages.
//!
//! # Modules
//!
//! * `frame`, `codec`: what stores send each other.
//! * `peer`: the queue and the link for one other store.
//! * `mailbox`, `subscriptions`: this store's subscribers and their unread pushes.
//! * `listeners`: the subscribers of keyspace notifications.
//! * `broker`: the protocol. Like the modules above, it does no I/O.
//! * `hub`, `subscriber`, `reloads`, `links`, `metrics`: the handles of connections, and the task for the
//!   links.

mod limits;

mod codec;
mod frame;

mod listeners;
mod mailbox;
mod peer;
mod subscriptions;

mod broker;

mod hub;
mod links;
mod metrics;
mod reloads;
mod subscriber;

pub use frame::{BadFrame, Kind, Origin, StoreId};
pub use hub::Hub;
pub use limits::{FRAME_BYTES_MAX, Refusal};
pub use links::Network;
pub(crate) use listeners::{KEYEVENT_PREFIX, KEYSPACE_PREFIX, Reload, matches_notifications};
pub use mailbox::CloseReason;
pub use peer::LinkError;
pub use subscriber::Subscriber;
