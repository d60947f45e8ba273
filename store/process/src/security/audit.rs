//! The audit log and the denial counters (P4). A dedicated thread writes the file, so requests
//! never wait for the disk.

mod file;
mod queue;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::SystemTime;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{Denial, Session};
use crate::failure::Failure;
use file::AuditFile;

/// Length at which an action is truncated, because unauthenticated callers choose the request path.
const ACTION_BYTES_MAX: usize = 1024;
/// Number of refusals that stay in memory.
const RECENT_MAX: usize = 128;

/// A refused connection, login or request.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The time of the refusal.
    pub at: Instant,
    /// The caller's address; `None` if another store forwarded the request.
    pub address: Option<SocketAddr>,
    /// The caller's name; empty if it is unknown.
    pub user: String,
    /// The command, the request's path, `login` or `connect`.
    pub action: String,
    /// See [`Denial::is_permission_denied`].
    pub is_permission_denied: bool,
}

/// The line for a change that is in progress. It is written on drop, so a caller cannot avoid it by
/// disconnecting.
#[derive(Debug)]
#[must_use = "dropping it records an unknown outcome"]
pub struct AuditEntry {
    pub(super) session: Session,
    pub(super) kind: ChangeKind,
    pub(super) action: String,
    pub(super) error: Option<String>,
}

/// The kind of a change, which decides how its line is protected from a flood of other lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// A change that concerns other users. It may use the whole queue, and also goes to the
    /// ordinary log.
    Administrative,
    /// A range delete or an export. A user can repeat it at will, so it shares the refusals' half of the queue.
    Repeatable,
}

#[derive(Debug, Default)]
pub(super) struct Audit {
    file: Option<AuditFile>,
    refusals: Family<[(&'static str, &'static str); 1], Counter>,
    lost: Counter,
    /// The latest refusals, newest first.
    pub(super) recent: Mutex<VecDeque<Refusal>>,
}

impl AuditEntry {
    /// Writes a further line now, for a change in many steps that a crash could leave half done.
    pub fn record_start(&self) {
        self.write("start", None);
    }

    /// Writes the line, with the error if the change failed.
    pub fn end(mut self, error: Option<&str>) {
        self.error = error.map(str::to_owned);
    }

    fn write(&self, event: &str, error: Option<&str>) {
        let Some(file) = &self.session.guard.audit.file else {
            return;
        };
        let (user, action) = (self.session.name(), truncate_action(&self.action));
        if self.kind == ChangeKind::Administrative {
            tracing::info!(user, action, error, "administrative {event}");
        }
        let line = new_line(event, Some(self.session.address), user, action, error);
        file.enqueue(|queue| queue.push_change(self.kind, &line));
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        self.write("change", self.error.as_deref());
    }
}

impl Audit {
    pub(super) fn open(path: Option<PathBuf>) -> Result<Audit, Failure> {
        let lost = Counter::default();
        let file = path.map(|path| AuditFile::open(path, lost.clone()));
        Ok(Audit {
            file: file.transpose()?,
            lost,
            ..Audit::default()
        })
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Connections, logins and requests denied for security reasons";
        registry.register("tinykv_security_refusals", help, self.refusals.clone());
        let help = "Audit log lines dropped because the disk was too slow or full";
        registry.register("tinykv_audit_lines_lost", help, self.lost.clone());
    }

    pub(super) fn record_refusal(
        &self,
        address: Option<SocketAddr>,
        user: Option<&str>,
        action: &str,
        denial: &Denial,
    ) {
        let (reason, action, now) = (denial.reason(), truncate_action(action), Instant::now());
        self.refusals.get_or_create(&[("reason", reason)]).inc();
        let name = user.unwrap_or_default().to_owned();
        if let Some(file) = &self.file {
            let mut line = new_line("refusal", address, user, action, Some(&denial.to_string()));
            line["reason"] = json!(reason);
            file.enqueue(|queue| queue.push_refusal((name.clone(), reason), line, now));
        }
        let mut recent = self.recent.lock();
        recent.truncate(RECENT_MAX - 1);
        recent.push_front(Refusal {
            at: now,
            address,
            user: name,
            action: action.to_owned(),
            is_permission_denied: denial.is_permission_denied(),
        });
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the time is for people, as in the log"
)]
fn new_line(
    event: &str,
    address: Option<SocketAddr>,
    user: Option<&str>,
    action: &str,
    error: Option<&str>,
) -> Value {
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    json!({
        "time": time, "event": event, "user": user, "address": address, "action": action, "error": error,
    })
}

fn truncate_action(action: &str) -> &str {
    &action[..action.floor_char_boundary(ACTION_BYTES_MAX)]
}
