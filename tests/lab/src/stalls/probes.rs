//! Threads that notice when the scheduler or the disk holds up a process that does almost nothing.

#![expect(
    clippy::disallowed_methods,
    reason = "the probes measure the real scheduler"
)]

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::time::Instant;

use super::Episode;

const SCHEDULER: &str = "scheduler stall";
const DISK: &str = "disk stall";

/// The pause between two attempts of a probe.
const INTERVAL: Duration = Duration::from_millis(5);
/// An attempt that takes this long is recorded.
const STALL_MIN: Duration = Duration::from_millis(20);

/// The running probes. Dropping them stops them.
pub(super) struct Probes {
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<io::Result<Vec<Episode>>>>,
}

impl Probes {
    /// Starts one probe that sleeps, and one that overwrites and syncs a page beside the clusters' files.
    pub(super) fn start() -> io::Result<Probes> {
        let mut probes = Probes {
            is_stopped: Arc::default(),
            threads: Vec::new(),
        };
        probes.spawn(SCHEDULER, Duration::ZERO, || {
            std::thread::sleep(INTERVAL);
            Ok(())
        });
        let file = tempfile::tempfile()?;
        probes.spawn(DISK, INTERVAL, move || {
            file.write_all_at(&[1; 4096], 0)?;
            file.sync_data()
        });
        Ok(probes)
    }

    fn spawn(
        &mut self,
        what: &'static str,
        pause: Duration,
        attempt: impl Fn() -> io::Result<()> + Send + 'static,
    ) {
        let is_stopped = Arc::clone(&self.is_stopped);
        self.threads.push(std::thread::spawn(move || {
            let mut stalls = Vec::new();
            while !is_stopped.load(Ordering::Relaxed) {
                let begun = Instant::now();
                attempt()?;
                let ended = Instant::now();
                if ended - begun >= STALL_MIN {
                    stalls.push(Episode { what, begun, ended });
                }
                std::thread::sleep(pause);
            }
            Ok(stalls)
        }));
    }

    /// Returns the stalls that the probes have seen.
    pub(super) fn stop(mut self) -> io::Result<Vec<Episode>> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let mut stalls = Vec::new();
        for thread in self.threads.drain(..) {
            stalls.extend(thread.join().expect("a probe does not panic")?);
        }
        Ok(stalls)
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}
