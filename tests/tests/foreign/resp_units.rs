//! Tests collections, databases, scripts, transactions and blocking commands through a cluster's RESP
//! servers.

use std::collections::BTreeSet;

use tinykv_harness::operator::split;
use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, Node, scenario};

use super::{BORDERS, SPLIT_LIMIT, cluster, key};
use crate::{binary, within_limit};

/// Default number of commands in the large transaction. `TINYKV_EXEC_COMMANDS` overrides it.
const EXEC_COMMANDS: u32 = 10_000;

/// Maximum number of times that a test asks for a state that it expects soon.
const POLLS_MAX: usize = 1_000_000;

/// A connection that sends inline commands and shows replies as text.
pub(super) struct Client(pub(super) Connection);

impl Client {
    pub(super) fn open(cluster: &Cluster, store: usize) -> Client {
        Client(Connection::open(&cluster.resp()[store]).expect("a server"))
    }

    /// Sends commands, which are separated by semicolons.
    pub(super) fn send(&mut self, commands: &str) {
        let lines = commands.replace("; ", "\r\n") + "\r\n";
        self.0.send(lines.as_bytes()).expect("it is open");
    }

    pub(super) fn read(&mut self) -> String {
        shown(&self.0.read().expect("a reply"))
    }

    /// Sends commands as one pipeline, and returns their replies, except for `QUEUED`.
    pub(super) fn ask(&mut self, commands: &str) -> String {
        self.send(commands);
        let replies = commands.split("; ").map(|_| self.read());
        Vec::from_iter(replies.filter(|reply| reply != "QUEUED")).join("; ")
    }

    #[track_caller]
    pub(super) fn check(&mut self, commands: &str, replies: &str) {
        assert_eq!(self.ask(commands), replies, "{commands:.200}");
    }

    /// Waits until this many clients of the store are blocked.
    #[track_caller]
    pub(super) fn until_blocked(&mut self, count: usize) {
        let line = format!("blocked_clients:{count}\r");
        assert!((0..POLLS_MAX).any(|_| self.ask("INFO clients").contains(&line)));
    }
}

/// Formats a reply. An error is shown by its code.
fn shown(answer: &Answer) -> String {
    match answer {
        Answer::Simple(text) => text.clone(),
        Answer::Error(text) => {
            println!("{text}");
            text.split(' ').take(1).collect()
        }
        Answer::Integer(number) => number.to_string(),
        Answer::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Answer::Null => "nil".to_owned(),
        Answer::Array(all) => format!("[{}]", Vec::from_iter(all.iter().map(shown)).join(" ")),
    }
}

/// Starts a cluster that is split at `BORDERS`, and whose stores have a flag.
fn cluster_with(flag: &str) -> Cluster {
    let planned = Cluster::new(binary(), 1, 3).expect("a plan");
    within_limit(async {
        let cluster = scenario::start(planned.with_store_arguments(&[flag])).await?;
        split(&cluster.placements(), &BORDERS, SPLIT_LIMIT).await?;
        Ok(cluster)
    })
}

#[test]
fn databases_transactions_and_pipelines_span_regions() {
    let cluster = cluster_with("--resp-flush=on");
    let [mut one, mut other] = [0, 1].map(|store| Client::open(&cluster, store));
    databases(&mut one, &mut other);
    transactions(&mut one, &mut other);
    pipelines(&mut one);
    large_transaction(&mut other);
    one.check(
        "CLIENT SETNAME worker; ROLE; WAIT 1 0",
        "OK; [master 0 []]; 1",
    );
    let list = Client::open(&cluster, 0).ask("CLIENT LIST");
    assert!(
        list.contains(" name=worker ") && list.contains(" addr=127."),
        "{list}"
    );
}

