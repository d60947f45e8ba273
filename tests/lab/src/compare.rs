//! Compares TinyKV with other systems on one host, using the same workloads and settings.

pub(crate) mod cluster;
pub(crate) mod embedded;
pub(crate) mod engine;
mod fjall;
mod rocksdb;
mod tinykv;
