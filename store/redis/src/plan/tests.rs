mod limits;
mod page;
mod units;

use std::assert_matches;
use std::sync::Arc;

use tinykv_keys::Database;

use super::*;
use crate::cluster::keyspace::Keyspace;

fn session() -> Session {
    let shared = Shared {
        transaction_bytes_max: 1 << 20,
        arguments_max: 10_000,
        ..Shared::default()
    };
    Session {
        shared: Arc::new(shared),
        ..Session::default()
    }
}

fn words(line: &str) -> Vec<Bytes> {
    let words = line.split(' ').map(|word| match word {
        "''" => Bytes::new(),
        word => Bytes::from(word.to_owned()),
    });
    words.collect()
}

fn act(line: &str) -> Action {
    plan(&words(line), &mut session()).1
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
        ("GET", "wrong number of arguments for 'get' command"),
        ("get a b", "wrong number of arguments for 'get' command"),
        ("PING a b", "wrong number of arguments for 'ping' command"),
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
        ("SCAN x", "invalid cursor"),
        ("SCAN -1", "invalid cursor"),
        ("SCAN 0 COUNT 0", "syntax error"),
        ("SCAN 0 COUNT", "syntax error"),
        ("SCAN 0 COUNT x", "value is not an integer or out of range"),
        ("SELECT 16", "DB index is out of range"),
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
        ("WATCH a ''", "the key is empty; keys have 1 to 65536 bytes"),
    ] {
        assert_eq!(error(line), format!("ERR {expected}"), "{line}");
    }
    assert_eq!(
        act("HELLO 4"),
        Action::Answer(Reply::coded_error("NOPROTO unsupported protocol version"))
    );
}

#[test]
fn scan_options_are_parsed() {
    let keyspace = Keyspace::Database(Database::default());
    assert_eq!(
        call("SCAN 17 match a* COUNT 99999999 TYPE string"),
        Call::Scan(Page {
            cursor: 17,
            pattern: Some(key("a*")),
            count: 10_240,
            kind: Some(key("string")),
            keyspace
        })
    );
    let Call::Scan(Page { kind, count, .. }) = call("SCAN 0 TYPE list") else {
        panic!("a scan");
    };
    assert_eq!((kind, count), (Some(key("list")), 10));
    let long = "a".repeat(1025);
    assert_eq!(
        call(&format!("KEYS {long}")),
        Call::Keys(keyspace, key(&long))
    );
}

#[test]
fn a_session_keeps_its_client_name_and_protocol() {
    let mut session = Session { id: 7, ..session() };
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
    let mut session = session();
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
            "QUEUED",
            "carried out",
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
    let mut session = session();
    plan(&words("MULTI"), &mut session);
    let mut answers = (0..=5_000).map(|_| plan(&words("GET a"), &mut session).1);
    let queued = answers.by_ref().take(5_000);
    assert!(
        queued
            .into_iter()
            .all(|it| it == Action::Answer(Reply::simple("QUEUED")))
    );
    assert_matches!(answers.next(), Some(Action::Answer(Reply::Error(_))));
    drop(answers);
    assert_eq!(session.backlog.as_ref().map(|it| it.bytes()), Some(0));
    let (_, aborted) = plan(&words("EXEC"), &mut session);
    assert_matches!(aborted, Action::Answer(Reply::Error(_)));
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
fn a_script_reaches_the_leader_as_its_digest() {
    let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    for (name, script) in [
        ("EVAL", "return 1"),
        ("EVALSHA", digest),
        ("EVALSHA", &digest.to_ascii_uppercase()),
    ] {
        let sent = [name, script, "1", "k", "v"].map(key);
        let Action::Call(Call::Job(job)) = plan(&sent, &mut session()).1 else {
            panic!("{name} {script}");
        };
        let planned = Vec::from_iter(job.commands().map(|it| it.words.clone()));
        assert_eq!(planned, [words(&format!("evalsha {digest} 1 k v"))]);
    }
    for malformed in [&digest[2..], &digest.replace('e', "g")] {
        assert_eq!(
            error(&format!("EVALSHA {malformed} 0")),
            "NOSCRIPT No matching script. Please use EVAL."
        );
    }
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
    for spec in tinykv_types::commands::all() {
        assert_eq!(spec.name, spec.name.to_ascii_lowercase());
        let least = usize::try_from(spec.arity.unsigned_abs()).expect("small");
        let line = [vec![spec.name], vec!["1"; least - 1]].concat().join(" ");
        // Any reply is acceptable, as long as planning does not panic.
        let (name, _) = plan(&words(&line), &mut session());
        assert_eq!(name, spec.name);
        if least > 1 {
            let short = line.rsplit_once(' ').expect("two words").0;
            let expected = format!("ERR wrong number of arguments for '{}' command", spec.name);
            assert_eq!(error(short), expected);
        }
    }
}
