//! `lock`: runs a command while holding a lock, or shows the holder.

pub(crate) mod guard;
mod job;
mod orders;
mod processes;

use std::ffi::OsString;
use std::time::Duration;

use serde_json::json;
use tinykv_client::lock::{self, LockError, LockOptions};
use tinykv_client::{Bytes, RawClient};
use tinykv_console::failure::Failure;
use tinykv_console::global::{Global, seconds};
use tinykv_console::output::print_note;

use job::{Job, JobOptions};

/// The exit code if the lock was not acquired or was lost: `EX_TEMPFAIL` of sysexits.h.
const TEMPORARY_FAILURE: u8 = 75;

/// The environment variable in which a job finds its fencing token.
const TOKEN_VARIABLE: &str = "TINYKV_LOCK_TOKEN";

#[derive(Debug, clap::Args)]
#[command(after_help = "\
The lock is held until the command and all processes that it has started have ended. All of them get
this program's SIGINT, SIGQUIT and SIGTERM; the command's process group also gets SIGHUP, SIGUSR1, SIGUSR2
and SIGALRM. The job can use the terminal, but Ctrl-Z does not suspend it. If the lock is lost or this
program is paused, the job gets SIGTERM, and SIGKILL a tenth of the TTL later. If this program is killed,
so is the job.

Two jobs can still overlap if the whole machine pauses, if a process of the job belongs to another user
(sudo) or was started by a service (docker, ssh), or if this program and its child job-guard are killed
or paused together. TINYKV_LOCK_TOKEN rises with each holder, so that other systems can refuse the
earlier job.

Exit codes: the command's own; 75 if the wait ends or the lock is lost; 126 or 127 if the command
cannot be started.")]
pub(crate) struct Lock {
    /// Key, in the format of --format
    key: String,
    /// Time after which a dead holder's lock is free; at least 2s
    #[arg(long, value_name = "SECONDS", value_parser = seconds, default_value = "10s")]
    ttl: Duration,
    /// Longest wait for another holder; 0 does not wait [default: no limit]
    #[arg(long, value_name = "SECONDS", value_parser = seconds_or_zero)]
    wait: Option<Duration>,
    /// Text that --show prints [default: the host's name and the process id]
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
    /// Release the lock when the command ends, even if processes that it has started still run
    #[arg(long)]
    leave_background: bool,
    /// Print the holder; exit code 1 if the lock is free
    #[arg(long, conflicts_with_all = ["ttl", "wait", "label", "leave_background", "command"])]
    show: bool,
    /// Program to run, and its arguments
    #[arg(last = true, required_unless_present = "show")]
    command: Vec<OsString>,
}

impl Lock {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let (client, key) = (global.raw_client(), global.parse_key(&self.key)?);
        if self.show {
            return self.show(global, &client, key).await;
        }
        let lock = self.acquire(&client, key).await.map_err(failure)?;
        let result = self.supervise(&lock).await;
        if !lock.is_lost()
            && let Err(error) = lock.release().await
        {
            print_note(&format!(
                "tinykv-ctl: the lock may stay until it expires: {error}"
            ));
        }
        if let Err(Failure::Exit(code)) = result {
            job::maybe_repeat_interrupt(code);
        }
        result
    }

    async fn show(&self, global: &Global, client: &RawClient, key: Bytes) -> Result<(), Failure> {
        let holder = client.holder(key).await.map_err(failure)?;
        let holder =
            holder.ok_or_else(|| Failure::Refused(format!("the lock {} is free", self.key)))?;
        let (token, seconds) = (holder.token, holder.expires_in.as_secs_f64());
        let name = if holder.label.is_empty() {
            "a program without a label"
        } else {
            &holder.label
        };
        global.print_result(
            // Many readers of JSON round a number of this size.
            &json!({ "label": holder.label, "token": token.to_string(), "seconds": seconds }),
            &format!(
                "held by {}, token {token}, for another {seconds:.1} s",
                name.escape_debug()
            ),
        );
        Ok(())
    }

    async fn acquire(&self, client: &RawClient, key: Bytes) -> Result<lock::Lock, LockError> {
        let label = self.label.clone().unwrap_or_else(|| {
            let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
            format!("{} (process {})", host.trim(), std::process::id())
        });
        let options = LockOptions::new().ttl(self.ttl).label(label);
        let wait = self.wait.unwrap_or(Duration::MAX);
        match client
            .lock(key.clone(), options.clone().wait(Duration::ZERO))
            .await
        {
            Err(held @ LockError::Held { .. }) if !wait.is_zero() => {
                if is_held_by_caller(client, &key).await {
                    let label = "the `lock` that runs this one".to_owned();
                    return Err(LockError::Held { key, label });
                }
                print_note(&format!("waiting: {held}"));
                client.lock(key, options.wait(wait)).await
            }
            result => result,
        }
    }

    async fn supervise(&self, lock: &lock::Lock) -> Result<(), Failure> {
        let options = JobOptions {
            words: self.command.clone(),
            grace: self.ttl / 10,
            leaves_background: self.leave_background,
        };
        let ended = async { Job::start(options, lock)?.wait(lock).await }.await;
        let code = ended.map_err(|error: std::io::Error| {
            exit(
                126,
                &format!("cannot run {}: {error}", self.command[0].display()),
            )
        })?;
        match (lock.loss(), code) {
            (Some(cause), _) => Err(exit(
                TEMPORARY_FAILURE,
                &format!(
                    "the lock {} was lost, so the command was stopped: {cause}",
                    self.key
                ),
            )),
            (None, 0) => Ok(()),
            (None, code) => Err(Failure::Exit(code)),
        }
    }
}

/// Returns whether this process is part of the job that holds the lock, so that it would wait for itself.
async fn is_held_by_caller(client: &RawClient, key: &Bytes) -> bool {
    let Ok(token) = std::env::var(TOKEN_VARIABLE) else {
        return false;
    };
    matches!(client.holder(key.clone()).await, Ok(Some(it)) if it.token.to_string() == token)
}

fn seconds_or_zero(text: &str) -> Result<Duration, String> {
    if matches!(text, "0" | "0s") {
        Ok(Duration::ZERO)
    } else {
        seconds(text)
    }
}

fn failure(error: LockError) -> Failure {
    match error {
        LockError::Call(error) => error.into(),
        LockError::Held { .. } | LockError::Lost { .. } => {
            exit(TEMPORARY_FAILURE, &error.to_string())
        }
        error => Failure::Refused(error.to_string()),
    }
}

fn exit(code: u8, message: &str) -> Failure {
    print_note(&format!("tinykv-ctl: {message}"));
    Failure::Exit(code)
}
