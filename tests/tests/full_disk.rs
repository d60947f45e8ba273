//! Checks every Redis command, and the other kinds of removal, on a full disk (D8).
//!
//! Commas separate the rows of a table, and semicolons the commands of a row. Each row has its own
//! keys: `@n` is missing, and [`VALUES`] creates the others.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use tinykv_client::{Options, RawClient, WriteBatch};
use tinykv_harness::operator::split;
use tinykv_harness::{Cluster, Node, Tmpfs, scenario, skip};
use tinykv_types::commands;
use tinykv_types::rdb::payload;

use crate::{TIME_LIMIT, binary, within_limit};

const VALUES: [(&str, &str); 6] = [
    ("@v", "set @v 1 ex 9999"),
    ("@h", "hset @h a 1 b 2; hexpire @h 9999 fields 1 a"),
    ("@l", "rpush @l 1 2 3"),
    ("@s", "sadd @s a b"),
    ("@z", "zadd @z 1 a 2 b"),
    (
        "@x",
        "xadd @x 1 f v; xadd @x 2 f v; xgroup create @x g 0; xreadgroup group g c count 1 streams @x >",
    ),
];

/// Commands that change nothing.
const READS: &str = "get @v, mget @v far, strlen @v, getrange @v 0 1, substr @v 0 1, lcs @v far, \
    getbit @v 0, bitcount @v, bitpos @v 1, bitfield_ro @v get u8 0, bitfield @v get u8 0, exists @v, \
    touch @v, ttl @v, pttl @v, expiretime @v, pexpiretime @v, type @l, scan 0, keys f*, randomkey, \
    dbsize, object encoding @l, memory usage @l, sort @l, sort_ro @l, hget @h a, hmget @h a, \
    hgetall @h, hkeys @h, hvals @h, hexists @h a, hlen @h, hstrlen @h a, hrandfield @h, hscan @h 0, \
    httl @h fields 1 a, hpttl @h fields 1 a, hexpiretime @h fields 1 a, hpexpiretime @h fields 1 a, \
    llen @l, lrange @l 0 1, lindex @l 0, lpos @l 1, scard @s, sismember @s a, smismember @s a, \
    smembers @s, srandmember @s, sscan @s 0, sintercard 2 @s far, sunion @s far, sinter @s far, \
    sdiff @s far, zcard @z, zscore @z a, zmscore @z a, zrank @z a, zrevrank @z a, zrandmember @z, \
    zscan @z 0, zrange @z 0 1, zrevrange @z 0 1, zrangebyscore @z 0 1, zrevrangebyscore @z 1 0, \
    zrangebylex @z - +, zrevrangebylex @z + -, zcount @z 0 1, zlexcount @z - +, zintercard 2 @z far, \
    zunion 2 @z far, zinter 2 @z far, zdiff 2 @z far, xlen @x, xrange @x - +, xrevrange @x + -, \
    xread streams @x far 0 0, xpending @x g, xinfo stream @x, publish c m, spublish c m, \
    pfcount @n far, geodist @z a b, geohash @z a, geopos @z c, georadius @z 0 0 1 m, \
    georadius_ro @z 0 0 1 m, georadiusbymember_ro @z a 1 m, geosearch @z frommember a bybox 1 1 m, \
    eval_ro RELAY 0 sunion @s far, evalsha_ro DIGEST 0 get @v, eval RELAY 0 mget @v far, \
    fcall_ro read 0 get @v, function list, function dump, dump @l";

/// Commands that change a key without adding data.
const REMOVALS: &str = "del @l, unlink @v, getdel @v, getex @v ex 99, expire @l 99, pexpire @v 99, \
    expireat @v 9999999999, pexpireat @v 9999999999000, persist @v, hdel @h a, \
    hexpire @h 99 fields 1 b, hpexpire @h 99 fields 1 b, hexpireat @h 9999999999 fields 1 b, \
    hpexpireat @h 1 fields 1 b, hpersist @h fields 1 a, lpop @l, rpop @l, blpop @l 0, brpop @l 0, \
    lmpop 1 @l left, blmpop 0 1 @l left, lmove @l @n left left, blmove @l @n left left 0, \
    rpoplpush @l @n, brpoplpush @l @n 0, ltrim @l 0 0, lrem @l 0 1, srem @s a, spop @s, \
    smove @s @n a, sinterstore @s @n, zrem @z a, zpopmin @z, zpopmax @z, bzpopmin @z 0, \
    bzpopmax @z 0, zmpop 1 @z min, bzmpop 0 1 @z min, zremrangebyrank @z 0 0, \
    zremrangebyscore @z 1 1, zremrangebylex @z - [a, xtrim @x maxlen 0, xdel @x 1, xack @x g 1, \
    xreadgroup group g c streams @x >, xclaim @x g d 0 1, xautoclaim @x g d 0 0, \
    xgroup setid @x g 2, xgroup delconsumer @x g c, xgroup destroy @x g, evalsha DIGEST 0 lpop @l, \
    fcall relay 0 lpop @l";

