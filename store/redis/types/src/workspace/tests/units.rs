//! Watching, blocking, stops, grants and databases.

use std::assert_matches;

use super::*;

#[test]
fn watch_digests_match_the_stored_values() {
    for command in ["APPEND k v", "HSET k f v", "LSET list 0 same"] {
        let (mut store, key) = (Store::new(64), unit(command).commands[0][1].clone());
        store.fill("RPUSH list", "same", 50);
        let mut workspace = store.workspace();
        let observe = Unit {
            observed: vec![key.clone()],
            ..unit(command)
        };
        let watched = store
            .run_in(&mut workspace, &observe)
            .result
            .expect("it runs")
            .observed;
        let watch = Unit { watched, ..observe };
        let [first, second] = [(); 2].map(|()| {
            store
                .run_in(&mut workspace, &watch)
                .result
                .expect("it runs")
        });
        assert_eq!(
            (first.ending, second.ending),
            (Ending::Done, Ending::WatchFailed)
        );
        store.memory.apply(workspace.finish());
        assert_eq!(
            first.observed[0].digest,
            Some(store.memory.values[&key].digest())
        );
    }
}

#[test]
fn a_unit_stopped_at_any_point_is_fully_rolled_back() {
    let mut store = Store::new(64);
    store.fill("RPUSH l", "value-#", 30);
    let (around, stopped) = (
        unit("LPUSH l v; APPEND s v"),
        unit("APPEND s a; APPEND s b; LTRIM l 3 20; RENAME l m; RPOPLPUSH m s; SADD l v"),
    );
    let (mut workspace, mut reference) = (store.workspace(), store.workspace());
    store.run_in(&mut workspace, &around);
    store.run_in(&mut reference, &around);
    let work = store.run_in(&mut reference, &stopped).work;
    for work in (0..work).step_by(100) {
        store.budget.work = work;
        let run = store.run_in(&mut workspace, &stopped);
        assert!(run.result.is_err() && !run.has_written);
    }
    store.budget = BUDGET;
    assert_eq!(
        store.run_in(&mut workspace, &stopped).touched,
        ["s", "l", "m"]
    );
    assert_eq!(workspace.finish().keys, reference.finish().keys);
}

#[test]
fn commands_block_only_outside_transactions_and_scripts() {
    let mut store = Store::new(64);
    store.say("XADD x 5 f v; XGROUP CREATE x g $");
    let writes = store.memory.writes;
    for (command, expected) in [
        ("BLPOP a b 1.5", (2, true, 1_500)),
        ("BLMOVE a b LEFT LEFT 0", (1, true, 0)),
        ("BZMPOP 0.0001 1 a MIN", (1, true, 1)),
        ("XREAD BLOCK 7 STREAMS x $", (1, false, 7)),
        ("XREADGROUP GROUP g c BLOCK 7 STREAMS x >", (1, false, 7)),
    ] {
        let mut ending = |text: &str| store.run(&unit(text)).expect("it runs").ending;
        assert_eq!(ending(&format!("PING; {command}")), Ending::Done);
        assert_eq!(ending(&format!("{SCRIPT} {command}")), Ending::Done);
        let Ending::Blocked(blocked) = ending(command) else {
            panic!("{command} did not block");
        };
        assert_eq!(
            (blocked.keys.len(), blocked.is_exclusive, blocked.timeout_ms),
            expected
        );
        assert_eq!(
            blocked.retry,
            unit(&command.replace('$', "5-0")).commands[0]
        );
        for check in blocked.keys {
            assert_eq!(
                check.digest,
                store
                    .memory
                    .values
                    .get(&check.key)
                    .map(|value| value.digest())
            );
        }
    }
    assert_eq!(store.memory.writes, writes);
}

