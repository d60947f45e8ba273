//! Checks access to Redis's collections, scripts, databases and channels (P1, U6).

use tinykv_client::Credentials;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::callers::Rank::{self, Administrator, Reader, User, Writer};
use super::callers::exchange;
use super::{PATIENCE, Secured};

/// Further rows of the table in `redis`. They share connections, which saves a handshake for each.
const TABLE: &[(Rank, &str)] = &[
    (
        User,
        "client tracking off, client max-staleness 0, \
         slowlog len, role, wait 0 0, pubsub numpat, eval return 0, config get *, script load return, script exists 0, \
         function list, function stats, function kill, fcall none 0, \
         script kill, client id, client getname, client setname n, client info, client list, acl whoami, \
         command count, command docs get, command info get, command list, command getkeys get k",
    ),
    (
        User,
        "sentinel get-master-addr-by-name mymaster, sentinel master mymaster, sentinel myid, \
         sentinel replicas mymaster, sentinel sentinels mymaster, sentinel ckquorum mymaster, \
         subscribe +switch-master; unsubscribe, cluster slots, asking, readonly, readwrite, \
         acl cat, acl genpass, psubscribe [-+]odown; punsubscribe, subscribe +sentinel; unsubscribe, \
         subscribe +slave; unsubscribe, subscribe +reboot; unsubscribe",
    ),
    (
        Administrator,
        "publish +switch-master x, acl users, acl list, acl getuser reader, acl log, acl log reset, \
         acl dryrun reader get a/1, multi; acl list; exec",
    ),
    (
        Reader,
        "hget a/h f, hmget a/h f, hgetall a/h, hkeys a/h, hvals a/h, hlen a/h, hexists a/h f, hstrlen a/h f, \
         hrandfield a/h, hscan a/h 0, httl a/h fields 1 f, hpttl a/h fields 1 f, hexpiretime a/h fields 1 f, \
         hpexpiretime a/h fields 1 f, llen a/l, lindex a/l 0, lrange a/l 0 1, lpos a/l x, scard a/s, \
         sismember a/s x, smismember a/s x, smembers a/s, srandmember a/s, sscan a/s 0, sdiff a/s, sinter a/s, \
         sunion a/s, sintercard 1 a/s, zcard a/z, zcount a/z 0 1, zlexcount a/z - +, zscore a/z x, \
         zmscore a/z x, zrank a/z x, zrevrank a/z x, zrandmember a/z, zscan a/z 0, zrange a/z 0 1, \
         zrevrange a/z 0 1, zrangebyscore a/z 0 1, zrevrangebyscore a/z 1 0, zrangebylex a/z - +, \
         zrevrangebylex a/z + -, zdiff 1 a/z, zinter 1 a/z, zunion 1 a/z, zintercard 1 a/z, xlen a/x, \
         xrange a/x - +, xrevrange a/x + -, xread streams a/x 0, xpending a/x g, xinfo stream a/x, \
         pfcount a/p a/1, geodist a/g x y, geohash a/g x, geopos a/g x, georadius a/g 0 0 1 m, \
         georadius_ro a/g 0 0 1 m, georadiusbymember_ro a/g x 1 m, geosearch a/g frommember x bybox 1 1 m, \
         fcall_ro none 1 a/1, fcall get 0 a/1, dump a/none, \
         eval_ro return 1 a/1, evalsha_ro 0000000000000000000000000000000000000000 1 a/1, \
         eval \"redis.call('get','a/1')\" 0, eval \"redis.call('keys','a/*')\" 0, \
         subscribe a/c; unsubscribe, psubscribe a/*; punsubscribe, ssubscribe a/c; sunsubscribe, \
         pubsub channels a/*, pubsub numsub a/c, getbit a/b 0, bitcount a/b, bitpos a/b 1, \
         bitfield_ro a/b get u8 0, sort_ro a/l, sort a/l, object encoding a/1, object freq a/1, \
         object idletime a/1, object refcount a/1, memory usage a/1, xinfo groups a/x, xinfo consumers a/x g, \
         pubsub shardchannels a/*, pubsub shardnumsub a/c",
    ),
    (
        Writer,
        "hset a/h f 1, hmset a/h f 1, hsetnx a/h f 1, hdel a/h f, hincrby a/h f 1, hincrbyfloat a/h f 1, \
         hexpire a/h 9 fields 1 f, hpexpire a/h 9 fields 1 f, hexpireat a/h 9 fields 1 f, \
         hpexpireat a/h 9 fields 1 f, hpersist a/h fields 1 f, lpush a/l x, rpush a/l x, lpushx a/l x, \
         rpushx a/l x, lpop a/l, rpop a/l, lset a/l 0 x, linsert a/l before x y, lrem a/l 0 x, ltrim a/l 0 1, \
         lmove a/l a/l left left, rpoplpush a/l a/l, lmpop 1 a/l left, blpop a/l 0.01, brpop a/l 0.01, \
         blmove a/l a/l left left 0.01, brpoplpush a/l a/l 0.01, blmpop 0.01 1 a/l left, sadd a/s x, \
         srem a/s x, spop a/s, smove a/s a/t x, sdiffstore a/t a/s, sinterstore a/t a/s, sunionstore a/t a/s, \
         zadd a/z 1 x, zincrby a/z 1 x, zrem a/z x, zpopmin a/z, zpopmax a/z, zmpop 1 a/z min, \
         bzpopmin a/z 0.01, bzpopmax a/z 0.01, bzmpop 0.01 1 a/z min, zremrangebyrank a/z 0 1, \
         zremrangebyscore a/z 0 1, zremrangebylex a/z - +, zrangestore a/t a/z 0 1, zdiffstore a/t 1 a/z, \
         zinterstore a/t 1 a/z, zunionstore a/t 1 a/z, xadd a/x * f v, xdel a/x 1, xtrim a/x maxlen 1, \
         xsetid a/x 1, xgroup create a/x g 0, xreadgroup group g c streams a/x >, xack a/x g 1, \
         xclaim a/x g c 0 1, xautoclaim a/x g c 0 0, publish a/c m, spublish a/c m, \
         xgroup createconsumer a/x g c, xgroup delconsumer a/x g c, xgroup setid a/x g 0, xgroup destroy a/x g, \
         pfadd a/p x, pfmerge a/p a/1, geoadd a/g 0 0 x, georadius a/g 0 0 1 m store a/t, \
         georadiusbymember a/g x 1 m storedist a/t, geosearchstore a/t a/g frommember x bybox 1 1 m, \
         fcall none 1 a/1, restore a/t 0 x, \
         setbit a/b 0 1, bitfield a/b set u8 0 1, bitop not a/t a/b, sort a/l store a/t, \
         multi; publish a/c m; exec, eval \"redis.call('set','a/1',1)\" 0, \
         eval \"redis.call('publish','a/c',1)\" 0",
    ),
    (
        Administrator,
        "client kill id 1, slowlog get 0, slowlog reset, config set slowlog-max-len 9, monitor; reset, \
         move a/1 1, copy a/1 a/2 db 1, select 1; get a/1; select 0, select 1; keys a/*; select 0, \
         sunionstore a/t b/s, lmove a/l b/l left left, psubscribe a*; punsubscribe, pubsub channels, \
         multi; flushall; exec, multi; set a/1 1; dbsize; exec, eval \"redis.call('get','c/1')\" 0, \
         eval \"redis.call('keys','*')\" 0, config set notify-keyspace-events E$, \
         multi; config set notify-keyspace-events E$; exec, subscribe __keyevent@0__:set; unsubscribe, \
         fcall get 0 c/1, function list withcode, function load x, function delete x, \
         multi; function delete x; exec, function flush, function dump, function restore x, \
         script flush, script flush async, multi; script flush; exec",
    ),
];

