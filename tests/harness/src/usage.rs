//! The resource usage of a process, as reported by the kernel.

use std::io;
use std::time::Duration;

/// The CPU time and memory usage of a process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Total user and system CPU time.
    pub cpu: Duration,
    /// Current resident memory, in bytes.
    pub resident_bytes: u64,
    /// Peak resident memory, in bytes.
    pub resident_peak_bytes: u64,
    /// The part of the resident memory that no file backs, in bytes.
    pub anonymous_bytes: u64,
}

/// Clock ticks per second in `/proc`, on all current Linux systems.
const TICKS_PER_SECOND: u64 = 100;

impl Usage {
    /// Reads the usage of a running process.
    ///
    /// # Errors
    /// The process is not running, or its `/proc` files do not match `proc(5)`.
    pub fn of(process_id: u32) -> io::Result<Usage> {
        let stat = std::fs::read_to_string(format!("/proc/{process_id}/stat"))?;
        let status = std::fs::read_to_string(format!("/proc/{process_id}/status"))?;
        let usage = || {
            Some(Usage {
                cpu: cpu(&stat)?,
                resident_bytes: bytes(&status, "VmRSS:")?,
                resident_peak_bytes: bytes(&status, "VmHWM:")?,
                anonymous_bytes: bytes(&status, "RssAnon:")?,
            })
        };
        usage().ok_or_else(|| io::Error::other("/proc is not as proc(5) has it"))
    }
}

/// Sums fields 14 and 15 (`utime` and `stime`). Field 2 may contain any character, but ends at the
/// last parenthesis.
fn cpu(stat: &str) -> Option<Duration> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(Duration::from_millis(
        (user + system) * 1_000 / TICKS_PER_SECOND,
    ))
}

pub(crate) fn bytes(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kibibytes << 10)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Usage, bytes, cpu};

    #[test]
    fn proc_fields_are_parsed_after_any_process_name() {
        let stat = "7 (a b) c) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 3 4 20 0 1 0 5 6 7";
        assert_eq!(cpu(stat), Some(Duration::from_secs(3)));
        assert_eq!(cpu("7 (x) S 1"), None);
        let status = "Name:\tx\nVmPeak:\t  9 kB\nVmRSS:\t    2048 kB\n";
        assert_eq!(bytes(status, "VmRSS:"), Some(2 << 20));
    }

    #[test]
    fn this_process_uses_memory() {
        let usage = Usage::of(std::process::id()).expect("this process runs");
        assert!(usage.resident_bytes > 1 << 20);
    }
}