#[test]
fn every_key_and_channel_needs_a_grant() {
    let mut store = Store::new(64);
    store.say("SADD r 1; RPUSH w 1; SET secret1 v");
    store.grants = Some(Grants {
        user: "ann".into(),
        readable: vec!["r".into(), "w".into()],
        writable: vec!["w".into()],
    });
    let writes = store.memory.writes;
    for command in [
        "GET secret1",
        "DEL r2",
        "MSET w v r v",
        "RENAME r w",
        "RPOPLPUSH w r2",
        "SORT w GET secret*",
        "SORT w STORE r",
        "MOVE w 1",
        "GEORADIUS r2 0 0 1 m STORE w STOREDIST r2",
        "PFMERGE w2 secret1",
        "COPY w w DB 1",
        "PUBLISH r v",
        "KEYS *",
        "DBSIZE",
    ] {
        for text in [command, &format!("{SCRIPT} {command}")] {
            assert!(
                store.say(text).starts_with("-NOPERM user ann lacks "),
                "{text}"
            );
        }
    }
    let observe = Unit {
        observed: vec!["secret1".into()],
        ..unit("DEL w")
    };
    assert_matches!(store.run(&observe).expect("it runs").ending, Ending::Failed(text) if text.starts_with("NOPERM"));
    assert_eq!(store.memory.writes, writes);
    assert_eq!(store.say("SUNIONSTORE w r; COPY r w2"), ":1 :1");
    assert_eq!(store.say("PFMERGE w3 r3"), "+OK");
    assert_eq!(store.say("GEORADIUS r2 0 0 1 m STORE w4"), ":0");
    let messages = store
        .run(&unit("PUBLISH w a; SPUBLISH w b"))
        .expect("it runs")
        .messages;
    assert!(
        messages
            .iter()
            .map(|message| message.is_sharded)
            .eq([false, true])
    );
}

#[test]
fn select_in_a_script_does_not_outlast_the_script() {
    let mut store = Store::new(64);
    store.say(&format!("SELECT 2; {SCRIPT} SELECT 3; SET k v"));
    let raw_key = Bytes::from_static(b"\xff\xffredis-db/02/k");
    assert!(store.memory.values.keys().eq([&raw_key]));
    let reserved = Unit {
        commands: vec![vec!["GET".into(), raw_key]],
        ..Unit::default()
    };
    assert!(store.run(&reserved).expect("it runs").replies[0].starts_with(b"-ERR keys that begin"));
    assert!(store.say("GET ").starts_with("-ERR the key is empty"));
}

#[test]
fn scripts_cannot_call_forbidden_or_unknown_commands() {
    for (command, expected) in [
        ("MULTI", "not allowed from script"),
        (SCRIPT, "not allowed from script"),
        ("FLUSHALL", "not atomic"),
        ("NOSUCH", "Unknown Redis command"),
        ("INFO server", "redis_version:7.0"),
    ] {
        assert!(
            Store::new(64)
                .say(&format!("{SCRIPT} {command}"))
                .contains(expected),
            "{command}"
        );
    }
}

#[test]
fn a_unit_that_forgets_missing_keys_still_writes_and_rolls_back() {
    let mut store = Store::new(64);
    store.say("HSET job a 1");
    let missing = (0..70_000).map(|it| format!("DEL side{it}; "));
    let commands = String::from_iter(missing) + "DEL job; SET side69999 new; DEL other";
    store.budget.memory_bytes = 20 << 20;
    let mut workspace = store.workspace();
    let too_large =
        format!("{commands}; SETRANGE large 8000000 x; GET large; GET large; GET large");
    assert!(
        store
            .run_in(&mut workspace, &unit(&too_large))
            .result
            .is_err()
    );
    let unchanged = store.run_in(&mut workspace, &unit("HLEN job; EXISTS side69999"));
    assert_eq!(
        unchanged.result.expect("it runs").replies,
        [":1\r\n", ":0\r\n"]
    );
    store.say(&commands);
    assert_eq!(store.say("EXISTS job other; GET side69999"), ":0 new");
}
