//! What touches the network: connections, look-ups, stores, and the driver of a call.
//!
//! Nothing here decides anything. The driver ([`drive`]) carries out the steps of a
//! [`crate::retry::Call`]; [`exchange`] is the only place that sends a request to a store, so that
//! many calls share one stream there ([`batch_stream`]) without a difference to them.

mod batch_stream;
mod clock;
mod connections;
mod drive;
mod exchange;
mod lookup;
mod messages;
mod parts;
mod rpc;

pub(crate) use clock::Clock;
pub(crate) use connections::{Connections, has_cause, last_cause};
pub(crate) use drive::Driver;
pub(crate) use parts::PARTS_AT_ONCE;
pub(crate) use rpc::Rpc;
