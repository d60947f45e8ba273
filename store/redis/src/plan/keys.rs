//! The commands on all keys of a database.

use super::{Action, Arguments, Call, Page, Plan, Reply, Session, parse_integer, syntax_error};
use crate::cluster::keyspace::Keyspace;

/// Default number of keys that one `SCAN` examines.
const SCAN_COUNT: u64 = 10;

/// Maximum number of keys that one `SCAN` examines. A larger `COUNT` is clamped to it.
const SCAN_COUNT_MAX: u64 = 10_240;

pub(super) fn keys(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let pattern = arguments.words[0].clone();
    Ok(Action::Call(Call::Keys(session.keyspace(), pattern)))
}

pub(super) fn random_key(_: &Arguments<'_>, session: &mut Session) -> Plan {
    Ok(Action::Call(Call::RandomKey(session.keyspace())))
}

pub(super) fn flush(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    match arguments.words {
        [] => {}
        [how] if how.eq_ignore_ascii_case(b"async") || how.eq_ignore_ascii_case(b"sync") => {}
        _ => return Err(syntax_error()),
    }
    Ok(Action::Call(Call::Flush(match arguments.name {
        "flushall" => Keyspace::All,
        _ => session.keyspace(),
    })))
}

pub(super) fn scan(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let cursor = std::str::from_utf8(&arguments.words[0])
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| Reply::error("invalid cursor"))?;
    let (mut pattern, mut count, mut kind) = (None, SCAN_COUNT, None);
    let mut words = arguments.words[1..].iter();
    while let Some(option) = words.next() {
        let value = words.next().ok_or_else(syntax_error)?;
        match &option.to_ascii_lowercase()[..] {
            b"match" => pattern = Some(value.clone()),
            b"count" => match parse_integer(value)? {
                wanted @ 1.. => count = wanted.unsigned_abs().min(SCAN_COUNT_MAX),
                _ => return Err(syntax_error()),
            },
            b"type" => kind = Some(value.to_ascii_lowercase().into()),
            _ => return Err(syntax_error()),
        }
    }
    Ok(Action::Call(Call::Scan(Page {
        cursor,
        pattern,
        count,
        kind,
        keyspace: session.keyspace(),
    })))
}
