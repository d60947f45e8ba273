//! The process between `lock` and its command. It ends with the job's last process.
//!
//! `lock` itself cannot stop the job if it is killed or paused. The guard does so when its socket closes, or
//! when the lease that it last heard of ends. It blocks all signals, and has its own process group, name and
//! arguments, so that a `kill` aimed at `lock` or at the job misses it.

#![expect(
    clippy::disallowed_methods,
    reason = "the guard is a program of its own, without a runtime"
)]

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitCode, ExitStatus};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::prctl;
use nix::sys::signal::Signal::{
    self, SIGCHLD, SIGCONT, SIGINT, SIGKILL, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN,
};
use nix::sys::signal::{SigHandler, SigSet, SigmaskHow, killpg, raise};
use nix::unistd::{Pid, getpgid, getppid};
use tinykv_console::output::print_note;

use super::TEMPORARY_FAILURE;
use super::orders::{Order, Plan};
use super::processes::{self, Process};

/// The hidden subcommand that runs the guard.
pub(crate) const SUBCOMMAND: &str = "role-guard";

/// The name of the process.
pub(super) const NAME: &std::ffi::CStr = c"job-guard";

/// The environment variable with the number of the guard's socket.
pub(super) const SOCKET_VARIABLE: &str = "TINYKV_GUARD_SOCKET";

/// The interval at which processes are killed, because they may fork meanwhile.
const KILL_INTERVAL: Duration = Duration::from_millis(20);

/// The time after the command's end at which the guard names the processes that remain.
const NOTE_DELAY: Duration = Duration::from_secs(1);

/// The time that a program gets to suspend itself after Ctrl-Z, before it is continued.
const RESUME_DELAY: Duration = Duration::from_millis(300);

/// A SIGINT that arrives this soon after an interruption is the same Ctrl-C.
const SAME_INTERRUPT: Duration = Duration::from_millis(300);

enum Event {
    Order(Order),
    /// `lock` has died.
    Disconnected,
    /// A child has ended or stopped.
    Changed(Pid, ExitStatus),
    NoChildren,
}

/// A running job.
struct Guard {
    plan: Plan,
    command: Pid,
    /// The command's exit code as a shell gives it, once it has ended.
    code: Option<u8>,
    lease_end: Instant,
    /// The time from which all processes are killed. It is set when the job has to stop.
    kill_at: Option<Instant>,
    is_lost: bool,
    /// The time of the Ctrl-C that has ended the command, or was the first after its end.
    interrupted_at: Option<Instant>,
    note_at: Option<Instant>,
    /// The time at which processes that have suspended themselves are continued.
    resume_at: Option<Instant>,
}

/// Runs the guard, and returns the exit code for `lock`.
pub(crate) fn main() -> ExitCode {
    match start() {
        Ok((guard, events)) => ExitCode::from(guard.run(&events)),
        Err(error) => {
            print_note(&format!("tinykv-ctl: {error}"));
            ExitCode::from(if error.kind() == io::ErrorKind::NotFound {
                127
            } else {
                126
            })
        }
    }
}

