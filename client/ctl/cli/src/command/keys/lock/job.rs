//! The job of `lock`, seen from the process that holds the lock: it starts the [`guard`], and sends
//! it signals and the state of the lease.
//!
//! With a terminal, the job stays in this process group, as any other command would. It can then prompt, also
//! in a pipeline, and Ctrl-C reaches the calling script too. Without a terminal, it gets a group of its own.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use libc::{SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGUSR1, SIGUSR2, c_int, pid_t};
use tinykv_client::lock::Lock;
use tinykv_console::signals::ignores_hang_up;
use tokio::process::{Child, Command};

use super::orders::{Order, Plan};
use super::{TOKEN_VARIABLE, guard, processes};

const FORWARDED: [c_int; 7] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM];

/// The interval at which the guard hears of the lease, and at which the terminal is checked.
const TICK: Duration = Duration::from_millis(100);

/// The socket to the guard, for the signal handler.
static SOCKET: AtomicI32 = AtomicI32::new(-1);

/// Whether the user has pressed Ctrl-C.
static WAS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// A running job. A process has at most one.
pub(super) struct Job {
    guard: Child,
    /// The guard kills the job when this closes.
    _socket: UnixStream,
    terminal: Option<File>,
    /// The children that this process has inherited from a shell's `exec`.
    strangers: Vec<pid_t>,
}

/// The options of a job.
pub(super) struct JobOptions {
    pub(super) words: Vec<OsString>,
    /// See [`Plan::grace`].
    pub(super) grace: Duration,
    /// See [`Plan::leaves_background`].
    pub(super) leaves_background: bool,
}

impl Job {
    pub(super) fn start(options: JobOptions, lock: &Lock) -> io::Result<Job> {
        let is_forwarded = |it: &c_int| *it != SIGHUP || !ignores_hang_up();
        let mut forwarded = Vec::from_iter(FORWARDED.into_iter().filter(is_forwarded));
        let strangers = Vec::from_iter(processes::descendants(&[]).iter().map(|it| it.id));
        let (terminal, (mut socket, guards_end)) =
            (File::open("/dev/tty").ok(), UnixStream::pair()?);
        processes::adopt_orphans();

        // With SIGCHLD ignored, the guard's exit code would be lost.
        set_actions(&[libc::SIGCHLD], libc::SIG_DFL);
        // A suspended process could not renew the lock. The job inherits the first two settings.
        set_actions(&[SIGTSTP, libc::SIGTTOU], libc::SIG_IGN);
        let guard = spawn_guard(lock, guards_end, forwarded.clone())?;
        set_actions(&[libc::SIGTTIN], libc::SIG_IGN);
        forwarded.push(SIGTSTP);

        let plan = Plan {
            words: options.words,
            // SAFETY: the call takes no pointers.
            group: terminal.as_ref().map(|_| unsafe { libc::getpgrp() }),
            lease: lock.time_left(),
            grace: options.grace,
            leaves_background: options.leaves_background,
        };
        let line = serde_json::to_string(&plan)? + "\n";
        // The line starts the job. Signals wait until it is written and their handler is in place.
        mask(libc::SIG_BLOCK, &forwarded);
        let written = socket.write_all(line.as_bytes());
        SOCKET.store(socket.as_raw_fd(), Ordering::SeqCst);
        set_actions(&forwarded, forward as *const () as libc::sighandler_t);
        mask(libc::SIG_UNBLOCK, &forwarded);
        written?;
        Ok(Job {
            guard,
            _socket: socket,
            terminal,
            strangers,
        })
    }

    /// Waits until the job has ended, and returns its exit code as a shell does.
    pub(super) async fn wait(mut self, lock: &Lock) -> io::Result<u8> {
        let mut was_in_foreground = self.is_in_foreground();
        let status = loop {
            tokio::select! {
                status = self.guard.wait() => break status?,
                () = tokio::time::sleep(TICK) => send(Order::Lease(lock.time_left())),
            }
            // A stopped guard could not stop the job.
            if let Some(id) = self.guard.id() {
                // SAFETY: the call takes no pointers, and the guard has not been reaped.
                unsafe { libc::kill(id as pid_t, libc::SIGCONT) };
            }
            let is_in_foreground = self.is_in_foreground();
            match (was_in_foreground, is_in_foreground) {
                // A job that has read the terminal from the background is stopped. `fg` does not continue
                // it, because the shell sees that this process runs.
                (false, true) => send(Order::Signal(libc::SIGCONT)),
                // The kernel checks the foreground only when a read begins. This brief stop restarts a read
                // that would take the shell's input.
                (true, false) => send(Order::Signal(libc::SIGSTOP)),
                _ => {}
            }
            was_in_foreground = is_in_foreground;
        };
        if let Some(signal) = status.signal() {
            self.kill_adopted().await;
            return Ok(128 + signal as u8);
        }
        Ok(status.code().unwrap_or(1) as u8)
    }

