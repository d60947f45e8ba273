//! Snapshot transfer between stores. A snapshot holds all key-value pairs in a region's engine
//! ranges at one point in time.
//!
//! Each snapshot uses its own stream: a hello, a header (the Raft message and the region), chunks
//! of pairs in ascending key order, and an end frame with the expected totals. Each frame is
//! verified on arrival, and the totals at the end (D7). The receiver writes tables directly, and
//! the engine later ingests them unchanged. A broken stream leaves no files behind.
//!
//! Between stores, each range begins with the files of its [exported](tinykv_lsm::Export)
//! tables, and its pairs are the changes to them.

mod chunk;
mod files;
mod rate_limiter;
mod receive;
mod send;

pub(crate) use files::SnapshotFiles;
pub(crate) use rate_limiter::RateLimiter;
pub(crate) use receive::{Received, SnapshotReceiver};
pub(crate) use send::SnapshotSender;
