//! The network layer: connections, lookups, requests to stores, and the driver of a call.
//!
//! This layer decides only when to stop waiting ([`silence`]).
//! The driver ([`drive`]) executes the steps of a
//! [`crate::retry::Call`]. Only [`exchange`] sends requests to stores, so calls can transparently
//! share one stream ([`batch_stream`]).

mod batch_stream;
mod clock;
mod connections;
mod drive;
mod exchange;
mod feed;
mod lookup;
mod messages;
mod parts;
mod rpc;
mod silence;
mod task;
mod timestamp_stream;
mod timestamps;
mod upload_window;

pub(crate) use clock::{Clock, LIMIT_MAX};
pub(crate) use connections::{Connections, is_unsent, root_cause};
pub(crate) use drive::Driver;
pub(crate) use parts::PARTS_AT_ONCE;
pub(crate) use rpc::Rpc;
pub(crate) use task::Task;
