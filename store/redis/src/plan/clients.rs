//! `CLIENT`, `SLOWLOG` and `MONITOR`.

use std::time::Duration;

use bytes::Bytes;

use super::connection::{check_name_length, checked_name, plan_reply};
use super::{
    Action, Arguments, Call, Plan, Reply, Session, help, is_among, syntax_error, tracking,
};
use crate::clients::{Filter, Query, Verb};

/// The number of entries that `SLOWLOG GET` returns by default.
const SLOW_LOG_ENTRIES: i64 = 10;

impl From<Query> for Action {
    fn from(query: Query) -> Action {
        Action::Call(Call::Clients(query))
    }
}

pub(super) fn client(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    match (arguments.subcommand().as_str(), &arguments.words[1..]) {
        ("id", []) => plan_reply(Reply::count(session.id)),
        ("getname", []) if session.name.is_empty() => plan_reply(Reply::Null),
        ("getname", []) => plan_reply(Reply::Bulk(session.name.clone())),
        ("setname", [name]) => {
            session.name = checked_name(name)?;
            plan_reply(Reply::OK)
        }
        ("setinfo", [field, value]) => {
            check_name_length(field)?;
            check_name_length(value)?;
            let at = ["lib-name", "lib-ver"]
                .iter()
                .position(|it| is_among(field, &[it]));
            // Other fields and values are accepted, but not shown.
            if let (Some(at), Ok(value)) = (at, checked_name(value)) {
                session.library[at] = value;
            }
            plan_reply(Reply::OK)
        }
        ("max-staleness", [_]) if session.is_queueing() => Err(Reply::error(
            "CLIENT MAX-STALENESS is not allowed inside a transaction",
        )),
        ("max-staleness", [_]) => {
            let ms = u64::try_from(arguments.number(1)?);
            let ms = ms.map_err(|_| Reply::error("the staleness must not be negative"))?;
            session.staleness_max = Duration::from_millis(ms);
            plan_reply(Reply::OK)
        }
        // Nothing is evicted, and clients are never paused.
        ("no-evict" | "no-touch", [_]) | ("unpause", []) => plan_reply(Reply::OK),
        ("info", []) => {
            let own = session.shared.clients.get(session.id);
            plan_reply(Reply::verbatim(own.map(|it| it.line()).unwrap_or_default()))
        }
        ("list", options) => select(Verb::List, options, session),
        ("kill", [address]) => select(
            Verb::KillAddress,
            &["addr".into(), address.clone()],
            session,
        ),
        ("kill", options @ [_, ..]) => select(Verb::Kill, options, session),
        ("getredir", []) => plan_reply(tracking::redirect(session)),
        ("trackinginfo", []) => plan_reply(tracking::info(session)),
        ("tracking", [how, options @ ..]) => tracking::switch(how, options, session),
        ("caching", [choice]) => tracking::caching(choice, session),
        ("reply", [how]) => match &how.to_ascii_lowercase()[..] {
            b"on" => plan_reply(Reply::OK),
            b"off" | b"skip" => Err(Reply::error("replies cannot be turned off")),
            _ => Err(syntax_error()),
        },
        ("pause" | "unblock", [_, ..]) => Err(Reply::error(
            "pausing and unblocking other connections is not supported",
        )),
        ("help", []) => plan_reply(help(&[
            "CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "GETNAME",
            "    Return the name of the connection.",
            "ID",
            "    Return the ID of the connection.",
            "INFO",
            "    Describe this connection.",
            "KILL <filter> [<filter> ...]",
            "    Close the matching connections of all stores.",
            "LIST [<filter> ...]",
            "    Describe them. Filters: ID, TYPE, USER, ADDR, LADDR, MAXAGE and SKIPME.",
            "MAX-STALENESS <milliseconds>",
            "    Let reads miss the writes of this time, so that followers need not ask. 0 turns it off.",
            "SETNAME <name>",
            "    Set the name of the connection.",
            "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP]",
            "    Report changes of the keys that the client caches. See also CACHING and TRACKINGINFO.",
        ])),
        (
            "id" | "getname" | "setname" | "setinfo" | "no-evict" | "no-touch" | "info" | "unpause"
            | "getredir" | "trackinginfo" | "tracking" | "caching" | "reply" | "kill" | "pause"
            | "unblock" | "max-staleness" | "help",
            _,
        ) => Err(arguments.wrong_subcommand_arity()),

        _ => Err(arguments.unknown_subcommand()),
    }
}

/// Plans a query of the connections that match `options`. Only an administrator sees those of other users.
fn select(verb: Verb, options: &[Bytes], session: &Session) -> Plan {
    let mut arguments = options.to_vec();
    if Filter::parse(options)?
        .skips_caller
        .unwrap_or(verb == Verb::Kill)
    {
        arguments.extend(["not-id".into(), session.id.to_string().into()]);
    }
    if !session.is_administrator {
        arguments.extend(["user".into(), session.user_name().to_owned().into()]);
    }
    Filter::parse(&arguments)?;
    Ok(Query { verb, arguments }.into())
}

pub(super) fn slowlog(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let (verb, count) = match (arguments.subcommand().as_str(), arguments.words.len()) {
        ("get", 1) => (Verb::SlowLogGet, SLOW_LOG_ENTRIES),
        ("get", 2) => match arguments.number(1) {
            Ok(count @ -1..) => (Verb::SlowLogGet, count),
            _ => return Err(Reply::error("count should be greater than or equal to -1")),
        },
        ("len", 1) => (Verb::SlowLogLength, 0),
        ("reset", 1) => (Verb::SlowLogReset, 0),
        ("help", 1) => {
            return plan_reply(help(&[
                "SLOWLOG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
                "GET [<count>]",
                "    Return the latest slow commands of all stores: 10 by default, or all for -1.",
                "LEN",
                "    Return their number.",
                "RESET",
                "    Forget them.",
            ]));
        }
        ("get" | "len" | "reset" | "help", _) => return Err(arguments.wrong_subcommand_arity()),
        _ => return Err(arguments.unknown_subcommand()),
    };
    Ok(Query::with_number(verb, count).into())
}

pub(super) fn monitor(_: &Arguments<'_>, session: &mut Session) -> Plan {
    if session.is_queueing() {
        return Err(Reply::error("MONITOR is not allowed inside a transaction"));
    }
    session.is_monitor = session.is_administrator;
    Ok(Query::with_number(Verb::StartMonitor, session.id).into())
}
