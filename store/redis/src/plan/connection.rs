//! Connection management commands.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_keys::Database;
use tinykv_types::number;

use super::server::{REDIS_VERSION, SERVER, mode_name};
use super::{Action, Arguments, Plan, Protocol, Reply, Session, excerpt, syntax_error};

/// Maximum length of a connection's name in bytes.
const NAME_BYTES_MAX: usize = 1_024;

const NO_PASSWORD: &str = "AUTH <password> called without any password configured for the \
                           default user. Are you sure your configuration is correct?";

pub(super) fn ping(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    match arguments.words {
        [] | [_] if session.is_in_subscriber_mode() => {
            let word = arguments.words.first().cloned().unwrap_or_default();
            plan_reply(Reply::Array(vec![Reply::text("pong"), Reply::Bulk(word)]))
        }
        [] => plan_reply(Reply::simple("PONG")),
        [word] => plan_reply(Reply::Bulk(word.clone())),
        _ => Err(arguments.wrong_arity()),
    }
}

pub(super) fn echo(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    plan_reply(Reply::Bulk(arguments.words[0].clone()))
}

pub(super) fn select(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let database = Database::new(arguments.number(0)?);
    session.database = database.ok_or_else(|| Reply::error("DB index is out of range"))?;
    plan_reply(Reply::OK)
}

pub(super) fn auth(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    match arguments.words {
        [_] if session.user.is_none() => Err(Reply::error(NO_PASSWORD)),
        [user] | [user, _] => authenticate(user, session).map(|()| Action::Answer(Reply::OK)),
        _ => Err(syntax_error()),
    }
}

/// Completes a login whose secret the connection has already verified. If authentication is
/// disabled, accepts any password for the default user, like a Redis without passwords.
fn authenticate(user: &Bytes, session: &Session) -> Result<(), Reply> {
    match &user[..] {
        _ if session.user.is_some() => Ok(()),
        b"default" => Ok(()),
        _ => Err(Reply::coded_error(
            "WRONGPASS invalid username-password pair or user is disabled.",
        )),
    }
}

pub(super) fn quit(_: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Quit(Reply::OK))
}

pub(super) fn reset(_: &Arguments<'_>, session: &mut Session) -> Plan {
    session.stop_tracking();
    *session = Session {
        id: session.id,
        is_on_discovery_port: session.is_on_discovery_port,
        shared: Arc::clone(&session.shared),
        ..Session::default()
    };
    Ok(Action::SwitchProtocol(
        session.protocol,
        Reply::simple("RESET"),
    ))
}

pub(super) fn hello(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let mut protocol = session.protocol;
    if let Some(version) = arguments.words.first() {
        protocol = match number::parse(version) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => {
                return Err(Reply::coded_error("NOPROTO unsupported protocol version"));
            }
            None => {
                return Err(Reply::error(
                    "Protocol version is not an integer or out of range",
                ));
            }
        };
    }
    let mut name = session.name.clone();
    let mut words = arguments.words.get(1..).unwrap_or_default().iter();
    while let Some(option) = words.next() {
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        match words.as_slice() {
            [user, _, ..] if is(b"auth") => {
                authenticate(user, session)?;
                words.nth(1);
            }
            [wanted, ..] if is(b"setname") => {
                name = checked_name(wanted)?;
                words.next();
            }
            _ => {
                let option = excerpt(option);
                return Err(Reply::error(format!(
                    "Syntax error in HELLO option '{option}'"
                )));
            }
        }
    }
    session.name = name;
    session.protocol = protocol;
    let role = if session.is_closed {
        "replica"
    } else {
        "master"
    };
    let about = Reply::record(vec![
        ("server", Reply::text(SERVER)),
        ("version", Reply::text(REDIS_VERSION)),
        ("proto", Reply::Integer(protocol.version())),
        ("id", Reply::count(session.id)),
        ("mode", Reply::text(mode_name(session))),
        ("role", Reply::text(role)),
        ("modules", Reply::Array(Vec::new())),
    ]);
    Ok(Action::SwitchProtocol(protocol, about))
}

/// Validates a connection name, which must be short and free of spaces and special characters.
pub(super) fn checked_name(name: &Bytes) -> Result<Bytes, Reply> {
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(Reply::error(
            "Client names cannot contain spaces, newlines or special characters.",
        ));
    }
    check_name_length(name)?;
    Ok(name.clone())
}

/// Refuses a name of a connection or of its library that is too long.
pub(super) fn check_name_length(name: &[u8]) -> Result<(), Reply> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Reply::error(format!(
            "the name has {} bytes, {NAME_BYTES_MAX} are allowed",
            name.len()
        )));
    }
    Ok(())
}

pub(super) fn plan_reply(reply: Reply) -> Plan {
    Ok(Action::Answer(reply))
}