fn databases(one: &mut Client, other: &mut Client) {
    one.check(
        "SET a 0; SELECT 15; GET a; SET a 15; RPUSH l x",
        "OK; OK; nil; OK; 1",
    );
    one.check(
        "SELECT 16; KEYS *; DBSIZE; MGET l a",
        "ERR; [a l]; 2; [nil 15]",
    );
    one.check(
        "GET l; STRLEN l; TYPE l; EXISTS l a; TTL l",
        "WRONGTYPE; WRONGTYPE; list; 2; -1",
    );
    one.check("SCAN 0 TYPE list; SCAN 0 TYPE string", "[0 [l]]; [0 [a]]");
    other.check("KEYS *; DBSIZE; SCAN 0; RANDOMKEY", "[a]; 1; [0 [a]]; a");
    other.check(
        r#"GET "\xff\xffredis-db/15/a"; KEYS "\xff\xffredis-db/*""#,
        "ERR; []",
    );
    let drawn: BTreeSet<String> = (0..40).map(|_| one.ask("RANDOMKEY")).collect();
    assert_eq!(Vec::from_iter(drawn), ["a", "l"]);
    other.check("FLUSHDB; DBSIZE", "OK; 0");
    one.check(
        "MOVE l 0; GET a; FLUSHDB; DBSIZE; SET a 1",
        "1; 15; OK; 0; OK",
    );
    other.check("LRANGE l 0 -1; FLUSHALL", "[x]; OK");
    one.check("DBSIZE; SELECT 0; DBSIZE", "0; OK; 0");
}

fn transactions(one: &mut Client, other: &mut Client) {
    one.check(
        "MULTI; SET a 1; LPUSH l; EXEC; GET a",
        "OK; ERR; EXECABORT; nil",
    );
    one.check(
        "MULTI; DBSIZE; SET a 1; LPOP a; KEYS *; FLUSHALL; SADD s x; DBSIZE; BLPOP l 0; EXEC",
        "OK; [0 OK WRONGTYPE [a] OK 1 1 nil]",
    );
    let changes = "MULTI; SELECT 3; CLIENT SETNAME n; INCR a; EXEC; CLIENT GETNAME; EXISTS s";
    one.check("WATCH a s", "OK");
    other.check("SADD s y", "1");
    one.check(changes, "OK; nil; nil; 1");
    one.check(&format!("WATCH a s; {changes}"), "OK; OK; [OK OK 1]; n; 0");
    one.check(
        "MULTI; SELECT 0; DISCARD; GET a; RESET; GET a",
        "OK; OK; 1; RESET; nil",
    );
}

/// Checks pipelines that change region seldom, and at every command.
fn pipelines(client: &mut Client) {
    for (round, step) in [(1, 1), (2, 21)] {
        let keys = (0..200).map(|number| key(number * step % 200));
        let commands =
            keys.map(|key| format!("RPUSH {key} x; SET {key}s 7; INCR {key}s; GET {key}s"));
        let replies = vec![format!("{round}; OK; 8; 8"); 200];
        client.check(&Vec::from_iter(commands).join("; "), &replies.join("; "));
    }
    // More keys than one sample: the choice must also reach those after it.
    assert!((0..500).any(|_| ("k150".."l").contains(&&*client.ask("RANDOMKEY"))));
    let keys = Vec::from_iter((0..200).map(key)).join(" ");
    client.check(&format!("DEL {keys} k000 none; FLUSHALL"), "200; OK");
}

fn large_transaction(client: &mut Client) {
    let count = std::env::var("TINYKV_EXEC_COMMANDS")
        .map_or(EXEC_COMMANDS, |it| it.parse().expect("a number"));
    let commands = (0..count).map(|number| format!("INCR {}:{number}; ", key(number % 200)));
    let replies = client.ask(&format!(
        "MULTI; {}EXEC; DBSIZE",
        String::from_iter(commands)
    ));
    let ones = vec!["1"; count as usize].join(" ");
    assert!(
        replies == format!("OK; [{ones}]; {count}"),
        "{replies:.200}"
    );
}

/// U2 and U4.
#[test]
fn blocked_clients_get_each_element_once_also_after_a_store_is_killed() {
    let mut cluster = cluster();
    let [mut waiter, mut pusher, mut leaver] = [0; 3].map(|store| Client::open(&cluster, store));
    waiter.check("BLPOP k010 k190 0.05; BLPOP k010 -1", "nil; ERR");
    pusher.check("RPUSH k010 low; RPUSH k190 high", "1; 1");
    waiter.check(
        "BLPOP k011 k190 k010 0; BLMPOP 0 2 k190 k010 LEFT",
        "[k190 high]; [k010 [low]]",
    );

    leaver.send("BLPOP k010 0; SET after 1; QUIT");
    pusher.until_blocked(1);
    drop(leaver);
    pusher.until_blocked(0);
    pusher.check("RPUSH k010 kept; EXISTS after; LPOP k010", "1; 0; kept");

    waiter.send("XREAD BLOCK 0 STREAMS k030s k170s $ $; PING");
    pusher.until_blocked(1);
    pusher.check("XADD k170s 1-1 f v", "1-1");
    assert_eq!(
        [waiter.read(), waiter.read()],
        ["[[k170s [[1-1 [f v]]]]]", "PONG"]
    );

    consumers_of_groups(&cluster, &mut pusher);

    let mut waiters = BORDERS.map(|_| Client::open(&cluster, 0));
    for (waiter, key) in waiters.iter_mut().zip(BORDERS) {
        waiter.send(&format!("BRPOP a {key} 0"));
    }
    pusher.until_blocked(BORDERS.len());
    cluster.kill(Node::Store(1)).expect("killed");
    for (waiter, key) in waiters.iter_mut().zip(BORDERS) {
        pusher.check(&format!("LPUSH {key} first second"), "2");
        assert_eq!(waiter.read(), format!("[{key} first]"));
        pusher.check(&format!("LRANGE {key} 0 -1"), "[second]");
    }
}

