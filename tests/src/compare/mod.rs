//! TinyKV beside others on this machine, with the same work and the same settings.

pub mod cluster;
pub mod embedded;
pub mod engine;
mod fjall;
mod rocksdb;
mod tinykv;
