//! Tests calls that are slow, large or many. `lab overload` and `lab containers` measure them at full size.

use std::assert_matches;
use std::thread;

use tinykv_harness::operator::split;
use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, Node, Usage, scenario};

use crate::{TIME_LIMIT, binary, within_limit};

fn one_store(arguments: &[&str]) -> Cluster {
    let cluster = Cluster::new(binary(), 1, 1).expect("a cluster");
    within_limit(scenario::start(cluster.with_store_arguments(arguments)))
}

fn connect(cluster: &Cluster) -> Connection {
    Connection::open(&cluster.resp()[0]).expect("a server")
}

fn ask(client: &mut Connection, command: &str) -> Answer {
    client
        .call(&Vec::from_iter(command.split(' ')))
        .expect("a reply")
}

fn eval(client: &mut Connection, key: &str, script: &str) -> Answer {
    client.call(&["EVAL", script, "1", key]).expect("a reply")
}

/// Runs the Lua statements in `body` for each `n` below `count`, in scripts of `step` iterations.
fn fill(client: &mut Connection, key: &str, count: usize, step: usize, body: &str) {
    for first in (0..count).step_by(step) {
        let script = format!("for n = {first}, {} do {body} end", first + step - 1);
        assert_eq!(eval(client, key, &script), Answer::Null);
    }
}

#[test]
fn scans_end_while_keys_keep_expiring() {
    let cluster = one_store(&[]);
    let client = &mut connect(&cluster);
    // A key expires in every millisecond, for longer than a scan is retried.
    fill(
        client,
        "k",
        20_000,
        1_000,
        "redis.call('SET', 'k' .. n, 'v', 'PX', 20000 - n)",
    );
    let count = ask(client, "DBSIZE");
    assert_matches!(count, Answer::Integer(..20_000));
    assert_matches!(ask(client, "KEYS k*"), Answer::Array(_));
}

#[test]
fn the_excess_of_long_reads_is_refused_as_busy() {
    let cluster = one_store(&[]);
    fill(
        &mut connect(&cluster),
        "s",
        30_000,
        1_000,
        "redis.call('SADD', 's', n)",
    );
    // A larger machine has more slots.
    assert!(
        [48, 192, 768]
            .into_iter()
            .any(|count| refused_long_reads(&cluster, count) > 0)
    );
}

/// Sends `count` long reads at once and a short one, and returns the number of refusals.
fn refused_long_reads(cluster: &Cluster, count: usize) -> usize {
    let mut clients = Vec::from_iter((0..count).map(|_| connect(cluster)));
    for client in &mut clients {
        client.send(b"SINTERCARD 2 s s\r\n").expect("it is open");
    }
    assert_eq!(
        ask(&mut connect(cluster), "SISMEMBER s 7"),
        Answer::Integer(1)
    );
    let replies = Vec::from_iter(clients.iter_mut().map(|it| it.read().expect("a reply")));
    let (served, refused): (Vec<_>, Vec<_>) = replies
        .iter()
        .partition(|it| **it == Answer::Integer(30_000));
    assert!(served.len() >= 2, "{replies:?}");
    assert!(
        refused.iter().all(|it| it.is_error("TRYAGAIN")),
        "{refused:?}"
    );
    refused.len()
}

#[test]
fn a_script_removes_a_backlog_with_its_side_keys_across_regions() {
    let cluster = one_store(&["--memory", "128MiB"]);
    within_limit(split(
        &cluster.placements(),
        &["job:3", "job:7"],
        TIME_LIMIT,
    ));
    let client = &mut connect(&cluster);
    fill(
        client,
        "job:0",
        3_000,
        500,
        "redis.call('HSET', 'job:' .. n, 'data', '{}')",
    );
    assert_eq!(ask(client, "SET job:2999:19 side"), Answer::ok());
    // With a lock and a slot for each, the missing keys would not fit into the store's memory for calls.
    let trim = "local removed = 0
        for n = 0, 2999 do
            local keys = {'job:' .. n}
            for side = 1, 19 do keys[side + 1] = keys[1] .. ':' .. side end
            removed = removed + redis.call('DEL', unpack(keys))
        end
        redis.call('SET', 'job:2998:7', 'new')
        return removed";
    assert_eq!(eval(client, "job:0", trim), Answer::Integer(3_001));
    assert_eq!(
        ask(client, "KEYS *"),
        Answer::Array(vec![Answer::bulk("job:2998:7")])
    );
}

#[test]
fn a_long_transaction_that_waits_for_a_slot_beyond_its_request_runs_once() {
    let cluster = one_store(&["--resp-time-limit-ms", "6000"]);
    within_limit(split(&cluster.placements(), &["m"], TIME_LIMIT));
    let mut endless = [connect(&cluster), connect(&cluster)];
    for (number, client) in endless.iter_mut().enumerate() {
        let command = format!("EVAL 'while true do end' 1 a{number}\r\n");
        client.send(command.as_bytes()).expect("it is open");
    }
    // It needs locks for its second key, and only then proves too long for a shared transaction.
    let script = "redis.call('INCR', 'a') redis.call('INCR', 'z')
        for n = 1, 2e7 do end
        return redis.call('INCR', 'z')";
    let client = &mut connect(&cluster);
    assert_eq!(eval(client, "a", script), Answer::Integer(2));
    for client in &mut endless {
        let reply = client.read().expect("a reply");
        assert!(reply.is_error("ERR"), "{reply:?}");
    }
    assert_eq!(
        ask(client, "MGET a z"),
        Answer::Array(["1", "2"].map(Answer::bulk).into())
    );
}

