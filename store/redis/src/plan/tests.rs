mod limits;
mod page;
mod units;

use std::assert_matches;
use std::time::Duration;

use tinykv_client::PutOptions;
use tinykv_command::steps::{Change, NextExpiry, Step, When};
use tinykv_command::value::PlacementTime;

use super::legacy::{Queue, ReplyFormat};
use super::*;
use crate::cluster::keyspace::Keyspace;
use crate::plan::legacy::LegacyCall;

fn words(line: &str) -> Vec<Bytes> {
    let words = line.split(' ').map(|word| match word {
        "''" => Bytes::new(),
        word => Bytes::from(word.to_owned()),
    });
    words.collect()
}

fn act(line: &str) -> Action {
    plan(&words(line), &mut Session::default()).1
}

fn call(line: &str) -> Call {
    match act(line) {
        Action::Call(call) => call,
        other => panic!("{line}: {other:?}"),
    }
}

fn error(line: &str) -> String {
    match act(line) {
        Action::Answer(Reply::Error(text)) => string(&text),
        other => panic!("{line}: {other:?}"),
    }
}

fn string(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}

fn key(name: &str) -> Bytes {
    Bytes::from(name.to_owned())
}

#[test]
fn error_messages_match_redis() {
    for (line, expected) in [
        (
            "FOO a b",
            "unknown command 'FOO', with args beginning with: 'a' 'b' ",
        ),
        (
            "lpush a b",
            "unknown command 'lpush': this needs cluster version 6: once all processes have the new \
             release, run `tinykv-ctl config set cluster_version 6`",
        ),
        ("GET", "wrong number of arguments for 'get' command"),
        ("get a b", "wrong number of arguments for 'get' command"),
        ("MSET a 1 b", "wrong number of arguments for 'mset' command"),
        ("PING a b", "wrong number of arguments for 'ping' command"),
        ("SET a 1 NX XX", "syntax error"),
        ("SET a 1 EX", "syntax error"),
        ("SET a 1 EX 5 PX 5", "syntax error"),
        ("SET a 1 KEEPTTL EX 5", "syntax error"),
        ("SET a 1 EX 5 KEEPTTL", "syntax error"),
        ("SET a 1 NOW", "syntax error"),
        ("SET a 1 EX x", "value is not an integer or out of range"),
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
        ("COPY a b DB 1", "DB index is out of range"),
        (
            "EVAL x 1",
            "Number of keys can't be greater than number of args",
        ),
        ("EVAL x -1", "Number of keys can't be negative"),
        ("COMMAND GETKEYS PING a", "The command has no key arguments"),
        ("AUTH a b c", "syntax error"),
        (
            "HELLO 3 AUTH default",
            "Syntax error in HELLO option 'AUTH'",
        ),
        ("INCRBY a 1.5", "value is not an integer or out of range"),
        (
            "INCRBY a 9223372036854775808",
            "value is not an integer or out of range",
        ),
        ("DECRBY a -9223372036854775808", "decrement would overflow"),
        ("SCAN x", "invalid cursor"),
        ("SCAN -1", "invalid cursor"),
        ("SCAN 0 COUNT 0", "syntax error"),
        ("SCAN 0 COUNT", "syntax error"),
        ("SCAN 0 COUNT x", "value is not an integer or out of range"),
        ("SELECT 1", "DB index is out of range"),
        ("SELECT x", "value is not an integer or out of range"),
        (
            "HELLO x",
            "Protocol version is not an integer or out of range",
        ),
        ("HELLO 3 NAME a", "Syntax error in HELLO option 'NAME'"),
        ("CLIENT WHAT", "unknown subcommand 'WHAT'. Try CLIENT HELP."),
        (
            "CLIENT SETNAME a\nb",
            "Client names cannot contain spaces, newlines or special characters.",
        ),
        (
            "CONFIG GET",
            "wrong number of arguments for 'config|get' command",
        ),
        ("GET ''", "the key is empty; keys have 1 to 65536 bytes"),
        ("DEL a ''", "the key is empty; keys have 1 to 65536 bytes"),
    ] {
        assert_eq!(error(line), format!("ERR {expected}"), "{line}");
    }
    assert_eq!(
        act("HELLO 4"),
        Action::Answer(Reply::coded_error("NOPROTO unsupported protocol version"))
    );
}

