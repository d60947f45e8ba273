//! The commands there are.

use super::{Action, Arguments, Reply, Session};
use super::{commands, connection, expiry, keys, scripting, server, strings, transaction, updates};

/// The name in the figures of a command that does not exist.
pub(crate) const UNKNOWN: &str = "unknown";

/// One command.
pub(super) struct Spec {
    /// Its name in lower case.
    pub(super) name: &'static str,
    /// How many words it has, its name counted; below zero: at least so many.
    pub(super) arity: i64,
    /// What Redis says of commands like it.
    pub(super) flags: &'static [&'static str],
    /// Where its keys are: the first, the last (from the end if below zero), every which. 0: none.
    pub(super) keys: (i64, i64, i64),
    /// Under which heading `redis-cli` lists it.
    pub(super) group: &'static str,
    /// What it does.
    pub(super) summary: &'static str,
    /// Checks its arguments.
    pub(super) plan: fn(&Arguments<'_>, &mut Session) -> Result<Action, Reply>,
}

impl Spec {
    /// Whether it can have so many words.
    pub(super) fn takes(&self, words: usize) -> bool {
        let words = i64::try_from(words).unwrap_or(i64::MAX);
        match self.arity {
            exactly @ 0.. => words == exactly,
            at_least => words >= -at_least,
        }
    }
}

/// The command with this name, in upper or lower case.
pub(super) fn find(name: &[u8]) -> Option<&'static Spec> {
    TABLE
        .iter()
        .find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
}

const READ: &[&str] = &["readonly", "fast"];
const SLOW_READ: &[&str] = &["readonly"];
const WRITE: &[&str] = &["write", "denyoom", "fast"];
const SLOW_WRITE: &[&str] = &["write", "denyoom"];
const SCRIPT: &[&str] = &["noscript", "movablekeys"];
const REMOVE: &[&str] = &["write"];
const CONNECTION: &[&str] = &["fast", "loading", "stale"];

const NO_KEY: (i64, i64, i64) = (0, 0, 0);
const ONE_KEY: (i64, i64, i64) = (1, 1, 1);
const TWO_KEYS: (i64, i64, i64) = (1, 2, 1);
const SECOND_WORD: (i64, i64, i64) = (2, 2, 1);
const ALL_KEYS: (i64, i64, i64) = (1, -1, 1);
const PAIRS: (i64, i64, i64) = (1, -1, 2);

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

