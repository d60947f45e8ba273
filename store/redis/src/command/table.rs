//! The commands that the connection's store plans itself.

use bytes::Bytes;

use super::{Arguments, Plan, Reply, Session, wrong_arity};
use super::{channels, commands, config, connection, keys, scripting, server, transaction};

/// The name under which the metrics count unknown commands.
pub(crate) const UNKNOWN: &str = "unknown";

/// The specification of a command.
pub(super) struct Spec {
    /// The lowercase name.
    pub(super) name: &'static str,
    /// The number of words, including the name. A negative arity `-n` means at least `n` words.
    pub(super) arity: i64,
    /// The command flags, as Redis defines them.
    pub(super) flags: &'static [&'static str],
    /// The key positions: first, last (negative counts from the end) and step. All 0 if there are
    /// no keys.
    pub(super) keys: (i64, i64, i64),
    /// The group under which `redis-cli` lists the command.
    pub(super) group: &'static str,
    /// A one-line description for users.
    pub(super) summary: &'static str,
    /// Validates the arguments and returns the action to take.
    pub(super) plan: fn(&Arguments<'_>, &mut Session) -> Plan,
}

impl Spec {
    /// Refuses a wrong number of words.
    pub(super) fn check_arity(&self, words: &[Bytes]) -> Result<(), Reply> {
        takes(self.arity, words)
            .then_some(())
            .ok_or_else(|| wrong_arity(self.name))
    }

    /// Plans a command whose arity has been checked.
    pub(super) fn run(&self, words: &[Bytes], session: &mut Session) -> Plan {
        (self.plan)(
            &Arguments {
                name: self.name,
                words: &words[1..],
            },
            session,
        )
    }

    /// Returns whether the command has this name, ignoring case.
    pub(super) fn is(&self, name: &[u8]) -> bool {
        self.name.as_bytes().eq_ignore_ascii_case(name)
    }
}

/// Returns whether the number of words matches an [arity](Spec::arity).
pub(super) fn takes(arity: i64, words: &[Bytes]) -> bool {
    let words = i64::try_from(words.len()).unwrap_or(i64::MAX);
    match arity {
        exactly @ 0.. => words == exactly,
        at_least => words >= -at_least,
    }
}

pub(super) fn all() -> impl Iterator<Item = &'static Spec> {
    WITH_UNITS.iter().chain(ALWAYS)
}

/// Looks up a command by name, ignoring case.
pub(super) fn find(name: &[u8]) -> Option<&'static Spec> {
    all().find(|spec| spec.is(name))
}

pub(super) const SLOW_READ: &[&str] = &["readonly"];
pub(super) const SCRIPT: &[&str] = &["noscript", "movablekeys"];
pub(super) const REMOVE: &[&str] = &["write"];
pub(super) const CONNECTION: &[&str] = &["fast", "loading", "stale"];
const CHANNEL: &[&str] = &["pubsub", "loading", "stale"];

pub(super) const NO_KEY: (i64, i64, i64) = (0, 0, 0);
pub(super) const ALL_KEYS: (i64, i64, i64) = (1, -1, 1);

macro_rules! table {
    ($($group:ident {$(
        $name:literal $arity:literal $flags:ident $keys:ident $plan:path, $summary:literal;
    )*})*) => {
        &[$($(Spec {
            name: $name,
            arity: $arity,
            flags: $flags,
            keys: $keys,
            group: stringify!($group),
            summary: $summary,
            plan: $plan,
        },)*)*]
    };
}

pub(super) use table;

