//! Tests Redis's keyspace notifications across stores.

use std::collections::BTreeMap;

use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, Node, http};

use super::oracle::Oracle;
use super::pubsub::{
    assert_push, call, connect, count_until_closed, strings, subscribe, three_stores, until,
    until_metric,
};

/// Commands of every class. Some of them span regions.
const SCRIPT: &str = include_str!("notifications.txt");

const GET: &str = "config get notify-keyspace-events";

/// The channels and payloads of messages, by the key that they concern.
type Events = BTreeMap<String, Vec<(String, String)>>;

#[test]
fn the_setting_and_the_events_of_each_key_agree_with_redis() {
    let Some(mut oracle) = Oracle::start() else {
        return;
    };
    let cluster = three_stores();
    let (mut redis, mut tinykv) = (oracle.connect(), connect(&cluster, 0));
    assert_eq!(call(&mut tinykv, GET), call(&mut redis, GET));
    for flags in ["Egx", "KEA", "dtexzhsl$gE", "KK$", "Kq", "K E", ""] {
        let line = format!("config set Notify-Keyspace-Events {flags}");
        let words: Vec<&str> = line.splitn(4, ' ').collect();
        assert_eq!(tinykv.call(&words).ok(), redis.call(&words).ok());
        assert_eq!(call(&mut connect(&cluster, 1), GET), call(&mut redis, GET));
    }
    assert!(configure(&mut tinykv, "KEAn").is_error("ERR CONFIG SET failed"));

    let mut reference = oracle.connect();
    call(&mut reference, "psubscribe *");
    let mut subscribers = [0, 2].map(|store| subscribe(&cluster, store, "psubscribe *"));
    // Each key ends with a `del`, which every setting selects, so no event is left for the next one.
    for flags in ["KEA", "Eglh", "Kg$zh", "Egsz"] {
        for server in [&mut redis, &mut tinykv] {
            assert_eq!(configure(server, flags), Answer::ok());
        }
        for line in SCRIPT.lines() {
            assert_eq!(call(&mut tinykv, line), call(&mut redis, line), "{line}");
        }
        reference.send(b"ping\r\n").expect("sent");
        let expected = receive(&mut reference, usize::MAX);
        for subscriber in &mut subscribers {
            assert_eq!(
                receive(subscriber, expected.values().map(Vec::len).sum()),
                expected,
                "{flags}"
            );
        }
    }
}

#[test]
fn only_keys_that_have_expired_are_reported_and_each_once() {
    let cluster = three_stores();
    let mut writer = connect(&cluster, 0);
    assert_eq!(configure(&mut writer, "Kx"), Answer::ok());
    let mut subscriber = expire_an_earlier_key(&cluster, &mut writer);
    // The second command of each pair races with the expiry, and its reply tells which came first.
    let mut expected = BTreeMap::from([("counter".to_owned(), 0)]);
    for number in 0..60 {
        let key = format!("{}{number}", ["a", "z"][number % 2]);
        call(&mut writer, &format!("set {key} v px {}", 1 + number / 3));
        let second = ["del KEY", "persist KEY", "expire KEY 1000"][number % 3];
        if call(&mut writer, &second.replace("KEY", &key)) == Answer::Integer(0) {
            expected.insert(key, 1);
        }
        if call(&mut writer, "incr counter") == Answer::Integer(1) {
            call(&mut writer, "pexpire counter 2");
            expected
                .entry("counter".to_owned())
                .and_modify(|count| *count += 1);
        }
    }
    let events = receive(&mut subscriber, expected.values().sum());
    assert_eq!(
        events
            .into_iter()
            .map(|(key, all)| (key, all.len()))
            .collect::<BTreeMap<_, _>>(),
        expected
    );

    for line in ["select 3", "hset last f v", "pexpire last 50"] {
        call(&mut writer, line);
    }
    assert_push(&mut subscriber, "pmessage * __keyspace@3__:last expired");
    assert_eq!(call(&mut writer, "exists last"), Answer::Integer(0));
}