fn start() -> io::Result<(Guard, Receiver<Event>)> {
    let socket = std::env::var(SOCKET_VARIABLE)
        .ok()
        .and_then(|it| it.parse().ok());
    let socket: RawFd = socket.ok_or_else(|| io::Error::other("only `lock` starts a guard"))?;
    let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    // SAFETY: the default action runs no code of this program.
    unsafe { nix::sys::signal::signal(SIGCHLD, SigHandler::SigDfl) }?;
    prctl::set_name(NAME)?;
    // SAFETY: `lock` has passed the socket to this process alone.
    let socket = unsafe { UnixStream::from_raw_fd(socket) };
    fcntl(&socket, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
    processes::adopt_orphans();
    let (mut socket, mut line) = (BufReader::new(socket), String::new());
    socket.read_line(&mut line)?;
    let plan: Plan = serde_json::from_str(&line)?;
    let lease_end = Instant::now() + plan.lease;
    let command = spawn(&plan, mask).map_err(|error| {
        let message = format!("cannot run {}: {error}", plan.words[0].display());
        io::Error::new(error.kind(), message)
    })?;
    let (orders, events) = mpsc::channel();
    let changes = orders.clone();
    thread::spawn(move || read_orders(socket, &orders));
    thread::spawn(move || reap_children(&changes));
    let guard = Guard {
        plan,
        command,
        code: None,
        lease_end,
        kill_at: None,
        is_lost: false,
        interrupted_at: None,
        note_at: None,
        resume_at: None,
    };
    Ok((guard, events))
}

/// Starts the command with the signal mask that the guard has inherited.
fn spawn(plan: &Plan, mask: SigSet) -> io::Result<Pid> {
    let mut command = Command::new(&plan.words[0]);
    command
        .args(&plan.words[1..])
        .env_remove(SOCKET_VARIABLE)
        .process_group(plan.group.unwrap_or(0));
    let guard = Pid::this();
    // SAFETY: the calls are async-signal-safe, and the conversion of their errors does not allocate.
    unsafe {
        command.pre_exec(move || {
            prctl::set_pdeathsig(SIGKILL)?;
            if getppid() != guard {
                raise(SIGKILL)?;
            }
            Ok(mask.thread_set_mask()?)
        });
    }
    Ok(Pid::from_raw(command.spawn()?.id().cast_signed()))
}

fn read_orders(mut socket: impl Read, events: &Sender<Event>) {
    let mut bytes = [0; Order::BYTES];
    while socket.read_exact(&mut bytes).is_ok() {
        let _the_guard_may_be_exiting = events.send(Event::Order(Order::decode(bytes)));
    }
    let _the_guard_may_be_exiting = events.send(Event::Disconnected);
}

fn reap_children(events: &Sender<Event>) {
    loop {
        let mut status = 0;
        // nix's `waitpid` loses the id and status of a child that a real-time signal has killed.
        // SAFETY: the pointer is valid. No signal interrupts the call, because all are blocked.
        let event = match unsafe { libc::waitpid(-1, &raw mut status, libc::WUNTRACED) } {
            -1 => break,
            child => Event::Changed(Pid::from_raw(child), ExitStatus::from_raw(status)),
        };
        let _the_guard_may_be_exiting = events.send(event);
    }
    let _the_guard_may_be_exiting = events.send(Event::NoChildren);
}

impl Guard {
    fn run(mut self, events: &Receiver<Event>) -> u8 {
        loop {
            let wait = self.on_time(Instant::now());
            match events.recv_timeout(wait) {
                Ok(Event::Order(order)) => self.on_order(order),
                Ok(Event::Disconnected) => self.kill_at = Some(Instant::now()),
                Ok(Event::Changed(child, status)) => self.on_change(child, status),
                Ok(Event::NoChildren) => break,
                Err(_) => {}
            }
            if self.plan.leaves_background && self.code.is_some() && self.kill_at.is_none() {
                break;
            }
        }
        let code = self.code.filter(|_| !self.is_lost);
        code.unwrap_or(TEMPORARY_FAILURE)
    }

    /// Does what is due, and returns the time until the next such action.
    fn on_time(&mut self, now: Instant) -> Duration {
        if self.kill_at.is_none() && now >= self.lease_end {
            (self.is_lost, self.kill_at) = (true, Some(now + self.plan.grace));
            self.forward(SIGTERM);
        }
        match self.kill_at {
            Some(at) if now < at => return at - now,
            Some(_) => {
                processes::descendants(&[])
                    .iter()
                    .for_each(|it| it.signal(SIGKILL));
                return KILL_INTERVAL;
            }
            None => {}
        }
        if self.note_at.take_if(|at| *at <= now).is_some() {
            note_remaining(&processes::descendants(&[]));
        }
        if self.resume_at.take_if(|at| *at <= now).is_some() {
            print_note("tinykv-ctl: a job cannot be suspended while it holds a lock");
            deliver(SIGCONT, |_| false);
        }
        let times = self.note_at.into_iter().chain(self.resume_at);
        times.fold(self.lease_end, Instant::min) - now
    }

    fn on_order(&mut self, order: Order) {
        match order {
            Order::Lease(time) => self.lease_end = Instant::now() + time,
            Order::Signal(SIGTSTP) | Order::TerminalSignal(SIGTSTP) => self.resume_soon(),
            Order::Signal(signal) => self.forward(signal),
            Order::TerminalSignal(signal) => {
                deliver(signal, |it| Some(it.group) != self.plan.group())
            }
        }
        if self.code.is_some()
            && matches!(order, Order::Signal(SIGINT) | Order::TerminalSignal(SIGINT))
        {
            self.on_interrupted();
        }
    }

    fn on_change(&mut self, child: Pid, status: ExitStatus) {
        if child != self.command || self.code.is_some() {
            return;
        }
        if let Some(signal) = status.stopped_signal() {
            let has_own_group = self.plan.group.is_some() && getpgid(Some(child)) == Ok(child);
            match Signal::try_from(signal) {
                Ok(SIGTTIN) => print_note(
                    "tinykv-ctl: the command waits for the terminal, and keeps the lock; use `fg`",
                ),
                // No shell would take the terminal back. `suspend` in an interactive one uses SIGSTOP.
                Ok(SIGTSTP) => self.resume_soon(),
                _ if has_own_group => self.resume_soon(),
                _ => {}
            }
            return;
        }
        let code = match status.signal() {
            Some(signal) => 128 + signal,
            None => status.code().expect("the command has exited"),
        };
        self.code = Some(code as u8);
        self.note_at = Some(Instant::now() + NOTE_DELAY);
        if code == 128 + SIGINT as i32 && !self.plan.leaves_background {
            self.on_interrupted();
        }
    }

    /// Lets Ctrl-C end the processes that have outlived the command. A shell makes those that it starts in the
    /// background ignore SIGINT, so they get SIGTERM. A second Ctrl-C kills all.
    fn on_interrupted(&mut self) {
        match self.interrupted_at {
            None => {
                self.interrupted_at = Some(Instant::now());
                let remaining = processes::descendants(&[]);
                let ignoring = remaining.iter().filter(|it| it.ignores(SIGINT));
                ignoring.for_each(|it| it.signal(SIGTERM));
            }
            Some(at) if at.elapsed() < SAME_INTERRUPT => {}
            Some(_) => self.kill_at = Some(Instant::now()),
        }
    }

    fn resume_soon(&mut self) {
        self.resume_at.get_or_insert(Instant::now() + RESUME_DELAY);
    }

    /// Sends a signal to the command's process group. One that asks the job to end goes to all its processes.
    fn forward(&self, signal: Signal) {
        let is_for_all = matches!(signal, SIGINT | SIGQUIT | SIGTERM);
        let group = self.plan.group().unwrap_or(self.command);
        // A signal to a group also reaches a process that is just being forked. The group's number is the
        // job's own until the command has been reaped.
        let is_sent_to_group = self.plan.group.is_none() && self.code.is_none();
        if is_sent_to_group {
            let _the_group_may_be_empty = killpg(group, signal);
        }
        deliver(signal, |it| {
            if it.group == group {
                !is_sent_to_group
            } else {
                is_for_all
            }
        });
    }
}

/// Sends a signal to some of the job's processes, but not to those of a nested `lock`, which passes it on
/// itself. All then continue, because a stopped one would not act on it.
fn deliver(signal: Signal, is_recipient: impl Fn(&Process) -> bool) {
    let all = processes::descendants(&[]);
    let mut nested = BTreeSet::new();
    for process in &all {
        if process.name.as_bytes() == NAME.to_bytes() || nested.contains(&process.parent) {
            nested.insert(process.id);
        } else if is_recipient(process) {
            process.signal(signal);
        }
    }
    all.iter().for_each(|it| it.signal(SIGCONT));
}

fn note_remaining(remaining: &[Process]) {
    if let Some(Process { id, name, .. }) = remaining.first() {
        let others = match remaining.len() - 1 {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        print_note(&format!(
            "tinykv-ctl: the command has ended, and the lock is kept for process {id} ({}){others}; \
             see --leave-background",
            name.escape_debug()
        ));
    }
}
