//! The audit log and the denial counters. A dedicated thread writes the file, so requests never
//! wait for the disk.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Denial;
use crate::failure::Failure;

/// Maximum number of queued lines. Denials may use only half, so that a flood of them cannot
/// displace administrative changes.
const QUEUE_LINES_MAX: usize = 8192;
/// Size above which the file is renamed to `FILE.1`, replacing any earlier file of that name.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Length at which an action is truncated, because unauthenticated callers choose the request path.
const ACTION_BYTES_MAX: usize = 1024;
/// Number of refusals that stay in memory.
const RECENT_MAX: usize = 128;

/// A refused connection, login or request.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The time of the refusal.
    pub at: Instant,
    /// The caller's address.
    pub address: SocketAddr,
    /// The caller's name; empty if it is unknown.
    pub user: String,
    /// The command, the request's path, `login` or `connect`.
    pub action: String,
    /// See [`Denial::is_permission_denied`].
    pub is_permission_denied: bool,
}

#[derive(Debug, Default)]
pub(super) struct Audit {
    /// The writer thread's queue; `None` if there is no audit file.
    lines: Option<mpsc::Sender<String>>,
    refusals: Family<[(&'static str, &'static str); 1], Counter>,
    lost: Counter,
    /// The latest refusals, newest first.
    pub(super) recent: Mutex<VecDeque<Refusal>>,
}

impl Audit {
    pub(super) fn open(path: Option<PathBuf>) -> Result<Audit, Failure> {
        let mut audit = Audit::default();
        let Some(path) = path else { return Ok(audit) };
        let shown = path.display().to_string();
        let failed =
            |error| Failure::configuration(format!("cannot write the audit log {shown}: {error}"));
        open(&path).map_err(failed)?;
        let (lines, mut queue) = mpsc::channel::<String>(QUEUE_LINES_MAX);
        let lost = audit.lost.clone();
        // The thread exits when the guard is dropped, which closes the queue.
        let write = move || {
            let mut batch = Vec::new();
            while queue.blocking_recv_many(&mut batch, QUEUE_LINES_MAX) > 0 {
                if append(&path, &batch.concat()).is_err() {
                    lost.inc_by(batch.len() as u64);
                }
                batch.clear();
            }
        };
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(write)
            .map_err(failed)?;
        audit.lines = Some(lines);
        Ok(audit)
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Connections, logins and requests denied for security reasons";
        registry.register("tinykv_security_refusals", help, self.refusals.clone());
        let help = "Audit log lines dropped because the disk was too slow or full";
        registry.register("tinykv_audit_lines_lost", help, self.lost.clone());
    }

    pub(super) fn record_refusal(
        &self,
        address: SocketAddr,
        user: Option<&str>,
        action: &str,
        denial: &Denial,
    ) {
        let reason = denial.reason();
        self.refusals.get_or_create(&[("reason", reason)]).inc();
        let line = json!({ "event": "refusal", "reason": reason, "error": denial.to_string() });
        self.write(line, (address, user, action), QUEUE_LINES_MAX / 2);
        let mut recent = self.recent.lock();
        recent.truncate(RECENT_MAX - 1);
        recent.push_front(Refusal {
            at: Instant::now(),
            address,
            user: user.unwrap_or_default().to_owned(),
            action: truncate_action(action).to_owned(),
            is_permission_denied: denial.is_permission_denied(),
        });
    }

    /// Records an administrative change. It also goes to the ordinary log, where denials cannot
    /// displace it.
    pub(super) fn record_change(
        &self,
        address: SocketAddr,
        user: Option<&str>,
        action: &str,
        error: Option<&str>,
    ) {
        if self.lines.is_some() {
            tracing::info!(
                user,
                action = truncate_action(action),
                error,
                "administrative change"
            );
        }
        self.write(
            json!({ "event": "change", "error": error }),
            (address, user, action),
            0,
        );
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the time is for people, as in the log"
    )]
    fn write(
        &self,
        mut line: Value,
        (address, user, action): (SocketAddr, Option<&str>, &str),
        reserve: usize,
    ) {
        let Some(lines) = &self.lines else { return };
        line["time"] = json!(humantime::format_rfc3339_millis(SystemTime::now()).to_string());
        (line["address"], line["user"]) = (json!(address), json!(user));
        line["action"] = json!(truncate_action(action));
        if lines.capacity() <= reserve || lines.try_send(format!("{line}\n")).is_err() {
            self.lost.inc();
        }
    }
}

fn truncate_action(action: &str) -> &str {
    &action[..action.floor_char_boundary(ACTION_BYTES_MAX)]
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)
}

/// Appends lines to the file. It is opened each time, so other programs can rotate it without
/// sending a signal.
fn append(path: &Path, lines: &str) -> io::Result<()> {
    if path
        .symlink_metadata()
        .is_ok_and(|it| it.len() > FILE_BYTES_MAX)
    {
        fs::rename(path, path.with_added_extension("1"))?;
    }
    open(path)?.write_all(lines.as_bytes())
}