pub(super) fn rows() -> impl Iterator<Item = (Rank, &'static str)> {
    TABLE
        .iter()
        .flat_map(|(need, rows)| rows.split(", ").map(|row| (*need, row)))
}

#[tokio::test]
async fn grants_cover_declared_and_undeclared_keys_and_waiting_clients() {
    let secured = Secured::running().await;
    let address = &secured.cluster.resp()[0];
    for line in ["cert issue other", "cert issue reader"] {
        secured.done(line).await;
    }
    let load = "function load \"#!lua name=l\\n \
        redis.register_function('get', function(_, words) return redis.call('get', words[1]) end)\"\r\nquit\r\n";
    exchange(&secured.certificate("admin"), address, load).await;
    let all: String = rows()
        .map(|(_, row)| format!("{row}; echo next-row; "))
        .collect();
    let all = (all + "quit; ").replace("; ", "\r\n");
    for (user, rank) in [
        ("other", User),
        ("reader", Reader),
        ("writer", Writer),
        ("admin", Administrator),
    ] {
        let answers = exchange(&secured.certificate(user), address, &all).await;
        assert_eq!(
            answers.matches("next-row").count(),
            rows().count(),
            "{answers}"
        );
        for ((need, row), answer) in rows().zip(answers.split("next-row")) {
            assert_eq!(
                answer.contains("-NOPERM"),
                rank < need,
                "{row} by {user}: {answer}"
            );
        }
    }

    let anonymous = Credentials::certificate(secured.tls());
    let answers = exchange(&anonymous, address, "hlen a/h\r\nsubscribe a/c\r\nquit\r\n").await;
    assert_eq!(answers.matches("-NOAUTH").count(), 2, "{answers}");
    every_subcommand_has_a_row(&secured, address).await;
    dry_runs_agree_with_the_tables(&secured, address).await;
    notifications_follow_grants(&secured, address).await;
    revocation_ends_waiting(&secured, address).await;
}

