//! A connection's legacy state, `SELECT` and `CLIENT`.

use super::{Action, Arguments, Plan, Queue, Reply, Session, syntax_error};
use crate::plan::{clients, connection};

/// The part of a session that only legacy commands set. It outlasts a raise of the cluster version.
#[derive(Debug, Default)]
pub(crate) struct State {
    /// The commands queued since `MULTI`.
    pub(crate) queue: Option<Queue>,
    /// Whether the last `SELECT` named a database that does not exist.
    pub(crate) has_invalid_database: bool,
}

impl State {
    /// Refuses most commands after a failed `SELECT`, because some clients ignore its error.
    pub(crate) fn check_database(&self, name: &str) -> Result<(), Reply> {
        if !self.has_invalid_database || ["select", "reset", "quit"].contains(&name) {
            return Ok(());
        }
        Err(Reply::error(format!(
            "'{name}' was not carried out: this connection chose a database that does not exist; \
             say SELECT 0 first"
        )))
    }
}

pub(super) fn select(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    session.legacy.has_invalid_database = true;
    match arguments.number(0)? {
        0 => connection::select(arguments, session),
        _ => Err(Reply::error("DB index is out of range")),
    }
}

/// Plans `CLIENT`, whose list has only the connection itself.
pub(super) fn client(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    match (arguments.subcommand().as_str(), arguments.words.len()) {
        ("info" | "list", 1) => Ok(Action::Answer(Reply::verbatim(description(session)))),
        ("list", _) => Err(syntax_error()),
        _ => clients::client(arguments, session),
    }
}

/// Describes the connection below cluster version 6.
fn description(session: &Session) -> String {
    let (id, protocol) = (session.id, session.protocol.version());
    let name = String::from_utf8_lossy(&session.name);
    let queued = session.legacy.queue.as_ref();
    let queued = queued.map_or(-1, |queue| queue.commands.len() as i64);
    let user = session.user.as_deref().unwrap_or("default");
    format!("id={id} name={name} flags=N db=0 multi={queued} user={user} resp={protocol}\n")
}