#[test]
fn set_options_are_parsed() {
    let options = |line: &str| match call(line) {
        Call::Set { options, .. } => options,
        other => panic!("{line}: {other:?}"),
    };
    use tinykv_client::Condition;
    assert_eq!(options("SET a 1"), PutOptions::default());
    assert_eq!(
        options("set a 1 px 1500 nx"),
        PutOptions {
            condition: Condition::IfAbsent,
            ttl: Some(Duration::from_millis(1500)),
            keep_expiry: false,
        }
    );
    assert_eq!(
        options("SET a 1 XX KEEPTTL"),
        PutOptions {
            condition: Condition::IfPresent,
            ttl: None,
            keep_expiry: true,
        }
    );
    assert_eq!(options("SET a 1 EX 2").ttl, Some(Duration::from_secs(2)));
    for (line, expiry, returns_payload, form) in [
        (
            "SET a 1 GET",
            NextExpiry::Never,
            true,
            ReplyFormat::Previous,
        ),
        (
            "SET a 1 EXAT 5",
            NextExpiry::At(PlacementTime(5_000)),
            false,
            ReplyFormat::OkIfDone,
        ),
        (
            "SET a 1 get PX 7",
            NextExpiry::After(7),
            true,
            ReplyFormat::Previous,
        ),
    ] {
        let payload = key("1");
        let put = Step {
            key: key("a"),
            when: When::Always,
            change: Change::Put { payload, expiry },
            returns_payload,
        };
        assert_eq!(
            call(line),
            Call::Legacy(LegacyCall::single_step(put, form)),
            "{line}"
        );
    }
}

#[test]
fn an_expiry_in_the_past_removes_the_key() {
    assert_eq!(
        call("EXPIRE a 0"),
        Call::Legacy(LegacyCall::Remove(vec![key("a")]))
    );
    assert_eq!(
        call("PEXPIRE a -5"),
        Call::Legacy(LegacyCall::Remove(vec![key("a")]))
    );
    assert_eq!(
        call("EXPIRE a 5"),
        Call::Legacy(LegacyCall::Expire {
            key: key("a"),
            ttl: Duration::from_secs(5)
        })
    );
}

#[test]
fn scan_options_are_parsed() {
    assert_eq!(
        call("SCAN 17 match a* COUNT 99999999 TYPE string"),
        Call::Scan(Page {
            cursor: 17,
            pattern: Some(key("a*")),
            count: 10_240,
            kind: Some(key("string")),
            keyspace: Keyspace::All
        })
    );
    let Call::Scan(Page { kind, count, .. }) = call("SCAN 0 TYPE list") else {
        panic!("a scan");
    };
    assert_eq!((kind, count), (Some(key("list")), 10));
    let long = "a".repeat(1025);
    assert_eq!(
        call(&format!("KEYS {long}")),
        Call::Keys(Keyspace::All, key(&long))
    );
}

#[test]
fn a_session_keeps_its_client_name_and_protocol() {
    let mut session = Session {
        id: 7,
        ..Session::default()
    };
    let mut act = |line: &str| plan(&words(line), &mut session).1;
    assert_eq!(act("CLIENT ID"), Action::Answer(Reply::Integer(7)));
    assert_eq!(act("CLIENT GETNAME"), Action::Answer(Reply::Null));
    assert_eq!(act("CLIENT SETINFO LIB-NAME x"), Action::Answer(Reply::OK));
    assert_matches!(
        act("HELLO 3 SETNAME me"),
        Action::SwitchProtocol(Protocol::Resp3, Reply::Map(_))
    );
    assert_eq!(
        act("CLIENT GETNAME"),
        Action::Answer(Reply::Bulk(key("me")))
    );
    assert_matches!(act("HELLO"), Action::SwitchProtocol(Protocol::Resp3, _));
    assert_matches!(act("HELLO 2 AUTH a b"), Action::Answer(Reply::Error(_)));
    assert_eq!(
        session.protocol,
        Protocol::Resp3,
        "a refused HELLO changes nothing"
    );
}

