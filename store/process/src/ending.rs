//! Immediate process exit, with a best-effort flush of the last log lines.
//!
//! A process never runs with a failed component. A panic in any thread or task terminates it, even
//! where a runtime would catch the panic and continue without the task.

use std::any::Any;
use std::io::Write;
use std::panic::PanicHookInfo;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use nix::sys::signal::{SigHandler, Signal, signal};
use nix::unistd::alarm;

use crate::failure::Failure;
use crate::logging;

/// Timeout for writing the last log lines, in case their reader is blocked.
pub(crate) const LOG_FLUSH_TIMEOUT: Duration = Duration::from_millis(300);

/// Exits immediately, without further writes to the data directory and without running destructors.
pub fn end_process(code: u8) -> ! {
    logging::flush(LOG_FLUSH_TIMEOUT);
    // SAFETY: `_exit` terminates the process, so no later code can observe a broken invariant.
    unsafe { libc::_exit(i32::from(code)) }
}

/// Writes a message to standard error, and gives up if the write blocks for too long.
pub(crate) fn write_stderr(sentence: String) {
    let (done, written) = sync_channel(1);
    let write = move || {
        // There is nowhere else to report a failed write.
        let _ = writeln!(std::io::stderr(), "{sentence}");
        // The caller may have timed out.
        let _ = done.try_send(());
    };
    if std::thread::Builder::new().spawn(write).is_ok() {
        // A blocked reader must not delay the exit.
        let _ = written.recv_timeout(LOG_FLUSH_TIMEOUT);
    }
}

/// Installs a panic hook. A panic in any thread or task then terminates the process within a
/// second, with the exit code of [`Failure::Bug`].
pub fn end_process_on_panic() {
    std::panic::set_hook(Box::new(on_panic));
}

fn on_panic(info: &PanicHookInfo<'_>) {
    // The alarm terminates the process if the code below blocks, even on a lock this thread holds.
    // It does so even if the handler cannot be installed, only with another status.
    // SAFETY: the handler only calls `_exit`, which is async-signal-safe.
    let _ = unsafe { signal(Signal::SIGALRM, SigHandler::Handler(on_alarm)) };
    alarm::set(1);
    let thread = std::thread::current();
    let failure = Failure::Bug(format!(
        "the thread `{}` panicked{}: {}",
        thread.name().unwrap_or("?"),
        info.location()
            .map_or(String::new(), |place| format!(" at {place}")),
        panic_message(info.payload())
    ));
    let exit_code = failure.exit_code();
    tracing::error!(exit_code, "{failure}");
    if std::env::var_os("RUST_BACKTRACE").is_some_and(|value| value != "0") {
        logging::flush(LOG_FLUSH_TIMEOUT);
        tracing::error!("{}", std::backtrace::Backtrace::force_capture());
    }
    end_process(exit_code)
}

extern "C" fn on_alarm(_signal: libc::c_int) {
    // SAFETY: async-signal-safe by POSIX.
    unsafe { libc::_exit(i32::from(Failure::PANIC_EXIT_CODE)) }
}

fn panic_message(payload: &(dyn Any + Send)) -> &str {
    match payload.downcast_ref::<&str>() {
        Some(text) => text,
        None => payload
            .downcast_ref::<String>()
            .map_or("no message", String::as_str),
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command, Stdio};
    use tokio::time::Instant;

    use super::*;
    use crate::logging::{LogFormat, LogLevel};

    /// The environment variable that marks the child process and selects where it panics.
    const TRIAL: &str = "TINYKV_TEST_TRIAL_OF_PANIC";
    /// The guarantee is one second, but the machine may be busy.
    const LIMIT: Duration = Duration::from_secs(10);

    /// Does nothing unless the test below runs it in a child process.
    #[test]
    fn child_process_panics_on_request() {
        let Ok(place) = std::env::var(TRIAL) else {
            return;
        };
        logging::start(LogLevel::Info, LogFormat::Json, None).expect("standard error");
        end_process_on_panic();
        // Write more than any pipe can buffer.
        for line in 0..4096 {
            tracing::info!(line, "{}", "x".repeat(64));
        }
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        match place.as_str() {
            "task" => drop(runtime.spawn(async { panic!("in a task") })),
            _ => drop(std::thread::Builder::new().spawn(|| panic!("in a thread"))),
        }
        let (_open, never) = sync_channel::<()>(0);
        // The process exits long before this timeout.
        let _ = never.recv_timeout(LIMIT);
    }

    fn start(place: &str) -> Child {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command
            .args([
                "--exact",
                "ending::tests::child_process_panics_on_request",
                "--nocapture",
            ])
            .env(TRIAL, place)
            .env_remove("RUST_BACKTRACE")
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        command.spawn().expect("starts")
    }

    #[test]
    fn a_panic_exits_the_process_even_if_stderr_is_closed_or_blocked() {
        for place in ["task", "thread"] {
            let heard = start(place).wait_with_output().expect("ends");
            let text = String::from_utf8_lossy(&heard.stderr);
            assert_eq!(heard.status.code(), Some(70), "{place}: {text}");
            let last = text.lines().last().unwrap_or_default();
            assert!(last.contains(&format!("in a {place}")), "{last}");

            let begun = Instant::now();
            let mut closed = start(place);
            drop(closed.stderr.take());
            let mut asleep = start(place);
            // The second child's pipe stays open but is never read.
            for child in [&mut closed, &mut asleep] {
                assert_eq!(child.wait().expect("ends").code(), Some(70), "{place}");
            }
            assert!(begun.elapsed() < LIMIT, "{:?}", begun.elapsed());
        }
    }
}
