//! Tests that the Redis clients of different stores see each other as those of one Redis do.

use std::thread;

use tinykv_harness::operator::split;
use tinykv_harness::{Cluster, scenario};

use super::SPLIT_LIMIT;
use super::resp_units::Client;
use crate::{binary, within_limit};

#[test]
fn clients_of_different_stores_see_each_other() {
    let planned = Cluster::new(binary(), 1, 3).expect("a plan");
    let cluster = within_limit(scenario::start(planned));
    within_limit(split(&cluster.placements(), &["j"], SPLIT_LIMIT));
    several_keys_change_at_once(&cluster);
    scripts_count_subscribers(&cluster);
    connections_are_listed_and_killed(&cluster);
    commands_are_monitored_and_logged(&cluster);
    blocked_clients_get_what_is_then_deleted(&cluster);
    caches_follow_writes_through_any_store(&cluster);
    tracking_modes_select_keys(&cluster);
}

fn several_keys_change_at_once(cluster: &Cluster) {
    let [mut writer, mut reader] = [0, 1].map(|it| Client::open(cluster, it));
    thread::scope(|scope| {
        let writes = scope.spawn(move || {
            for _ in 0..10 {
                writer.check("MSET a 1 z 1", "OK");
                writer.check("DEL a z", "2");
            }
        });
        while !writes.is_finished() {
            let seen = reader.ask("MGET a z");
            assert!(["[1 1]", "[nil nil]"].contains(&seen.as_str()), "{seen}");
        }
    });
}

fn scripts_count_subscribers(cluster: &Cluster) {
    let [mut sender, mut named, mut matching] = [0, 1, 2].map(|it| Client::open(cluster, it));
    named.check("SUBSCRIBE c1", "[subscribe c1 1]");
    matching.check("PSUBSCRIBE c[12]", "[psubscribe c[12] 1]");
    let script = "redis.call('incr','runs') return {redis.call('publish','c1','a'), \
        redis.call('publish','c2','b'), redis.call('publish','c3','c'), redis.call('spublish','c1','d')}";
    sender.check(
        &format!("EVAL \"{script}\" 0; GET runs; PUBLISH c1 end"),
        "[2 1 0 0]; 1; 2",
    );
    assert_eq!(
        [named.read(), named.read()],
        ["[message c1 a]", "[message c1 end]"]
    );
    let until_unheard =
        "local n = 1 while redis.call('publish','c'..n,'') > 0 do n = n + 1 end return n";
    sender.check(&format!("EVAL \"{until_unheard}\" 0"), "3");
    sender.check(
        r#"EVAL "return redis.call('publish',math.random(),'')" 0"#,
        "0",
    );
}

fn blocked_clients_get_what_is_then_deleted(cluster: &Cluster) {
    let cases = [
        ("BLPOP k 0", "RPUSH k a b; DEL k", ["[k a]", "[k b]"]),
        (
            "BZPOPMIN k 0",
            "ZADD k 1 a 2 b; EVAL \"redis.call('del','k')\" 0",
            ["[k a 1]", "[k b 2]"],
        ),
        (
            "XREAD BLOCK 0 STREAMS k $",
            "XADD k 1 f v; XDEL k 1",
            ["[[k [[1-0 [f v]]]]]"; 2],
        ),
        (
            "XREAD BLOCK 0 STREAMS k $",
            "XADD k 2 f v; UNLINK k",
            ["[[k [[2-0 [f v]]]]]"; 2],
        ),
    ];
    for (wait, commands, expected) in cases {
        let waiting = [1, 2].map(|store| {
            let mut client = Client::open(cluster, store);
            client.send(wait);
            Client::open(cluster, store).until_blocked(1);
            client
        });
        Client::open(cluster, 0).ask(commands);
        let mut replies = waiting.map(|mut it| it.read());
        replies.sort();
        assert_eq!(replies, expected, "{commands}");
    }
}

