//! Commands that read and write keys.

pub(crate) mod data;
pub(crate) mod lifetime;
pub(crate) mod lock;
mod other_space;
pub(crate) mod scan;
pub(crate) mod txn;
pub(crate) mod update;
pub(crate) mod watch;
