//! The commands that are planned differently below cluster version 6.

use super::{expiry, keys, scripting, strings, transaction, updates};
use crate::command::table::{ALL_KEYS, CONNECTION, NO_KEY, REMOVE, SCRIPT, SLOW_READ, Spec, table};

const READ: &[&str] = &["readonly", "fast"];
const WRITE: &[&str] = &["write", "denyoom", "fast"];
const SLOW_WRITE: &[&str] = &["write", "denyoom"];
const ONE_KEY: (i64, i64, i64) = (1, 1, 1);
const TWO_KEYS: (i64, i64, i64) = (1, 2, 1);
const SECOND_WORD: (i64, i64, i64) = (2, 2, 1);
const PAIRS: (i64, i64, i64) = (1, -1, 2);

/// Frequent commands come first, because lookup is linear.
pub(super) const TABLE: &[Spec] = table! {
    string {
        "get" 2 READ ONE_KEY strings::get, "Returns the value of a key";
        "set" -3 WRITE ONE_KEY strings::set, "Sets the value of a key [NX|XX] [GET] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]";
        "mget" -2 READ ALL_KEYS strings::mget, "Returns the values of several keys";
        "mset" -3 WRITE PAIRS strings::mset, "Sets the values of several keys, atomically within each region";
        "incr" 2 WRITE ONE_KEY strings::incr, "Increments an integer value by one";
        "decr" 2 WRITE ONE_KEY strings::decr, "Decrements an integer value by one";
        "incrby" 3 WRITE ONE_KEY strings::incrby, "Increments an integer value by a given amount";
        "decrby" 3 WRITE ONE_KEY strings::decrby, "Decrements an integer value by a given amount";
        "append" 3 WRITE ONE_KEY strings::append, "Appends bytes to a value";
        "strlen" 2 READ ONE_KEY strings::strlen, "Returns the length of a value in bytes";
        "setnx" 3 WRITE ONE_KEY strings::setnx, "Sets a value only if the key does not exist";
        "setex" 4 WRITE ONE_KEY strings::setex, "Sets a value with a time to live in seconds";
        "psetex" 4 WRITE ONE_KEY strings::psetex, "Sets a value with a time to live in milliseconds";
        "getset" 3 WRITE ONE_KEY updates::getset, "Sets a value and returns the previous one";
        "getdel" 2 WRITE ONE_KEY updates::getdel, "Deletes a key and returns its value";
        "getex" -2 WRITE ONE_KEY expiry::getex, "Returns a value and sets its expiry [EX s|PX ms|EXAT s|PXAT ms|PERSIST]";
        "getrange" 4 SLOW_READ ONE_KEY updates::getrange, "Returns a byte range of a value";
        "substr" 4 SLOW_READ ONE_KEY updates::getrange, "Returns a byte range of a value, like GETRANGE";
        "setrange" 4 SLOW_WRITE ONE_KEY updates::setrange, "Overwrites part of a value, starting at an offset";
        "incrbyfloat" 3 WRITE ONE_KEY updates::incrbyfloat, "Increments a decimal value, exact to 17 decimal places";
        "msetnx" -3 SLOW_WRITE PAIRS updates::msetnx, "Sets several values only if none of the keys exists";
        "lcs" -3 SLOW_READ TWO_KEYS updates::lcs, "Returns the longest common subsequence of two values [LEN] [IDX] [MINMATCHLEN n] [WITHMATCHLEN]";
    }
    generic {
        "del" -2 REMOVE ALL_KEYS keys::del, "Deletes keys and returns how many existed";
        "unlink" -2 REMOVE ALL_KEYS keys::del, "Deletes keys and returns how many existed, like DEL";
        "exists" -2 READ ALL_KEYS keys::exists, "Returns how many of the given keys exist";
        "touch" -2 READ ALL_KEYS keys::exists, "Returns how many of the given keys exist, like EXISTS";
        "expire" -3 REMOVE ONE_KEY expiry::expire, "Sets a key's time to live in seconds [NX|XX|GT|LT]";
        "pexpire" -3 REMOVE ONE_KEY expiry::pexpire, "Sets a key's time to live in milliseconds [NX|XX|GT|LT]";
        "expireat" -3 REMOVE ONE_KEY expiry::expireat, "Sets a key's expiry as a Unix time in seconds [NX|XX|GT|LT]";
        "pexpireat" -3 REMOVE ONE_KEY expiry::pexpireat, "Sets a key's expiry as a Unix time in milliseconds [NX|XX|GT|LT]";
        "ttl" 2 READ ONE_KEY expiry::ttl, "Returns a key's remaining time to live in seconds";
        "pttl" 2 READ ONE_KEY expiry::pttl, "Returns a key's remaining time to live in milliseconds";
        "expiretime" 2 READ ONE_KEY expiry::expiretime, "Returns a key's expiry as a Unix time in seconds";
        "pexpiretime" 2 READ ONE_KEY expiry::pexpiretime, "Returns a key's expiry as a Unix time in milliseconds";
        "persist" 2 REMOVE ONE_KEY expiry::persist, "Removes a key's expiry";
        "type" 2 READ ONE_KEY keys::kind, "Returns the type of a key's value";
        "rename" 3 SLOW_WRITE TWO_KEYS keys::rename, "Renames a key, overwriting the destination";
        "renamenx" 3 SLOW_WRITE TWO_KEYS keys::renamenx, "Renames a key only if the destination does not exist";
        "copy" -3 SLOW_WRITE TWO_KEYS keys::copy, "Copies a value to another key [DB 0] [REPLACE]";
        "object" -2 SLOW_READ SECOND_WORD keys::object, "Reports how Redis would store a value internally";
    }
    transactions {
        "multi" 1 CONNECTION NO_KEY transaction::multi, "Starts a transaction";
        "exec" 1 CONNECTION NO_KEY transaction::exec, "Executes the queued commands atomically";
        "watch" -2 CONNECTION ALL_KEYS transaction::watch, "Aborts the next transaction if any of these keys changes";
    }
    scripting {
        "eval" -3 SCRIPT NO_KEY scripting::eval, "Runs one of the supported scripts that acquire, release or extend a lock";
        "evalsha" -3 SCRIPT NO_KEY scripting::evalsha, "Runs a supported lock script by its SHA-1 digest";
        "script" -2 SCRIPT NO_KEY scripting::script, "Loads, checks for or flushes cached lock scripts";
    }
    server {
        "memory" -2 SLOW_READ SECOND_WORD keys::memory, "Returns the size of a key and its value in bytes (USAGE only)";
    }
};