/// All commands. The frequent ones are found first.
pub(super) const TABLE: &[Spec] = table! {
    string {
        "get" 2 READ ONE_KEY strings::get, "Returns the value of a key";
        "set" -3 WRITE ONE_KEY strings::set, "Stores a value [NX|XX] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]";
        "mget" -2 READ ALL_KEYS strings::mget, "Returns the values of several keys";
        "mset" -3 WRITE PAIRS strings::mset, "Stores several values, atomically within a region";
        "incr" 2 WRITE ONE_KEY strings::incr, "Adds one to a number";
        "decr" 2 WRITE ONE_KEY strings::decr, "Subtracts one from a number";
        "incrby" 3 WRITE ONE_KEY strings::incrby, "Adds to a number";
        "decrby" 3 WRITE ONE_KEY strings::decrby, "Subtracts from a number";
        "append" 3 WRITE ONE_KEY strings::append, "Adds bytes to the end of a value";
        "strlen" 2 READ ONE_KEY strings::strlen, "Returns the length of a value";
        "setnx" 3 WRITE ONE_KEY strings::setnx, "Stores a value if the key does not exist";
        "setex" 4 WRITE ONE_KEY strings::setex, "Stores a value that lives for some seconds";
        "psetex" 4 WRITE ONE_KEY strings::psetex, "Stores a value that lives for some milliseconds";
        "getset" 3 WRITE ONE_KEY updates::getset, "Stores a value and returns the one before";
        "getdel" 2 WRITE ONE_KEY updates::getdel, "Removes a key and returns its value";
        "getex" -2 WRITE ONE_KEY expiry::getex, "Returns a value and sets its expiry [EX s|PX ms|EXAT s|PXAT ms|PERSIST]";
        "getrange" 4 SLOW_READ ONE_KEY updates::getrange, "Returns a part of a value";
        "substr" 4 SLOW_READ ONE_KEY updates::getrange, "Returns a part of a value";
        "setrange" 4 SLOW_WRITE ONE_KEY updates::setrange, "Writes over a part of a value";
        "incrbyfloat" 3 WRITE ONE_KEY updates::incrbyfloat, "Adds to a decimal number, exactly to 17 places";
        "msetnx" -3 SLOW_WRITE PAIRS updates::msetnx, "Stores several values if none of the keys exists";
        "lcs" -3 SLOW_READ TWO_KEYS updates::lcs, "Returns what two values have in common [LEN] [IDX] [MINMATCHLEN n] [WITHMATCHLEN]";
    }
    generic {
        "del" -2 REMOVE ALL_KEYS keys::del, "Removes keys and counts those that existed";
        "unlink" -2 REMOVE ALL_KEYS keys::del, "Removes keys and counts those that existed";
        "exists" -2 READ ALL_KEYS keys::exists, "Counts the keys that exist";
        "touch" -2 READ ALL_KEYS keys::exists, "Counts the keys that exist";
        "expire" -3 REMOVE ONE_KEY expiry::expire, "Sets how many seconds a key lives [NX|XX|GT|LT]";
        "pexpire" -3 REMOVE ONE_KEY expiry::pexpire, "Sets how many milliseconds a key lives [NX|XX|GT|LT]";
        "expireat" -3 REMOVE ONE_KEY expiry::expireat, "Sets the second in which a key expires [NX|XX|GT|LT]";
        "pexpireat" -3 REMOVE ONE_KEY expiry::pexpireat, "Sets the millisecond in which a key expires [NX|XX|GT|LT]";
        "ttl" 2 READ ONE_KEY expiry::ttl, "Returns how many seconds a key will live";
        "pttl" 2 READ ONE_KEY expiry::pttl, "Returns how many milliseconds a key will live";
        "expiretime" 2 READ ONE_KEY expiry::expiretime, "Returns the second in which a key expires";
        "pexpiretime" 2 READ ONE_KEY expiry::pexpiretime, "Returns the millisecond in which a key expires";
        "persist" 2 REMOVE ONE_KEY expiry::persist, "Lets a key live for ever";
        "type" 2 READ ONE_KEY keys::kind, "Returns what kind of value a key has";
        "scan" -2 SLOW_READ NO_KEY keys::scan, "Returns some keys and where to go on [MATCH pattern] [COUNT n] [TYPE t]";
        "keys" 2 SLOW_READ NO_KEY keys::keys, "Returns all keys that match a pattern";
        "randomkey" 1 SLOW_READ NO_KEY keys::random_key, "Returns any key";
        "rename" 3 SLOW_WRITE TWO_KEYS keys::rename, "Gives a value another key";
        "renamenx" 3 SLOW_WRITE TWO_KEYS keys::renamenx, "Gives a value another key if that does not exist";
        "copy" -3 SLOW_WRITE TWO_KEYS keys::copy, "Stores a value under another key too [DB 0] [REPLACE]";
        "object" -2 SLOW_READ SECOND_WORD keys::object, "Tells how Redis would hold a value";
    }
    connection {
        "ping" -1 CONNECTION NO_KEY connection::ping, "Answers";
        "echo" 2 CONNECTION NO_KEY connection::echo, "Answers with what it was given";
        "hello" -1 CONNECTION NO_KEY connection::hello, "Chooses the version of the protocol";
        "select" 2 CONNECTION NO_KEY connection::select, "Chooses the database, of which there is one";
        "auth" -2 CONNECTION NO_KEY connection::auth, "Logs in with a user and its password, or with a token";
        "acl" -2 CONNECTION NO_KEY connection::acl, "Tells the user of the connection (WHOAMI)";
        "client" -2 CONNECTION NO_KEY connection::client, "Names the connection, or tells about it";
        "reset" 1 CONNECTION NO_KEY connection::reset, "Takes back all that was set for the connection";
        "quit" -1 CONNECTION NO_KEY connection::quit, "Closes the connection";
    }
    transactions {
        "multi" 1 CONNECTION NO_KEY transaction::multi, "Begins a transaction";
        "exec" 1 CONNECTION NO_KEY transaction::exec, "Carries the transaction out, as a whole or not at all";
        "discard" 1 CONNECTION NO_KEY transaction::discard, "Ends a transaction that is not wanted any more";
        "watch" -2 CONNECTION ALL_KEYS transaction::watch, "Lets the next transaction fail if these keys are other ones by then";
        "unwatch" 1 CONNECTION NO_KEY transaction::unwatch, "Forgets the watched keys";
    }
    scripting {
        "eval" -3 SCRIPT NO_KEY scripting::eval, "Carries out one of the scripts by which locks are taken, released and extended";
        "evalsha" -3 SCRIPT NO_KEY scripting::evalsha, "Carries out such a script by its digest";
        "script" -2 SCRIPT NO_KEY scripting::script, "Takes such a script, or tells whether it is known";
    }
    server {
        "dbsize" 1 SLOW_READ NO_KEY server::dbsize, "Counts all keys, exactly, region by region";
        "flushdb" -1 REMOVE NO_KEY keys::flush, "Removes all keys, region by region, if --resp-flush allows it";
        "flushall" -1 REMOVE NO_KEY keys::flush, "Removes all keys, region by region, if --resp-flush allows it";
        "memory" -2 SLOW_READ SECOND_WORD keys::memory, "Tells how many bytes a value takes";
        "time" 1 CONNECTION NO_KEY server::time, "Tells the time of this store";
        "info" -1 CONNECTION NO_KEY server::info, "Tells about this store";
        "command" -1 CONNECTION NO_KEY commands::command, "Tells about commands";
        "config" -2 CONNECTION NO_KEY server::config, "Tells some settings";
    }
};