/// Checks `ACL DRYRUN` against both tables, which have every command and are checked against real calls.
async fn dry_runs_agree_with_the_tables(secured: &Secured, address: &str) {
    // A dry run sees one command in database 0, and only the keys that a script declares.
    let needs_a_run = |row: &str| {
        ["select 1;", "redis.call(", "fcall get 0"]
            .iter()
            .any(|it| row.contains(it))
    };
    let rows = super::redis::rows().chain(rows());
    let rows = Vec::from_iter(rows.filter(|(_, row)| !needs_a_run(row)));
    for (user, rank) in [
        ("other", User),
        ("reader", Reader),
        ("writer", Writer),
        ("admin", Administrator),
    ] {
        let mut request = String::new();
        for (_, row) in &rows {
            for command in row.replace("DIGEST", &"0".repeat(40)).split("; ") {
                request += &format!("acl dryrun {user} {command}\r\n");
            }
            request += "ping\r\n";
        }
        request += "quit\r\n";
        let answers = exchange(&secured.certificate("admin"), address, &request).await;
        assert_eq!(
            answers.matches("+PONG\r\n").count(),
            rows.len(),
            "{answers}"
        );
        for ((need, row), answer) in rows.iter().zip(answers.split("+PONG\r\n")) {
            // A refusal is a text, and an error would mean that nothing was checked.
            let has_error = answer.lines().any(|line| line.starts_with('-'));
            assert!(!has_error, "{row} for {user}: {answer}");
            let is_refused = answer.lines().any(|line| line != "+OK");
            assert_eq!(is_refused, rank < *need, "{row} for {user}: {answer}");
        }
    }
}