/// Returns the replies to the lines of one connection, with errors as their messages.
fn dialogue(lines: &[&str]) -> Vec<String> {
    let mut session = Session::default();
    let answer = |line: &&str| match plan(&words(line), &mut session).1 {
        Action::Answer(Reply::Error(text)) => string(&text),
        Action::Answer(Reply::Simple(text)) | Action::Quit(Reply::Simple(text)) => string(&text),
        Action::SwitchProtocol(protocol, Reply::Simple(text)) => {
            format!("{} {}", string(&text), protocol.version())
        }
        Action::Call(_) => "carried out".to_owned(),
        other => panic!("{line}: {other:?}"),
    };
    lines.iter().map(answer).collect()
}

#[test]
fn multi_queues_commands_and_an_invalid_command_aborts_exec() {
    let aborted = "EXECABORT Transaction discarded because of previous errors.";
    assert_eq!(
        dialogue(&["MULTI", "INCR a", "PING", "SET a", "INCR a", "EXEC", "EXEC"]),
        [
            "OK",
            "QUEUED",
            "QUEUED",
            "ERR wrong number of arguments for 'set' command",
            "QUEUED",
            aborted,
            "ERR EXEC without MULTI",
        ]
    );
    assert_eq!(
        dialogue(&["MULTI", "EXEC now", "EXEC"]),
        [
            "OK",
            "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
            "ERR EXEC without MULTI",
        ]
    );
    assert_eq!(
        dialogue(&[
            "multi", "DBSIZE", "EXEC", "MULTI", "NOSUCH", "EXEC", "DISCARD"
        ]),
        [
            "OK",
            "ERR 'dbsize' cannot be part of a transaction, which is now aborted",
            aborted,
            "OK",
            "ERR unknown command 'NOSUCH', with args beginning with: ",
            aborted,
            "ERR DISCARD without MULTI",
        ]
    );
    assert_eq!(
        dialogue(&[
            "MULTI", "MULTI", "WATCH a", "GET a", "EXEC", "MULTI", "RESET", "GET a"
        ]),
        [
            "OK",
            "ERR MULTI calls can not be nested",
            "ERR WATCH inside MULTI is not allowed",
            "QUEUED",
            "carried out",
            "OK",
            "RESET 2",
            "carried out",
        ]
    );
}

#[test]
fn exceeding_the_queue_limit_aborts_the_transaction() {
    let mut session = Session::default();
    plan(&words("MULTI"), &mut session);
    let mut answers = (0..=1024).map(|_| plan(&words("GET a"), &mut session).1);
    let queued = answers.by_ref().take(1024);
    assert!(
        queued
            .into_iter()
            .all(|it| it == Action::Answer(Reply::simple("QUEUED")))
    );
    assert_matches!(answers.next(), Some(Action::Answer(Reply::Error(_))));
    drop(answers);
    assert_eq!(session.legacy.queue.as_ref().map(Queue::bytes), Some(0));
    let (_, aborted) = plan(&words("EXEC"), &mut session);
    assert_matches!(aborted, Action::Answer(Reply::Error(_)));
}

#[test]
fn writes_are_refused_after_selecting_a_nonexistent_database() {
    let lost = "ERR 'set' was not carried out: this connection chose a database that does not \
                exist; say SELECT 0 first";
    assert_eq!(
        dialogue(&[
            "SELECT 3", "SET a 1", "SELECT 0", "SET a 1", "SELECT x", "RESET", "SET a 1"
        ]),
        [
            "ERR DB index is out of range",
            lost,
            "OK",
            "carried out",
            "ERR value is not an integer or out of range",
            "RESET 2",
            "carried out",
        ]
    );
}

#[test]
fn auth_behaves_like_redis_without_a_password() {
    let wrong = "WRONGPASS invalid username-password pair or user is disabled.";
    let answers = dialogue(&["AUTH default x", "AUTH me x", "HELLO 3 AUTH me x", "AUTH x"]);
    assert_eq!(answers[..3], ["OK", wrong, wrong]);
    assert!(answers[3].starts_with("ERR AUTH <password> called without any password"));
    assert_matches!(
        act("HELLO 3 AUTH default x SETNAME me"),
        Action::SwitchProtocol(Protocol::Resp3, Reply::Map(_))
    );
}

#[test]
fn flushing_lock_scripts_needs_a_grant() {
    let mut session = Session {
        script_removal: crate::cluster::scripts::Removal::Forbidden,
        ..Session::default()
    };
    let (_, action) = plan(&[key("SCRIPT"), key("FLUSH")], &mut session);
    assert_matches!(action, Action::Answer(Reply::Error(text)) if text.starts_with(b"NOPERM"));
}

