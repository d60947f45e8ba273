//! Plans commands on strings as raw calls and steps, without units.
//!
//! This serves clusters below version 6. [`plan`] is the entry point.

mod call;
mod connection;
mod expiry;
mod keys;
mod lock_scripts;
mod multi_mode;
mod scripting;
mod steps;
mod strings;
mod transaction;
mod updates;

use bytes::Bytes;
use tinykv_types::commands::Spec;

use super::planners::{Planner, find_common};
use super::transaction::UNQUEUED_COMMANDS;
use super::{
    Action, Arguments, Call, Plan, Reply, Session, TimeUnit, ValueProperty, admit, checked_key,
    excerpt, help, parse_integer, syntax_error, wrong_arity,
};

pub(crate) use call::LegacyCall;
pub(crate) use connection::State;
pub(crate) use lock_scripts::Scripts;
pub use multi_mode::MultiMode;
pub(crate) use steps::ReplyFormat;
pub(crate) use transaction::{Queue, QueuedCommand};

/// Plans a command, or returns `None` if it needs units.
pub(super) fn plan(spec: &Spec, words: &[Bytes], session: &mut Session) -> Option<Plan> {
    let (planner, arguments) = (planner(spec.name)?, Arguments::new(spec, words));
    let arity = spec
        .accepts_count(words)
        .then_some(())
        .ok_or_else(|| wrong_arity(spec.name));
    Some(admit(spec.name, arity, session).and_then(|()| {
        if session.legacy.queue.is_some() && !UNQUEUED_COMMANDS.contains(&spec.name) {
            transaction::queue(spec, planner, &arguments, session)
        } else {
            planner(&arguments, session)
        }
    }))
}

/// Returns whether [`plan`] serves a command.
pub(super) fn supports(spec: &Spec) -> bool {
    planner(spec.name).is_some()
}

fn planner(name: &str) -> Option<Planner> {
    Some(match name {
        "get" => strings::get,
        "set" => strings::set,
        "mget" => strings::mget,
        "mset" => strings::mset,
        "incr" => strings::incr,
        "decr" => strings::decr,
        "incrby" => strings::incrby,
        "decrby" => strings::decrby,
        "append" => strings::append,
        "strlen" => strings::strlen,
        "setnx" => strings::setnx,
        "setex" => strings::setex,
        "psetex" => strings::psetex,
        "getset" => updates::getset,
        "getdel" => updates::getdel,
        "getex" => expiry::getex,
        "getrange" | "substr" => updates::getrange,
        "setrange" => updates::setrange,
        "incrbyfloat" => updates::incrbyfloat,
        "msetnx" => updates::msetnx,
        "lcs" => updates::lcs,
        "del" | "unlink" => keys::del,
        "exists" | "touch" => keys::exists,
        "expire" => expiry::expire,
        "pexpire" => expiry::pexpire,
        "expireat" => expiry::expireat,
        "pexpireat" => expiry::pexpireat,
        "ttl" => expiry::ttl,
        "pttl" => expiry::pttl,
        "expiretime" => expiry::expiretime,
        "pexpiretime" => expiry::pexpiretime,
        "persist" => expiry::persist,
        "type" => keys::kind,
        "rename" => keys::rename,
        "renamenx" => keys::renamenx,
        "copy" => keys::copy,
        "object" => keys::object,
        "multi" => transaction::multi,
        "exec" => transaction::exec,
        "watch" => transaction::watch,
        "eval" => scripting::eval,
        "evalsha" => scripting::evalsha,
        "script" => scripting::script,
        "memory" => keys::memory,
        "select" => connection::select,
        "client" => connection::client,
        _ => return find_common(name),
    })
}