/// The commands that need cluster version 6 in this form.
const WITH_UNITS: &[Spec] = table! {
    transactions {
        "multi" 1 CONNECTION NO_KEY transaction::multi, "Starts a transaction";
        "exec" 1 CONNECTION NO_KEY transaction::exec, "Executes the queued commands atomically";
        "watch" -2 CONNECTION ALL_KEYS transaction::watch, "Aborts the next transaction if any of these keys changes";
    }
    scripting {
        "evalsha" -3 SCRIPT NO_KEY scripting::eval, "Runs a Lua script by its SHA-1 digest";
        "eval" -3 SCRIPT NO_KEY scripting::eval, "Runs a Lua script";
        "evalsha_ro" -3 SCRIPT NO_KEY scripting::eval, "Runs a read-only Lua script by its SHA-1 digest";
        "eval_ro" -3 SCRIPT NO_KEY scripting::eval, "Runs a read-only Lua script";
        "script" -2 SCRIPT NO_KEY scripting::script, "Loads, checks for or flushes scripts";
    }
    pubsub {
        "publish" 3 CHANNEL NO_KEY channels::publish, "Sends a message to a channel's subscribers on all stores";
        "spublish" 3 CHANNEL NO_KEY channels::publish, "Sends a message to a shard channel's subscribers on all stores";
        "subscribe" -2 CHANNEL NO_KEY channels::subscribe, "Subscribes to channels";
        "psubscribe" -2 CHANNEL NO_KEY channels::subscribe, "Subscribes to the channels that match patterns";
        "ssubscribe" -2 CHANNEL NO_KEY channels::subscribe, "Subscribes to shard channels";
        "unsubscribe" -1 CHANNEL NO_KEY channels::unsubscribe, "Ends subscriptions to channels";
        "punsubscribe" -1 CHANNEL NO_KEY channels::unsubscribe, "Ends subscriptions to patterns";
        "sunsubscribe" -1 CHANNEL NO_KEY channels::unsubscribe, "Ends subscriptions to shard channels";
        "pubsub" -2 CHANNEL NO_KEY channels::pubsub, "Lists or counts the subscriptions of all stores";
    }
    server {
        "role" 1 CONNECTION NO_KEY server::role, "Returns the role master, since every store accepts writes";
        "wait" 3 CONNECTION NO_KEY server::wait, "Returns the number of followers in a majority, without waiting";
    }
};

/// The commands of every cluster version.
pub(super) const ALWAYS: &[Spec] = table! {
    generic {
        "scan" -2 SLOW_READ NO_KEY keys::scan, "Returns a page of keys and the next cursor [MATCH pattern] [COUNT n] [TYPE t]";
        "keys" 2 SLOW_READ NO_KEY keys::keys, "Returns all keys that match a pattern";
        "randomkey" 1 SLOW_READ NO_KEY keys::random_key, "Returns a random key";
    }
    connection {
        "ping" -1 CONNECTION NO_KEY connection::ping, "Returns PONG, or the given message";
        "echo" 2 CONNECTION NO_KEY connection::echo, "Returns the given message";
        "hello" -1 CONNECTION NO_KEY connection::hello, "Selects the protocol version and returns server information";
        "select" 2 CONNECTION NO_KEY connection::select, "Selects one of the databases 0 to 15";
        "auth" -2 CONNECTION NO_KEY connection::auth, "Authenticates with a user name and password, or with a token";
        "acl" -2 CONNECTION NO_KEY connection::acl, "Returns the connection's user (WHOAMI only)";
        "client" -2 CONNECTION NO_KEY connection::client, "Sets the connection's name, or lists this store's connections";
        "reset" 1 CONNECTION NO_KEY connection::reset, "Resets the connection to its initial state";
        "quit" -1 CONNECTION NO_KEY connection::quit, "Closes the connection";
    }
    transactions {
        "discard" 1 CONNECTION NO_KEY transaction::discard, "Discards the queued commands and ends the transaction";
        "unwatch" 1 CONNECTION NO_KEY transaction::unwatch, "Stops watching all keys";
    }
    server {
        "dbsize" 1 SLOW_READ NO_KEY server::dbsize, "Returns the exact number of keys, counted region by region";
        "flushdb" -1 REMOVE NO_KEY keys::flush, "Deletes the keys of the database, region by region, if --resp-flush allows it";
        "flushall" -1 REMOVE NO_KEY keys::flush, "Deletes all keys, region by region, if --resp-flush allows it";
        "time" 1 CONNECTION NO_KEY server::time, "Returns this store's current time";
        "info" -1 CONNECTION NO_KEY server::info, "Returns information and statistics about this store";
        "command" -1 CONNECTION NO_KEY commands::command, "Returns information about the supported commands";
        "config" -2 CONNECTION NO_KEY config::config, "Returns the supported Redis settings, and sets notify-keyspace-events";
    }
};