#[test]
fn a_script_past_a_limit_changes_nothing_and_names_the_setting() {
    let cluster = one_store(&["--memory", "128MiB", "--resp-time-limit-ms", "200"]);
    let client = &mut connect(&cluster);
    for (script, setting) in [
        ("while true do end", "--resp-time-limit-ms"),
        (
            "for n = 1, 40 do redis.call('SET', 'k' .. n, string.rep('x', 2^20)) end",
            "--memory",
        ),
    ] {
        let reply = eval(client, "k", &format!("redis.call('SET', 'k', 1) {script}"));
        assert_matches!(&reply, Answer::Error(text) if text.contains(setting));
        assert_eq!(ask(client, "DBSIZE"), Answer::Integer(0));
    }
}

#[test]
fn slow_readers_and_transactions_on_large_values_stay_near_the_budget() {
    let cluster = one_store(&["--memory", "128MiB"]);
    let client = &mut connect(&cluster);
    fill(
        client,
        "list",
        1_000,
        100,
        "redis.call('RPUSH', 'list', string.rep('x', 10000))",
    );
    fill(
        client,
        "s",
        240,
        2,
        "redis.call('SET', 's' .. n, string.rep('x', 1000000))",
    );
    let usage =
        || Usage::of(cluster.process_id(Node::Store(0)).expect("it runs")).expect("its usage");
    let before = usage().resident_peak_bytes;
    let mut slow = Vec::from_iter((0..30).map(|_| connect(&cluster)));
    for reader in &mut slow {
        reader.send(b"LRANGE list 0 -1\r\n").expect("it is open");
    }
    thread::scope(|scope| {
        for number in 0..8 {
            let mut client = connect(&cluster);
            let keys =
                Vec::from_iter((0..30).map(|it| format!("'s{}'", 30 * number + it))).join(",");
            let script = format!("redis.call('INCR', KEYS[1]) return redis.call('DEL', {keys})");
            scope.spawn(move || {
                assert_eq!(
                    until_served(|| eval(&mut client, &format!("a{number}"), &script)),
                    Answer::Integer(30)
                )
            });
        }
    });
    let list = until_served(|| ask(client, "LRANGE list 0 -1"));
    assert_matches!(list, Answer::Array(items) if items.len() == 1_000);
    // The replies alone have 300 MB, and the values 240 MB.
    let growth = usage().resident_peak_bytes.saturating_sub(before);
    assert!(growth < 128 << 20, "{growth}");
}

#[test]
fn reads_that_are_known_to_be_large_run_only_once() {
    let cluster = one_store(&["--memory", "128MiB"]);
    let client = &mut connect(&cluster);
    fill(
        client,
        "list",
        1_000,
        100,
        "redis.call('RPUSH', 'list', string.rep('x', 10000))",
    );
    let read = |client: &mut Connection| {
        let list = ask(client, "LRANGE list 0 -1");
        assert_matches!(list, Answer::Array(items) if items.len() == 1_000);
    };
    read(client);
    // The slow log then has an entry for each run. There is memory for only one reply at a time.
    assert_eq!(
        ask(client, "CONFIG SET slowlog-log-slower-than 0"),
        Answer::ok()
    );
    assert_eq!(ask(client, "SLOWLOG RESET"), Answer::ok());
    thread::scope(|scope| {
        for mut reader in (0..6).map(|_| connect(&cluster)) {
            scope.spawn(move || read(&mut reader));
        }
    });
    let Answer::Array(entries) = ask(client, "SLOWLOG GET 100") else {
        panic!("the log is not an array");
    };
    let words = Answer::Array(["LRANGE", "list", "0", "-1"].map(Answer::bulk).into());
    let runs = entries
        .iter()
        .filter(|it| matches!(it, Answer::Array(fields) if fields.contains(&words)));
    assert_eq!(runs.count(), 6, "{entries:?}");
}

#[test]
fn large_puts_beyond_the_memory_are_refused_as_busy_and_repeated() {
    let cluster = one_store(&["--memory", "128MiB"]);
    within_limit(async {
        let client = tinykv_harness::load::client(&cluster.placements(), TIME_LIMIT).await?;
        let puts = (0..32).map(|number| client.put(format!("k{number}"), vec![number; 1 << 20]));
        futures::future::try_join_all(puts)
            .await
            .expect("no put is undetermined");
        assert_eq!(
            client.get("k31").await.expect("a read"),
            Some(vec![31; 1 << 20].into())
        );
        Ok::<_, String>(())
    });
}

/// Repeats a call that the store refuses as busy.
fn until_served(call: impl FnMut() -> Answer) -> Answer {
    std::iter::repeat_with(call)
        .take(20)
        .find(|it| !it.is_error("TRYAGAIN"))
        .expect("the store serves it")
}
