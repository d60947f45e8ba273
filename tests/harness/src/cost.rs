//! Measures the work that running processes do: CPU time and context switches by thread, system
//! calls, and the counters in their metrics.
//!
//! Each source is read twice and yields rates per second, over its own interval. The sources can
//! then be read one after the other, and still be divided by the same rate of calls.

mod counters;
mod system_calls;
mod threads;

use std::io;

pub use counters::Counters;
pub use system_calls::SystemCalls;
pub use threads::{Activity, Threads};

/// Returns the proportional set size of a process in bytes: its resident memory, with each shared
/// page divided among the processes that map it.
///
/// # Errors
/// The process is not running.
pub fn proportional_bytes(process: u32) -> io::Result<u64> {
    mapped_bytes(process, "Pss:")
}

/// Returns the resident memory of a process that no file backs, in bytes.
pub fn anonymous_bytes(process: u32) -> io::Result<u64> {
    mapped_bytes(process, "Anonymous:")
}

fn mapped_bytes(process: u32, field: &str) -> io::Result<u64> {
    let path = format!("/proc/{process}/smaps_rollup");
    let rollup = std::fs::read_to_string(&path)?;
    crate::usage::bytes(&rollup, field)
        .ok_or_else(|| io::Error::other(format!("{path}: no {field}")))
}
