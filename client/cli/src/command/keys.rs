//! Commands that read and write keys.

mod collections;
pub(crate) mod data;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod key_kind;
mod libraries;
pub(crate) mod lifetime;
mod redis;
pub(crate) mod txn;
pub(crate) mod update;
pub(crate) mod watch;
