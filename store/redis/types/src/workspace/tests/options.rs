//! The options and errors of commands on strings and expiries. Unlike the oracle, these need no Redis.

use super::*;

#[test]
fn error_messages_match_redis() {
    let not_an_integer = "value is not an integer or out of range";
    let empty_key = "the key is empty; keys have 1 to 65536 bytes";
    let mut store = Store::new(64);
    store.say("SET a 1");
    for (command, expected) in [
        ("MSET a 1 b", "wrong number of arguments for 'mset' command"),
        ("SET a 1 NX XX", "syntax error"),
        ("SET a 1 EX", "syntax error"),
        ("SET a 1 EX 5 PX 5", "syntax error"),
        ("SET a 1 KEEPTTL EX 5", "syntax error"),
        ("SET a 1 EX 5 KEEPTTL", "syntax error"),
        ("SET a 1 NOW", "syntax error"),
        ("SET a 1 EX x", not_an_integer),
        ("SET a 1 EX 0", "invalid expire time in 'set' command"),
        ("SET a 1 PX -1", "invalid expire time in 'set' command"),
        (
            "SET a 1 EX 9223372036854775807",
            "invalid expire time in 'set' command",
        ),
        ("SETEX a 0 v", "invalid expire time in 'setex' command"),
        (
            "EXPIRE a 9223372036854775807",
            "invalid expire time in 'expire' command",
        ),
        ("EXPIRE a 5 FOO", "Unsupported option FOO"),
        (
            "EXPIRE a 5 NX GT",
            "NX and XX, GT or LT options at the same time are not compatible",
        ),
        (
            "EXPIRE a 5 LT GT",
            "GT and LT options at the same time are not compatible",
        ),
        ("GETEX a EX 0", "invalid expire time in 'getex' command"),
        ("GETEX a EX", "syntax error"),
        ("SETRANGE a -1 x", "offset is out of range"),
        (
            "SETRANGE a 8388608 x",
            "string exceeds maximum allowed size (proto-max-bulk-len)",
        ),
        ("COPY a a", "source and destination objects are the same"),
        ("COPY a b DB 16", "DB index is out of range"),
        ("INCRBY a 1.5", not_an_integer),
        ("INCRBY a 9223372036854775808", not_an_integer),
        ("DECRBY a -9223372036854775808", "decrement would overflow"),
        // The last word of these is empty.
        ("GET ", empty_key),
        ("DEL a ", empty_key),
    ] {
        assert_eq!(store.say(command), format!("-ERR {expected}"), "{command}");
    }
}

#[test]
fn set_follows_its_options() {
    let mut store = Store::new(64);
    for (commands, expected) in [
        ("SET a 1 XX; EXISTS a", "$-1 :0"),
        ("set a 1 px 1500 nx; PTTL a", "+OK :1500"),
        ("SET a 2 NX; GET a", "$-1 1"),
        ("SET a 2 XX KEEPTTL; PTTL a", "+OK :1500"),
        ("SET a 3 EX 2; PTTL a", "+OK :2000"),
        ("SET a 4 GET; PTTL a", "3 :-1"),
        ("SET a 5 get PX 7; PTTL a", "4 :7"),
        ("SET a 6 EXAT 5; PEXPIRETIME a", "+OK :5000"),
    ] {
        assert_eq!(store.say(commands), expected, "{commands}");
    }
}

#[test]
fn an_expiry_in_the_past_removes_the_key() {
    for (command, expected) in [
        ("EXPIRE a 0", "+OK :1 :-2"),
        ("PEXPIRE a -5", "+OK :1 :-2"),
        ("EXPIRE a 5", "+OK :1 :5000"),
    ] {
        let replies = Store::new(64).say(&format!("SET a 1; {command}; PTTL a"));
        assert_eq!(replies, expected, "{command}");
    }
}