/// Each group's consumers are served in the order of their arrival, also after the first has left.
fn consumers_of_groups(cluster: &Cluster, pusher: &mut Client) {
    pusher.check(
        "XGROUP CREATE s g $ MKSTREAM; XGROUP CREATE s h $",
        "OK; OK",
    );
    let mut blocked = 0;
    let [mut leaver, first, second, third, fourth, other] =
        ["g", "g", "g", "g", "g", "h"].map(|group| {
            let mut client = Client::open(cluster, 0);
            client.send(&format!(
                "XREADGROUP GROUP {group} c{blocked} COUNT 1 BLOCK 0 STREAMS s >"
            ));
            blocked += 1;
            pusher.until_blocked(blocked);
            client
        });
    pusher.check("XREADGROUP GROUP g late BLOCK 10 STREAMS s >", "nil");
    leaver.0.end_input().expect("it is open");
    assert!(leaver.0.is_closed().expect("in time"));
    pusher.check("MULTI; XADD s 1 f v; XADD s 2 f v; EXEC", "OK; [1-0 2-0]");
    for (mut client, id) in [(first, 1), (second, 2), (other, 1)] {
        assert_eq!(client.read(), format!("[[s [[{id}-0 [f v]]]]]"));
    }
    pusher.check("XGROUP DESTROY s g", "1");
    assert_eq!([third, fourth].map(|mut it| it.read()), ["NOGROUP"; 2]);
}

#[test]
fn a_loaded_script_runs_on_all_stores_until_it_is_flushed() {
    /// The digest of `return 1`.
    const ONE: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    // By default, the runaway script below would fill a share of the machine's memory.
    let mut cluster = cluster_with("--memory=256MiB");
    let mut clients = [0, 1, 2].map(|store| Client::open(&cluster, store));
    clients[0].check(
        &format!("EVALSHA {ONE} 0; EVAL 'return 1' 0; EVALSHA {ONE} 0"),
        "NOSCRIPT; 1; 1",
    );
    clients[1].check(
        &format!("MULTI; EVAL ( 0; SCRIPT LOAD 'return 1'; EVALSHA {ONE} 0; EXEC"),
        &format!("OK; [ERR {ONE} 1]"),
    );
    let id = clients[0].ask(
        r#"SCRIPT LOAD "redis.call('incr', 'k010') return {redis.call('incr', 'k190'), #redis.call('keys', 'k*')}""#,
    );
    for (client, count) in clients.iter_mut().zip(1..) {
        client.check(
            &format!("EVALSHA {id} 0; EVALSHA_RO {id} 0"),
            &format!("[{count} 2]; ERR"),
        );
    }
    // A script that has named thousands of keys when it exceeds its memory leaves none of them.
    let runaway = "local v = ('x'):rep(8192) for i = 1, 1e9 do redis.call('set', 'q' .. i, v) end";
    clients[1].check(&format!("EVAL \"{runaway}\" 0; KEYS q*"), "ERR; []");
    cluster.kill(Node::Store(0)).expect("killed");
    cluster.start(Node::Store(0)).expect("started");
    let reopened = (0..600).find_map(|_| {
        tinykv_harness::pause_between_polls();
        Connection::open(&cluster.resp()[0]).ok()
    });
    clients[0] = Client(reopened.expect("the store listens"));
    clients[0].check(&format!("EVALSHA {id} 0; SCRIPT FLUSH"), "[4 2]; OK");
    for client in &mut clients {
        client.check(
            &format!("SCRIPT EXISTS {id} {ONE}; EVALSHA {id} 0"),
            "[0 0]; NOSCRIPT",
        );
    }
}
