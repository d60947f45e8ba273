//! Describes the calls that the audit log records: those that change or show something of other
//! users (P4). No description contains an argument that may be a value.

use tinykv_process::security::{AuditEntry, ChangeKind, Session};
use tinykv_types::functions::{self, Usage, usage};
use tinykv_types::reply::Reply;

use crate::clients::{Query, Verb};
use crate::cluster::keyspace::Keyspace;
use crate::cluster::scripts::ScriptCall;
use crate::notifications::{ConfigCall, SETTING};
use crate::plan::{Call, SLOW_LOG_CAPACITY, SLOW_LOG_THRESHOLD};

/// The audit line of a running call, if it has one.
pub(crate) struct AuditedCall(Option<Box<AuditEntry>>);

impl AuditedCall {
    pub(crate) fn begin(call: &Call, caller: &Session) -> AuditedCall {
        let begin = |action| Box::new(caller.begin_change(ChangeKind::Administrative, action));
        let entry = describe(call).map(begin);
        // The leaders record each region's part only under this store's name.
        if let (Some(entry), Call::Flush(_)) = (&entry, call) {
            entry.record_start();
        }
        AuditedCall(entry)
    }

    pub(crate) fn end(self, call: &Call, reply: &Reply) {
        let Some(entry) = self.0 else { return };
        let error = reply.error_text();
        let error = error.as_deref().map(|text| match call {
            // The interpreter's messages quote the code.
            Call::Function(words) if usage(words) == Usage::Load => "the command failed",
            _ => text,
        });
        entry.end(error);
    }
}

fn describe(call: &Call) -> Option<String> {
    match call {
        Call::Flush(Keyspace::All) => Some("FLUSHALL".to_owned()),
        Call::Flush(Keyspace::Database(number)) => Some(format!("FLUSHDB in database {number}")),
        Call::Config(ConfigCall::Set(flags)) => Some(format!("CONFIG SET {SETTING} \"{flags}\"")),
        Call::Script(ScriptCall::Flush) => Some("SCRIPT FLUSH".to_owned()),
        Call::Function(words) => functions::describe_change(words),
        Call::Clients(query) => describe_query(query),
        // These only read, or need grants only on the keys that they name.
        Call::Get(_)
        | Call::GetMany(_)
        | Call::Length(_)
        | Call::Kind(_)
        | Call::Exists(_)
        | Call::Set { .. }
        | Call::TimeLeft { .. }
        | Call::Scan(_)
        | Call::Count(_)
        | Call::InfoKeyspace(_)
        | Call::Keys(..)
        | Call::RandomKey(_)
        | Call::GetRange { .. }
        | Call::Encoding(_)
        | Call::Discover(_)
        | Call::Script(ScriptCall::Load(..) | ScriptCall::Exists(_))
        | Call::Config(ConfigCall::Get(_))
        | Call::Channels(_)
        | Call::Track
        | Call::Job(_) => None,
    }
}

fn describe_query(query: &Query) -> Option<String> {
    let arguments = || query.arguments.join(&b' ').escape_ascii().to_string();
    Some(match query.verb {
        Verb::List | Verb::SlowLogLength | Verb::ReadMonitor => return None,
        Verb::Kill | Verb::KillAddress => format!("CLIENT KILL {}", arguments()),
        Verb::SlowLogGet => "SLOWLOG GET".to_owned(),
        Verb::SlowLogReset => "SLOWLOG RESET".to_owned(),
        Verb::SetSlowLogThreshold => format!("CONFIG SET {SLOW_LOG_THRESHOLD} {}", arguments()),
        Verb::SetSlowLogCapacity => format!("CONFIG SET {SLOW_LOG_CAPACITY} {}", arguments()),
        Verb::StartMonitor => "MONITOR".to_owned(),
    })
}