fn connections_are_listed_and_killed(cluster: &Cluster) {
    let [mut operator, mut worker, mut other] = [0, 1, 1].map(|it| Client::open(cluster, it));
    worker.check("CLIENT SETNAME mail; CLIENT SETINFO LIB-NAME lib", "OK; OK");
    let id = worker.ask("CLIENT ID");
    worker.send("BLPOP nothing 0");
    other.until_blocked(1);
    let list = operator.ask(&format!("CLIENT LIST ID 1 {id}"));
    assert_eq!(list.lines().count(), 1, "{list}");
    for field in [" name=mail flags=b ", " lib-name=lib ", " cmd=blpop\n"] {
        assert!(list.contains(field), "{list}");
    }
    operator.check(
        &format!("CLIENT KILL ID {id} TYPE pubsub; CLIENT KILL ID {id}; CLIENT KILL ID {id}"),
        "0; 1; 0",
    );
    assert!(worker.0.is_closed().expect("the end"));
    other.until_blocked(0);
    let own = operator.ask("CLIENT ID");
    operator.check(
        &format!("CLIENT KILL 127.0.0.1:1; CLIENT KILL ID x; CLIENT KILL ID {own}"),
        "ERR; ERR; 0",
    );
    operator.check(&format!("CLIENT KILL ID {own} SKIPME no"), "1");
    assert!(operator.0.is_closed().expect("the end"));
}

fn commands_are_monitored_and_logged(cluster: &Cluster) {
    let [mut monitor, mut operator, mut worker] = [0, 1, 2].map(|it| Client::open(cluster, it));
    operator.check(
        "CONFIG SET slowlog-log-slower-than 0; SLOWLOG RESET",
        "OK; OK",
    );
    monitor.check("MONITOR", "OK");
    for (command, shown) in [
        (
            "AUTH default secret",
            r#"] "AUTH" "(redacted)" "(redacted)""#,
        ),
        ("HSET h f 'a b'", r#"] "HSET" "h" "f" "a b""#),
        ("GET none", r#"] "GET" "none""#),
    ] {
        worker.ask(command);
        let line = monitor.read();
        assert!(line.ends_with(shown), "{line}");
    }
    let log = operator.ask("SLOWLOG GET");
    let (_, older) = log.split_once("[GET none] 127.").expect(&log);
    assert!(older.contains("[HSET h f a b]"), "{log}");
    operator.check(
        "SLOWLOG LEN; CONFIG SET slowlog-log-slower-than -1; SLOWLOG RESET; GET none; SLOWLOG GET",
        "2; OK; OK; nil; []",
    );
}

/// A client caches a counter and reads it again only after an invalidation. It must end with the last value.
fn caches_follow_writes_through_any_store(cluster: &Cluster) {
    let mut reader = Client::open(cluster, 0);
    reader.ask("HELLO 3");
    reader.check("CLIENT TRACKING ON", "OK");
    let mut follow_until = |wanted: &str| {
        reader.send("GET counter");
        loop {
            match reader.read() {
                push if push.starts_with("[invalidate ") => reader.send("GET counter"),
                value if value == wanted => return,
                _ => {}
            }
        }
    };
    thread::scope(|scope| {
        for store in 0..3 {
            let mut writer = Client::open(cluster, store);
            scope.spawn(move || (0..30).for_each(|_| drop(writer.ask("INCR counter"))));
        }
        follow_until("90");
    });
    Client::open(cluster, 1).check("PEXPIRE counter 500", "1");
    follow_until("nil");
}

/// All keys are in one region, so their invalidations keep their order.
fn tracking_modes_select_keys(cluster: &Cluster) {
    let [mut target, mut reader, mut writer] = [0, 0, 1].map(|it| Client::open(cluster, it));
    let on = format!("CLIENT TRACKING ON REDIRECT {}", target.ask("CLIENT ID"));
    target.ask("SUBSCRIBE __redis__:invalidate");
    writer.check(&on, "ERR");
    let cases = [
        (
            "OPTIN; GET a1; CLIENT CACHING YES; MULTI; HLEN a2; EXEC",
            "a",
        ),
        ("OPTOUT; CLIENT CACHING NO; GET b1; MGET b2", "b"),
        ("BCAST PREFIX c2; GET c1", "c"),
    ];
    for (commands, prefix) in cases {
        assert!(
            !reader
                .ask(&format!("RESET; {on} {commands}"))
                .contains("ERR")
        );
        writer.ask(&format!("INCR {prefix}1; HSET {prefix}2 f v"));
        assert_eq!(
            target.read(),
            format!("[message __redis__:invalidate [{prefix}2]]")
        );
    }
    reader.check(
        "CLIENT TRACKING ON; CLIENT TRACKING ON BCAST PREFIX c; CLIENT CACHING YES",
        "ERR; ERR; ERR",
    );
}