    /// Kills the job after its guard was killed.
    async fn kill_adopted(&self) {
        loop {
            let remaining = processes::descendants(&self.strangers);
            if remaining.is_empty() {
                return;
            }
            remaining.iter().for_each(|it| it.signal(libc::SIGKILL));
            tokio::time::sleep(TICK).await;
        }
    }

    fn is_in_foreground(&self) -> bool {
        // SAFETY: the calls take no pointers.
        let is_ours = |it: &File| unsafe { libc::tcgetpgrp(it.as_raw_fd()) == libc::getpgrp() };
        self.terminal.as_ref().is_some_and(is_ours)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        SOCKET.store(-1, Ordering::SeqCst);
        // Ctrl-C also ends the wait for the lock's release.
        set_actions(&[SIGINT], libc::SIG_DFL);
    }
}

/// Ends this process by SIGINT if Ctrl-C has ended the job. A calling script continues after any exit code.
pub(super) fn maybe_repeat_interrupt(code: u8) {
    if WAS_INTERRUPTED.load(Ordering::SeqCst) && c_int::from(code) == 128 + SIGINT {
        set_actions(&[SIGINT], libc::SIG_DFL);
        // SAFETY: the call takes no pointers.
        unsafe { libc::raise(SIGINT) };
    }
}

/// Starts the guard with the default actions for `forwarded`, which the job inherits.
fn spawn_guard(lock: &Lock, socket: UnixStream, forwarded: Vec<c_int>) -> io::Result<Child> {
    // This name still works if an upgrade has replaced the program during the wait.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(OsStr::from_bytes(guard::NAME.to_bytes()))
        .arg(guard::SUBCOMMAND)
        .env(TOKEN_VARIABLE, lock.token().to_string())
        .env(guard::SOCKET_VARIABLE, socket.as_raw_fd().to_string())
        .process_group(0);
    // SAFETY: the calls are async-signal-safe.
    unsafe {
        command.pre_exec(move || {
            set_actions(&forwarded, libc::SIG_DFL);
            libc::fcntl(socket.as_raw_fd(), libc::F_SETFD, 0);
            Ok(())
        });
    }
    command.spawn()
}

/// Sets the action for some signals: a default, or a handler with three arguments.
fn set_actions(signals: &[c_int], handler: libc::sighandler_t) {
    for signal in signals {
        // SAFETY: zeros are a valid `sigaction`, and `forward` is async-signal-safe.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = handler;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
            libc::sigaction(*signal, &raw const action, std::ptr::null_mut());
        }
    }
}

/// Blocks or unblocks some signals in this thread.
fn mask(how: c_int, signals: &[c_int]) {
    // SAFETY: zeros are an empty set, and the pointers are valid.
    unsafe {
        let mut set = std::mem::zeroed();
        for signal in signals {
            libc::sigaddset(&raw mut set, *signal);
        }
        libc::pthread_sigmask(how, &raw const set, std::ptr::null_mut());
    }
}

/// Passes a signal to the guard. tokio's handler does not report whether the terminal has sent it.
extern "C" fn forward(signal: c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    // SAFETY: the kernel passes a valid `info`, and each thread has its `errno`.
    let (sender, errno) = unsafe { ((*info).si_code, *libc::__errno_location()) };
    if sender == libc::SI_KERNEL && signal != SIGHUP {
        WAS_INTERRUPTED.fetch_or(signal == SIGINT, Ordering::SeqCst);
        send(Order::TerminalSignal(signal));
    } else {
        send(Order::Signal(signal));
    }
    // SAFETY: as above.
    unsafe { *libc::__errno_location() = errno };
}

/// Sends an order without waiting. That fails only if the guard has ended, or has been paused for long.
fn send(order: Order) {
    let (socket, bytes) = (SOCKET.load(Ordering::SeqCst), order.encode());
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    // SAFETY: the pointer is valid for the length.
    unsafe { libc::send(socket, bytes.as_ptr().cast(), bytes.len(), flags) };
}
