//! The job of `lock`, seen from the process that holds the lock: it starts the [`guard`], and sends
//! it signals and the state of the lease.
//!
//! With a terminal, the job stays in this process group, as any other command would. It can then prompt, also
//! in a pipeline, and Ctrl-C reaches the calling script too. Without a terminal, it gets a group of its own.

use std::ffi::{OsStr, OsString, c_int, c_void};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::signal::Signal::{
    self, SIGALRM, SIGCHLD, SIGCONT, SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGSTOP, SIGTERM, SIGTSTP,
    SIGTTIN, SIGTTOU, SIGUSR1, SIGUSR2,
};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, kill, raise, sigaction};
use nix::sys::socket::{self, MsgFlags};
use nix::unistd::{Pid, getpgrp, tcgetpgrp};
use tinykv_client::lock::Lock;
use tinykv_console::signals::ignores_hang_up;
use tokio::process::{Child, Command};

use super::orders::{Order, Plan};
use super::{TOKEN_VARIABLE, guard, processes};

const FORWARDED: [Signal; 7] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM];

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
    strangers: Vec<Pid>,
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
        let is_forwarded = |it: &Signal| *it != SIGHUP || !ignores_hang_up();
        let mut forwarded = Vec::from_iter(FORWARDED.into_iter().filter(is_forwarded));
        let strangers = Vec::from_iter(processes::descendants(&[]).iter().map(|it| it.id));
        let (terminal, (mut socket, guards_end)) =
            (File::open("/dev/tty").ok(), UnixStream::pair()?);
        processes::adopt_orphans();

        // With SIGCHLD ignored, the guard's exit code would be lost.
        set_actions(&[SIGCHLD], SigHandler::SigDfl);
        // A suspended process could not renew the lock. The job inherits the first two settings.
        set_actions(&[SIGTSTP, SIGTTOU], SigHandler::SigIgn);
        let guard = spawn_guard(lock, guards_end, forwarded.clone())?;
        set_actions(&[SIGTTIN], SigHandler::SigIgn);
        forwarded.push(SIGTSTP);

        let plan = Plan {
            words: options.words,
            group: terminal.as_ref().map(|_| getpgrp().as_raw()),
            lease: lock.time_left(),
            grace: options.grace,
            leaves_background: options.leaves_background,
        };
        let line = serde_json::to_string(&plan)? + "\n";
        // The line starts the job. Signals wait until it is written and their handler is in place.
        let blocked = SigSet::from_iter(forwarded.iter().copied());
        blocked.thread_block()?;
        let written = socket.write_all(line.as_bytes());
        SOCKET.store(socket.as_raw_fd(), Ordering::SeqCst);
        set_actions(&forwarded, SigHandler::SigAction(forward));
        blocked.thread_unblock()?;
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
                let _it_may_be_exiting = kill(Pid::from_raw(id.cast_signed()), SIGCONT);
            }
            let is_in_foreground = self.is_in_foreground();
            match (was_in_foreground, is_in_foreground) {
                // A job that has read the terminal from the background is stopped. `fg` does not continue
                // it, because the shell sees that this process runs.
                (false, true) => send(Order::Signal(SIGCONT)),
                // The kernel checks the foreground only when a read begins. This brief stop restarts a read
                // that would take the shell's input.
                (true, false) => send(Order::Signal(SIGSTOP)),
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
            remaining.iter().for_each(|it| it.signal(SIGKILL));
            tokio::time::sleep(TICK).await;
        }
    }

    fn is_in_foreground(&self) -> bool {
        let is_ours = |it: &File| tcgetpgrp(it) == Ok(getpgrp());
        self.terminal.as_ref().is_some_and(is_ours)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        SOCKET.store(-1, Ordering::SeqCst);
        // Ctrl-C also ends the wait for the lock's release.
        set_actions(&[SIGINT], SigHandler::SigDfl);
    }
}

/// Ends this process by SIGINT if Ctrl-C has ended the job. A calling script continues after any exit code.
pub(super) fn maybe_repeat_interrupt(code: u8) {
    if WAS_INTERRUPTED.load(Ordering::SeqCst) && code == 128 + SIGINT as u8 {
        set_actions(&[SIGINT], SigHandler::SigDfl);
        let _the_exit_code_remains = raise(SIGINT);
    }
}

/// Starts the guard with the default actions for `forwarded`, which the job inherits.
fn spawn_guard(lock: &Lock, socket: UnixStream, forwarded: Vec<Signal>) -> io::Result<Child> {
    // This name still works if an upgrade has replaced the program during the wait.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(OsStr::from_bytes(guard::NAME.to_bytes()))
        .arg(guard::SUBCOMMAND)
        .env(TOKEN_VARIABLE, lock.token().to_string())
        .env(guard::SOCKET_VARIABLE, socket.as_raw_fd().to_string())
        .process_group(0);
    // SAFETY: the calls are async-signal-safe, and the conversion of an error does not allocate.
    unsafe {
        command.pre_exec(move || {
            set_actions(&forwarded, SigHandler::SigDfl);
            fcntl(&socket, FcntlArg::F_SETFD(FdFlag::empty()))?;
            Ok(())
        });
    }
    command.spawn()
}

/// Sets the action for some signals, all of which can be caught.
fn set_actions(signals: &[Signal], handler: SigHandler) {
    let action = SigAction::new(handler, SaFlags::SA_RESTART, SigSet::empty());
    for signal in signals {
        // SAFETY: the only handler is `forward`, which is async-signal-safe.
        let _only_an_invalid_signal_fails = unsafe { sigaction(*signal, &action) };
    }
}

/// Passes a signal to the guard. tokio's handler does not report whether the terminal has sent it.
extern "C" fn forward(number: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    let Ok(signal) = Signal::try_from(number) else {
        return;
    };
    // SAFETY: the kernel passes a valid `info`.
    let sender = unsafe { (*info).si_code };
    // The interrupted code may be about to read `errno`.
    let errno = Errno::last_raw();
    if sender == libc::SI_KERNEL && signal != SIGHUP {
        WAS_INTERRUPTED.fetch_or(signal == SIGINT, Ordering::SeqCst);
        send(Order::TerminalSignal(signal));
    } else {
        send(Order::Signal(signal));
    }
    Errno::set_raw(errno);
}

/// Sends an order without waiting. That fails only if the guard has ended, or has been paused for long.
fn send(order: Order) {
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    let _the_guard_may_have_ended =
        socket::send(SOCKET.load(Ordering::SeqCst), &order.encode(), flags);
}
