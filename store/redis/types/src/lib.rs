//! Redis's commands and data types, as a pure function of stored records.
//!
//! A command, an `EXEC` or a script is a [*unit*](unit::Unit). A [`workspace::Workspace`] runs units
//! against a [`source::Source`] of records, and returns their replies and the records to write. [`call`]
//! defines how units travel to the leader that runs them.

pub mod call;
pub mod commands;
pub mod functions;
pub mod glob;
pub mod memory;
pub mod number;
pub mod portable;
pub mod purge;
pub mod rdb;
pub mod reader;
pub mod reply;
pub mod script;
pub mod source;
pub mod time;
pub mod unit;
pub mod verify;
pub mod workspace;

mod collections;
mod context;
mod failure;
mod geo;
mod hyperloglog;
mod lcs;
mod meter;
mod random;
mod sort;
mod state;
mod tree;
mod varint;