/// Commands that are refused.
const ADDITIONS: &str = "set @n 1, mset @n 1, incr @v, decr @v, incrby @v 1, decrby @v 1, \
    append @v 1, setnx @n 1, setex @n 99 1, psetex @n 99999 1, getset @v 2, setrange @v 1 1, \
    incrbyfloat @v 1, msetnx @n 1, setbit @v 99 1, bitop not @n @v, bitfield @v set u8 8 1, \
    rename @l @n, renamenx @l @n, copy @l @n, move @l 1, sort @l store @n, hset @h c 1, \
    hmset @h c 1, hsetnx @h c 1, hincrby @h c 1, hincrbyfloat @h c 1, lpush @l 4, rpush @l 4, \
    lpushx @l 4, rpushx @l 4, lset @l 0 44, linsert @l before 1 4, sadd @s c, sunionstore @n @s, \
    sinterstore @n @s, sdiffstore @n @s, zadd @z 3 c, zincrby @z 3 c, zrangestore @n @z 0 1, \
    zunionstore @n 1 @z, zinterstore @n 1 @z, zdiffstore @n 1 @z, xadd @x 3 f v, xsetid @x 9, \
    pfadd @n a, pfmerge @n far, geoadd @z 0 0 c, georadius @z -180 -85 99 km store @n, \
    georadiusbymember @z a 1 m store @n, geosearchstore @n @z frommember a byradius 1 m, \
    xgroup create @x other 0, xgroup createconsumer @x g d, eval RELAY 0 rpush @l 4, \
    fcall relay 0 rpush @l 4, restore @n 0 PAYLOAD, function load replace \"LIBRARY --changed\"";

/// Served commands that run last, and only outside a transaction.
const OTHERS: &str = "ping, echo x, select 0, time, info, role, wait 0 0, command count, \
    config get *, hello 2, auth default x, acl whoami, client id, reset, quit, \
    sentinel masters, cluster slots, asking, readonly, readwrite, \
    watch k far; multi; exec, unwatch, multi; discard, subscribe c; unsubscribe, \
    psubscribe c; punsubscribe, ssubscribe c; sunsubscribe, pubsub numpat, script exists DIGEST, \
    function load replace \"LIBRARY\", function flush, \
    slowlog len, monitor; reset, script flush, flushdb, flushall";

/// A script that calls the command in its arguments.
const RELAY: &str = "return redis.call(unpack(ARGV))";

/// A library whose functions do the same.
const LIBRARY: &str = "#!lua name=l\\n local function relay(_, words) return redis.call(unpack(words)) end \
    redis.register_function('relay', relay) \
    redis.register_function{function_name='read', callback=relay, flags={'no-writes'}}";

const DISK_BYTES: u64 = 1 << 30;

/// Free space that is less than a store's reserve.
const LOW_BYTES: u64 = 100 << 20;

#[test]
fn every_command_has_a_row_that_fits_its_flags() {
    let has = |table: &str, name: &str| {
        let mut commands = table.split([',', ';']);
        commands.any(|it| it.split_whitespace().next() == Some(name))
    };
    for spec in commands::all() {
        let tables: &[&str] = match spec.flags {
            flags if flags.contains(&"readonly") => &[READS],
            flags if flags.contains(&"write") => &[REMOVALS, ADDITIONS, OTHERS],
            _ => &[READS, REMOVALS, OTHERS],
        };
        assert!(
            tables.iter().any(|it| has(it, spec.name)),
            "{} has no row",
            spec.name
        );
    }
}

