//! `tinykv-ctl import` and `export`, which copy keys between a cluster and files, a Redis server or a
//! stopped store. [`tinykv_records`] has the formats of the files. `checksum` reads keys as `export` does.

mod checksum;
mod collections;
mod export;
mod import;
mod libraries;
mod redis;

pub use checksum::Checksum;
pub use export::Export;
pub use import::Import;
