//! The command of `lock`, in a process group of its own.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use futures::future::select_all;
use libc::{SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, STDIN_FILENO, c_int};
use tinykv_client::lock::Token;
use tinykv_console::signals::ignores_hang_up;
use tokio::process::{self, Command};
use tokio::signal::unix::{Signal, SignalKind, signal};

const FORWARDED: [c_int; 6] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];

/// A running command. It is killed if this process dies.
pub(super) struct Child {
    process: process::Child,
    signals: Vec<(c_int, Signal)>,
    _terminal: Option<LentTerminal>,
}

/// Returns the terminal to this process group when it is dropped.
struct LentTerminal;

impl Child {
    pub(super) fn spawn(words: &[OsString], token: Token) -> io::Result<Child> {
        let numbers = FORWARDED
            .into_iter()
            .filter(|it| *it != SIGHUP || !ignores_hang_up());
        let signals = numbers
            .map(|it| Ok((it, signal(SignalKind::from_raw(it))?)))
            .collect::<io::Result<_>>()?;
        let mut command = Command::new(&words[0]);
        command
            .args(&words[1..])
            .env("TINYKV_LOCK_TOKEN", token.to_string())
            .process_group(0);
        // SAFETY: the calls take no pointers, and those after the fork are async-signal-safe.
        let is_foreground = unsafe {
            // A suspended process could neither renew the lock nor stop the command.
            libc::signal(libc::SIGTSTP, libc::SIG_IGN);
            libc::signal(libc::SIGTTOU, libc::SIG_IGN);
            let parent = libc::getpid();
            let is_foreground =
                io::stdout().is_terminal() && libc::tcgetpgrp(STDIN_FILENO) == libc::getpgrp();
            command.pre_exec(move || {
                if is_foreground {
                    libc::tcsetpgrp(STDIN_FILENO, libc::getpid());
                }
                libc::prctl(libc::PR_SET_PDEATHSIG, SIGKILL);
                if libc::getppid() != parent {
                    libc::raise(SIGKILL);
                }
                Ok(())
            });
            is_foreground
        };
        let _terminal = is_foreground.then(|| LentTerminal);
        Ok(Child {
            process: command.spawn()?,
            signals,
            _terminal,
        })
    }

    /// Forwards signals until the command ends. Returns its exit code as a shell does.
    pub(super) async fn wait(&mut self) -> io::Result<u8> {
        loop {
            let signals = select_all(self.signals.iter_mut().map(|(_, it)| Box::pin(it.recv())));
            let index = tokio::select! {
                status = self.process.wait() => {
                    return status.map(|it| it.code().or(it.signal().map(|it| 128 + it)).unwrap_or(1) as u8);
                }
                (_, index, _) = signals => index,
            };
            self.signal_group(self.signals[index].0);
        }
    }

    /// Terminates the process group, and kills whatever remains after `grace`.
    pub(super) async fn stop(mut self, grace: Duration) {
        self.signal_group(SIGTERM);
        tokio::time::sleep(grace).await;
        self.signal_group(SIGKILL);
        let _it_may_have_ended = self.process.kill().await;
    }

    fn signal_group(&self, number: c_int) {
        if let Some(id) = self.process.id() {
            // SAFETY: the call takes no pointers. The child was not reaped, so the id is still its own.
            unsafe { libc::killpg(id as libc::pid_t, number) };
        }
    }
}

impl Drop for LentTerminal {
    fn drop(&mut self) {
        // SAFETY: the calls take no pointers.
        unsafe { libc::tcsetpgrp(STDIN_FILENO, libc::getpgrp()) };
    }
}