/// Subcommands can need different grants. This finds them in the `HELP` of all commands.
async fn every_subcommand_has_a_row(secured: &Secured, address: &str) {
    let names = tinykv_types::commands::all().map(|spec| spec.name);
    let names = Vec::from_iter(names.filter(|it| !["auth", "quit"].contains(it)));
    let requests = names
        .iter()
        .map(|it| format!("{it} help\r\necho next-row\r\n"));
    let requests = String::from_iter(requests) + "quit\r\n";
    let answers = exchange(&secured.certificate("other"), address, &requests).await;
    let mut found = Vec::new();
    for (name, help) in names.iter().zip(answers.to_lowercase().split("next-row")) {
        let lines = help.lines().filter_map(|it| it.strip_prefix('+')).skip(1);
        let words = lines.filter_map(|it| it.split(' ').next());
        let words = words.filter(|it| it.starts_with(char::is_alphabetic) && *it != "help");
        found.extend(words.map(|it| format!("{name} {it} ")));
    }
    assert!(found.len() > 25, "{found:?}");
    found.retain(|it| !rows().any(|(_, row)| format!("{row} ").starts_with(it)));
    assert_eq!(found, [""; 0], "these have no row");
}

/// All keys are in one region, so their events keep their order.
async fn notifications_follow_grants(secured: &Secured, address: &str) {
    let (reader, admin) = (secured.certificate("reader"), secured.certificate("admin"));
    let change = async |verb: &str, prefix: &str| {
        secured
            .done(&format!("user {verb} reader read --prefix {prefix}"))
            .await;
        let request = format!("get {prefix}\r\nquit\r\n");
        let is_known = async || {
            exchange(&reader, address, &request)
                .await
                .contains("-NOPERM")
                == (verb == "revoke")
        };
        secured.until(verb, is_known).await;
    };
    change("grant", "__key").await;
    change("grant", "a.lent").await;
    let mut stream = reader.open(address).await.expect("a connection");
    stream
        .write_all(b"subscribe __keyevent@0__:set\r\n")
        .await
        .expect("write");
    stream.flush().await.expect("flush");
    let mut read_through = async |end: &str| {
        let mut text = String::new();
        while !text.ends_with(end) {
            let byte = tokio::time::timeout(PATIENCE, stream.read_u8()).await;
            text.push(byte.expect("in time").expect("it is open").into());
        }
        ["a.lent", "a.secret"].map(|key| text.contains(key))
    };
    read_through(":1\r\n").await;
    let writes = "mset a.lent 1 a.secret 1 a/last 1\r\nquit\r\n";
    exchange(&admin, address, writes).await;
    assert_eq!(read_through("a/last").await, [true, false]);
    change("revoke", "a.lent").await;
    exchange(&admin, address, writes).await;
    assert_eq!(read_through("a/last").await, [false, false]);
}

async fn revocation_ends_waiting(secured: &Secured, address: &str) {
    let (writer, admin) = (secured.certificate("writer"), secured.certificate("admin"));
    let until = async |credentials: &Credentials, command: &str, text: &str| {
        let request = format!("{command}\r\nquit\r\n");
        let holds = async || {
            exchange(credentials, address, &request)
                .await
                .contains(text)
        };
        secured.until(text, holds).await;
    };
    let mut streams = Vec::new();
    for request in ["blpop a/q 0\r\nquit\r\n", "subscribe a/c\r\n"] {
        let mut stream = writer.open(address).await.expect("a connection");
        stream.write_all(request.as_bytes()).await.expect("write");
        stream.flush().await.expect("flush");
        streams.push(stream);
    }
    until(&admin, "info clients", "blocked_clients:1").await;
    until(&admin, "pubsub numsub a/c", ":1").await;
    secured.done("user revoke writer write --prefix a/").await;
    until(&writer, "get a/1", "-NOPERM").await;
    exchange(
        &admin,
        address,
        "rpush a/q secret\r\npublish a/c secret\r\nquit\r\n",
    )
    .await;
    for (mut stream, expected) in streams.into_iter().zip(["-NOPERM", "subscribe"]) {
        let mut answer = Vec::new();
        let _may_break = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut answer))
            .await
            .expect("it is closed");
        let answer = String::from_utf8_lossy(&answer);
        assert!(
            answer.contains(expected) && !answer.contains("secret"),
            "{answer}"
        );
    }
}