#[test]
fn a_full_disk_refuses_only_what_adds_data() {
    let planned = Cluster::new(binary(), 1, 1).expect("a plan");
    let mut cluster = planned.with_store_arguments(&["--resp-flush=on", "--resp-cluster=on"]);
    let Some(disk) = Tmpfs::create(cluster.data_dir(Node::Store(0)), DISK_BYTES) else {
        return skip("commands on a full disk", "mounting a tmpfs needs root");
    };
    cluster = within_limit(scenario::start(cluster));
    within_limit(split(&cluster.placements(), &["g"], TIME_LIMIT));
    assert_served(
        &cluster,
        "script load RELAY; function load \"LIBRARY\"; rpush queue first second; mset a 1 x 1 y 1",
    );
    cluster.json("txn put a 1 x 1");
    let [reads, removals, additions] = [("kr", READS), ("kd", REMOVALS), ("ka", ADDITIONS)]
        .map(|(prefix, table)| prepare(&cluster, prefix, table));

    disk.leave_free(LOW_BYTES);
    within_limit(async {
        let mut polls = tokio::time::interval(Duration::from_millis(50));
        while !ask(&cluster, "set probe 1").contains("disk full") {
            polls.reset();
            polls.tick().await;
        }
        Ok(())
    });

    for (row, _) in reads {
        assert_served(&cluster, &row);
    }
    for (row, keys) in removals {
        let (replies, has_changed) = observe(&cluster, &row, &keys);
        assert!(has_changed && !has_error(&replies), "{row}: {replies}");
    }
    for (row, keys) in additions {
        let (replies, has_changed) = observe(&cluster, &row, &keys);
        assert!(
            !has_changed && replies.contains("disk full"),
            "{row}: {replies}"
        );
    }
    let mixed = ask(&cluster, "lpop queue; rpush queue third; lpop queue");
    assert!(
        ["first", "disk full", "second"]
            .iter()
            .all(|it| mixed.contains(it)),
        "{mixed}"
    );
    other_clients(&cluster);
    OTHERS
        .split(", ")
        .for_each(|row| assert_served(&cluster, row));
}

fn other_clients(cluster: &Cluster) {
    cluster.json("txn del a x");
    cluster.assert_refused("txn put a 2", "disk full");
    within_limit(async {
        let client = RawClient::new(
            &cluster.placements(),
            Options {
                deadline: TIME_LIMIT,
            },
        );
        let removal = || WriteBatch::new().delete("a").delete("x");
        let refusal = client
            .write(removal().put("y", "2"))
            .await
            .expect_err("it adds data");
        assert!(refusal.to_string().contains("disk full"), "{refusal}");
        client.write(removal()).await.expect("it only removes");
        client
            .expire("y", Some(TIME_LIMIT))
            .await
            .expect("it adds nothing");
        Ok(())
    });
}

/// Creates the keys for each row of a table: once alone, and once in a transaction that spans two
/// regions. Returns the rows with their keys.
fn prepare(cluster: &Cluster, prefix: &str, table: &str) -> Vec<(String, String)> {
    let forms = |row: &str| [row.to_owned(), format!("multi; {row}; get far; exec")];
    let (mut rows, mut setup) = (Vec::new(), Vec::new());
    for (number, row) in table.split(", ").flat_map(forms).enumerate() {
        let named = |text: &str| text.replace('@', &format!("{prefix}{number}"));
        let values = VALUES.iter().filter(|(key, _)| row.contains(key));
        setup.extend(values.map(|(_, commands)| named(commands)));
        rows.push((named(&row), named("@n @v @h @l @s @z @x")));
    }
    assert_served(cluster, &setup.join("; "));
    rows
}

/// Runs a row. Returns its replies, and whether it has changed one of the keys.
fn observe(cluster: &Cluster, row: &str, keys: &str) -> (String, bool) {
    let (mut watcher, mut reply) = (connect(cluster), [0; 5]);
    send(&mut watcher, &format!("watch {keys}"));
    watcher.read_exact(&mut reply).expect("a reply");
    assert_eq!(&reply, b"+OK\r\n");
    let replies = ask(cluster, row);
    (replies, finish(watcher, "multi; exec").contains("*-1"))
}

fn assert_served(cluster: &Cluster, row: &str) {
    let replies = ask(cluster, row);
    assert!(!has_error(&replies), "{row}: {replies}");
}

fn has_error(replies: &str) -> bool {
    replies.lines().any(|line| line.starts_with('-'))
}

fn ask(cluster: &Cluster, row: &str) -> String {
    finish(connect(cluster), row)
}

fn connect(cluster: &Cluster) -> TcpStream {
    let stream = TcpStream::connect(&cluster.resp()[0]).expect("a connection");
    stream
        .set_read_timeout(Some(TIME_LIMIT))
        .expect("a timeout");
    stream
}

fn send(stream: &mut TcpStream, row: &str) {
    let lines = format!("{row}; ")
        .replace("; ", "\r\n")
        .replace(
            "PAYLOAD",
            &format!("\"{}\"", payload::encode_string(b"v").escape_ascii()),
        )
        .replace("LIBRARY", LIBRARY)
        .replace("RELAY", &format!("'{RELAY}'"))
        .replace(
            "DIGEST",
            &tinykv_lua::script_id(RELAY.as_bytes()).to_string(),
        );
    stream.write_all(lines.as_bytes()).expect("it is open");
}

/// Sends a connection's last row, and returns its replies.
fn finish(mut stream: TcpStream, row: &str) -> String {
    send(&mut stream, &format!("{row}; quit"));
    let mut replies = Vec::new();
    stream.read_to_end(&mut replies).expect("replies");
    String::from_utf8_lossy(&replies).into_owned()
}
