//! TinyKV beside others on this machine, with the same work and the same settings.

pub(crate) mod cluster;
pub(crate) mod embedded;
pub(crate) mod engine;
mod fjall;
mod rocksdb;
mod tinykv;
