//! Counts the system calls of running processes, with `perf_event_open(2)` on the kernel's
//! tracepoint `raw_syscalls:sys_enter`.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::FromRawFd;

use tokio::time::Instant;

use super::threads::thread_ids;

/// The file that holds the tracepoint's number.
const TRACEPOINT: &str = "/sys/kernel/tracing/events/raw_syscalls/sys_enter/id";
/// `PERF_TYPE_TRACEPOINT` in `linux/perf_event.h`.
const TYPE_TRACEPOINT: u32 = 2;
/// `PERF_FLAG_FD_CLOEXEC` in `linux/perf_event.h`.
const CLOSE_ON_EXEC: libc::c_ulong = 8;

/// The first version of `struct perf_event_attr`, which every kernel accepts.
#[repr(C)]
struct Attributes {
    kind: u32,
    size: u32,
    config: u64,
    /// The options. Zeros select an enabled counter that takes no samples.
    options: [u64; 6],
}

/// A counter on each wanted thread that the processes had at the start.
///
/// Counting makes system calls and context switches slower, so measure time in another interval.
#[derive(Debug)]
pub struct SystemCalls {
    counters: Vec<File>,
    start: Instant,
    /// The sum of the counters at `start`.
    start_count: u64,
}

impl SystemCalls {
    /// Starts to count, on the threads whose name satisfies `is_wanted`.
    ///
    /// # Errors
    /// tracefs is not mounted, the caller may not use tracepoints, or a process is not running.
    pub fn start(processes: &[u32], is_wanted: fn(&str) -> bool) -> io::Result<SystemCalls> {
        let number = fs::read_to_string(TRACEPOINT)
            .map_err(|error| io::Error::other(format!("{TRACEPOINT}: {error}")))?;
        let tracepoint = number.trim().parse().map_err(io::Error::other)?;
        let mut counters = Vec::new();
        for &process in processes {
            for thread in thread_ids(process)? {
                let name = fs::read_to_string(format!("/proc/{process}/task/{thread}/comm"));
                if name.is_ok_and(|name| !is_wanted(name.trim_end())) {
                    continue;
                }
                match open(tracepoint, thread) {
                    Ok(counter) => counters.push(counter),
                    // The thread has exited since it was listed.
                    Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                    Err(error) => {
                        return Err(io::Error::other(format!("perf_event_open: {error}")));
                    }
                }
            }
        }
        Ok(SystemCalls {
            start_count: sum(&counters)?,
            start: Instant::now(),
            counters,
        })
    }

    /// Stops counting, and returns the system calls per second.
    ///
    /// # Errors
    /// A counter cannot be read.
    pub fn finish(self) -> io::Result<f64> {
        let count = sum(&self.counters)? - self.start_count;
        Ok(count as f64 / self.start.elapsed().as_secs_f64())
    }
}

fn open(tracepoint: u64, thread: u32) -> io::Result<File> {
    const ANY_PROCESSOR: libc::c_int = -1;
    const NO_GROUP: libc::c_int = -1;
    let attributes = Attributes {
        kind: TYPE_TRACEPOINT,
        size: size_of::<Attributes>() as u32,
        config: tracepoint,
        options: [0; 6],
    };
    // SAFETY: the kernel reads `size` bytes of `attributes`, which outlives the call.
    let code = unsafe {
        libc::syscall(
            libc::SYS_perf_event_open,
            &raw const attributes,
            thread,
            ANY_PROCESSOR,
            NO_GROUP,
            CLOSE_ON_EXEC,
        )
    };
    if code < 0 {
        return Err(io::Error::last_os_error());
    }
    let descriptor = libc::c_int::try_from(code).map_err(io::Error::other)?;
    // SAFETY: the descriptor was just created and has no other owner.
    Ok(unsafe { File::from_raw_fd(descriptor) })
}

fn sum(counters: &[File]) -> io::Result<u64> {
    let counts = counters.iter().map(|mut counter| {
        let mut bytes = [0; 8];
        counter.read_exact(&mut bytes)?;
        Ok(u64::from_ne_bytes(bytes))
    });
    counts.sum()
}