#[test]
fn only_the_holder_can_release_a_lock() {
    let mut session = Session::default();
    let mut eval = |words: &[&str]| {
        let words: Vec<Bytes> = words.iter().map(|word| key(word)).collect();
        plan(&words, &mut session).1
    };
    let text = "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) \
                else return 0 end";
    let release = Step {
        key: key("lock"),
        when: When::IfIs(key("me")),
        change: Change::Remove,
        returns_payload: false,
    };
    let release = LegacyCall::single_step(release, ReplyFormat::Count).into();
    let Action::Answer(Reply::Bulk(digest)) = eval(&["SCRIPT", "LOAD", text]) else {
        panic!("a digest");
    };
    let digest = String::from_utf8_lossy(&digest).into_owned();
    assert_eq!(eval(&["EVALSHA", &digest, "1", "lock", "me"]), release);
    assert_eq!(eval(&["EVAL", text, "1", "lock", "me"]), release);
    eval(&["SCRIPT", "FLUSH"]);
    let unknown = eval(&["EVALSHA", &digest, "1", "lock", "me"]);
    let expected = "NOSCRIPT No matching script. Please use EVAL.".to_owned();
    assert_eq!(unknown, Action::Answer(Reply::coded_error(expected)));
    let Action::Answer(Reply::Error(other)) = eval(&["EVAL", "return 1", "0"]) else {
        panic!("refused");
    };
    assert!(
        other.starts_with(b"ERR this script is not supported"),
        "{other:?}"
    );
}

#[test]
fn an_http_request_closes_the_connection() {
    assert_eq!(act("POST / HTTP/1.1"), Action::Drop);
    assert_eq!(act("Host: localhost"), Action::Drop);
    assert_eq!(act("QUIT"), Action::Quit(Reply::OK));
}

#[test]
fn command_introspection_describes_the_commands() {
    let Action::Answer(Reply::Array(all)) = act("COMMAND") else {
        panic!("a list");
    };
    assert_eq!(
        act("COMMAND COUNT"),
        Action::Answer(Reply::Integer(all.len() as i64))
    );
    let Action::Answer(Reply::Array(some)) = act("COMMAND INFO get nothing") else {
        panic!("a list");
    };
    assert_eq!(some[1], Reply::NullArray);
    let Reply::Array(get) = &some[0] else {
        panic!("a command");
    };
    assert_eq!(
        (get.len(), &get[0], &get[1]),
        (10, &Reply::text("get"), &Reply::Integer(2))
    );
    let Action::Answer(Reply::Map(docs)) = act("COMMAND DOCS set SET get") else {
        panic!("a map");
    };
    let names: Vec<Reply> = docs.into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["get", "set"].map(Reply::text));
    let Action::Answer(Reply::Map(settings)) = act("CONFIG GET append*") else {
        panic!("a map");
    };
    assert_eq!(settings.len(), 2);
}

#[test]
fn every_command_enforces_its_arity() {
    for spec in commands::all(Mode::Legacy) {
        assert_eq!(spec.name, spec.name.to_ascii_lowercase());
        let least = usize::try_from(spec.arity.unsigned_abs()).expect("small");
        let line = [vec![spec.name], vec!["1"; least - 1]].concat().join(" ");
        // Any reply is acceptable, as long as planning does not panic.
        let (name, _) = plan(&words(&line), &mut Session::default());
        assert_eq!(name, spec.name);
        if least > 1 {
            let short = line.rsplit_once(' ').expect("two words").0;
            let expected = format!("ERR wrong number of arguments for '{}' command", spec.name);
            assert_eq!(error(short), expected);
        }
    }
}

#[test]
fn a_call_reports_the_keys_it_reads_or_writes() {
    for (line, access) in [
        ("GET a", Access::Read(vec![key("a")])),
        ("MGET a b", Access::Read(vec![key("a"), key("b")])),
        ("MSET a 1 b 2", Access::Write(vec![key("a"), key("b")])),
        ("DEL b", Access::Write(vec![key("b")])),
        ("PERSIST b", Access::Write(vec![key("b")])),
        ("DBSIZE", Access::Everything),
        ("SCAN 0", Access::Everything),
    ] {
        assert_eq!(call(line).access(), access, "{line}");
    }
}
