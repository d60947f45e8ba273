//! Reaches the cluster's data through the client, without knowing connections or their commands.
//!
//! * [`units`] sends units to leaders, and [`keyspace`] works on all keys of a database.
//! * [`internal`] holds the port's own records, such as the [`scripts`].
//! * [`functions`] holds the libraries of Lua functions.
//! * [`refusal`] turns failed calls into error replies.

pub(crate) mod clock;
pub mod functions;
pub(crate) mod internal;
pub(crate) mod keyspace;
pub(crate) mod refusal;
pub(crate) mod scripts;
pub mod units;
