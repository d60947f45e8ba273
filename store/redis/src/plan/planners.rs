//! Selects the planner of each command that the connection's store plans itself. The commands are
//! specified in [`tinykv_types::commands`].

use super::{
    Arguments, Plan, Session, acl, channels, clients, commands, config, connection, discovery,
    keys, scripting, server, transaction,
};

/// Validates a command's arguments, and returns the action to take.
pub(super) type Planner = fn(&Arguments<'_>, &mut Session) -> Plan;

/// Returns the planner of a command, or `None` if the command goes to a leader as it is.
pub(super) fn find(name: &str) -> Option<Planner> {
    Some(match name {
        "multi" => transaction::multi,
        "exec" => transaction::exec,
        "watch" => transaction::watch,
        "evalsha" | "eval" | "evalsha_ro" | "eval_ro" => scripting::eval,
        "script" => scripting::script,
        "fcall" | "fcall_ro" => scripting::fcall,
        "function" => scripting::function,
        "publish" | "spublish" => channels::publish,
        "subscribe" | "psubscribe" | "ssubscribe" => channels::subscribe,
        "unsubscribe" | "punsubscribe" | "sunsubscribe" => channels::unsubscribe,
        "pubsub" => channels::pubsub,
        "slowlog" => clients::slowlog,
        "monitor" => clients::monitor,
        "sentinel" => discovery::sentinel,
        "role" => server::role,
        "wait" => server::wait,
        "scan" => keys::scan,
        "keys" => keys::keys,
        "randomkey" => keys::random_key,
        "ping" => connection::ping,
        "echo" => connection::echo,
        "hello" => connection::hello,
        "select" => connection::select,
        "auth" => connection::auth,
        "acl" => acl::acl,
        "client" => clients::client,
        "reset" => connection::reset,
        "quit" => connection::quit,
        "discard" => transaction::discard,
        "unwatch" => transaction::unwatch,
        "cluster" => discovery::cluster,
        "asking" | "readonly" | "readwrite" => discovery::routing_hint,
        "dbsize" => server::dbsize,
        "flushdb" | "flushall" => keys::flush,
        "time" => server::time,
        "info" => server::info,
        "command" => commands::command,
        "config" => config::config,
        _ => return None,
    })
}