/// Returns a subscriber that was notified of a key that was written before it subscribed.
fn expire_an_earlier_key(cluster: &Cluster, writer: &mut Connection) -> Connection {
    // One page lists both keys. The key must outlive that listing, which a slow machine delays.
    call(writer, "set early-lasting v ex 1000");
    for ttl_ms in (0..).map(|doublings| 500 << doublings) {
        until_metric(cluster, 1, "tinykv_resp_expiry_timers 0");
        call(writer, &format!("set early v px {ttl_ms}"));
        let mut subscriber = subscribe(cluster, 1, "psubscribe *");
        until(async || metric(cluster, 1, "tinykv_resp_expiry_timers").await > 0);
        if call(writer, "exists early") == Answer::Integer(1) {
            assert_push(&mut subscriber, "pmessage * __keyspace@0__:early expired");
            return subscriber;
        }
    }
    unreachable!("the range is endless")
}

#[test]
fn subscribers_outlast_a_store_and_are_closed_when_the_feed_ends() {
    let mut cluster = three_stores();
    let mut writer = connect(&cluster, 1);
    assert_eq!(configure(&mut writer, "El"), Answer::ok());
    let mut bystander = subscribe(&cluster, 1, "subscribe news");
    let mut steady = subscribe(&cluster, 1, "subscribe __keyevent@0__:rpush");
    cluster.kill(Node::Store(0)).expect("it ends");
    for key in ["a", "z"] {
        assert_eq!(
            call(&mut writer, &format!("rpush {key} x")),
            Answer::Integer(1)
        );
        assert_push(&mut steady, &format!("message __keyevent@0__:rpush {key}"));
    }
    cluster.start(Node::Store(0)).expect("it starts");
    until_metric(&cluster, 0, "tinykv_pubsub_channels 0");
    assert_eq!(
        call(&mut connect(&cluster, 0), GET),
        strings("notify-keyspace-events lE")
    );

    cluster.ctl_ok(&["config", "set", "watch_keep_ms", "0"]);
    assert_eq!(count_until_closed(&mut steady), 0);
    let refusal = call(&mut writer, "subscribe __keyevent@0__:rpush");
    assert!(
        refusal.is_error("ERR keyspace notifications need a change feed"),
        "{refusal:?}"
    );
    assert_eq!(call(&mut writer, "publish news open"), Answer::Integer(1));
    assert_push(&mut bystander, "message news open");
}

#[test]
fn journals_end_with_the_last_subscription_or_the_setting() {
    let cluster = three_stores();
    cluster.ctl_ok(&["config", "set", "watch_keep_ms", "1000"]);
    let mut writer = connect(&cluster, 0);
    let has_journals = async || {
        let counts = [0, 1, 2].map(|store| metric(&cluster, store, "tinykv_feed_regions"));
        futures::future::join_all(counts).await != [0; 3]
    };
    let mut subscriber = subscribe(&cluster, 0, "psubscribe __key*");
    assert_eq!(configure(&mut writer, "KEA"), Answer::ok());
    until(has_journals);
    assert_eq!(configure(&mut writer, ""), Answer::ok());
    until(async || !has_journals().await);
    assert_eq!(configure(&mut writer, "KEA"), Answer::ok());
    until(has_journals);
    call(&mut subscriber, "subscribe news");
    call(&mut subscriber, "punsubscribe");
    until(async || !has_journals().await);
}

fn configure(server: &mut Connection, flags: &str) -> Answer {
    call(
        server,
        &format!("config set notify-keyspace-events {flags}"),
    )
}

/// Reads messages of a pattern, up to `count` of them or up to another reply.
fn receive(subscriber: &mut Connection, count: usize) -> Events {
    let mut events = Events::new();
    for _ in 0..count {
        let push = subscriber
            .read()
            .unwrap_or_else(|error| panic!("{error} after {events:?}"));
        let Answer::Array(parts) = push else { break };
        let [_, _, Answer::Bulk(channel), Answer::Bulk(payload)] = &parts[..] else {
            break;
        };
        let [channel, payload] = [channel, payload].map(|it| it.escape_ascii().to_string());
        let (kind, name) = channel.split_once(':').expect("a notification");
        let key = if kind.starts_with("__keyspace") {
            name
        } else {
            &payload
        };
        let database = kind.trim_matches(|it: char| !it.is_ascii_digit());
        let key = if database == "0" {
            key.to_owned()
        } else {
            format!("{database}/{key}")
        };
        events.entry(key).or_default().push((channel, payload));
    }
    events
}

async fn metric(cluster: &Cluster, store: usize, name: &str) -> u64 {
    let page = http::get(cluster.address(Node::Store(store)), "/metrics")
        .await
        .expect("metrics");
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.expect("the metric exists")
}
