//! `tinykv-ctl import` and `export`, which copy keys between a cluster and files, a Redis server or a
//! stopped store. [`tinykv_records`] has the formats of the files.

mod collections;
mod export;
mod import;
mod libraries;
mod redis;

pub use export::Export;
pub use import::Import;
