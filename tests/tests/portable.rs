//! Moves Redis's collections with `tinykv-ctl`: backups, clones, exports and imports.

mod backups;
mod files;
mod follow;
mod from_redis;
mod functions;
mod ranges;
mod sources;
mod strings;
mod to_redis;

use tinykv_harness::Cluster;
use tinykv_harness::resp::{Answer, Connection, command};

/// The number of keys that [`fill`] writes.
const KEYS: u64 = 10;

const LIBRARY: &str = "#!lua name=shop\nredis.register_function('price', function() return 7 end)";

/// Starts a cluster, and connects to its Redis port.
fn start(stores: usize) -> (Cluster, Connection) {
    let mut cluster = Cluster::new(crate::binary(), 1, stores).expect("a plan");
    cluster.start_stores(stores);
    let connection = Connection::open(&cluster.resp()[0]).expect("a connection");
    (cluster, connection)
}

/// Runs commands that are separated by semicolons, and returns their replies. `~` stands for the byte 255.
fn run(connection: &mut Connection, commands: &str) -> Vec<Answer> {
    for line in commands.split("; ") {
        let line: Vec<u8> = line
            .bytes()
            .map(|it| if it == b'~' { 255 } else { it })
            .collect();
        let words: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        connection.send(&command(&words)).expect("sent");
    }
    let reply = |line: &str| {
        let reply = connection.read().expect("a reply");
        assert!(!reply.is_error(""), "{line:.100}: {reply:?}");
        reply
    };
    commands.split("; ").map(reply).collect()
}

/// Writes keys of all types. Most of them are longer than two chunks.
fn fill(connection: &mut Connection) {
    for (first, repeated) in [
        ("RPUSH k:list ~", " #"),
        ("SADD k:set ~", " é#"),
        ("HSET k:hash ~ ~", " f# #"),
        ("ZADD k:zset -inf ~ 1e-300 tiny", " 0.#123456789012345 m#"),
        ("XADD k:stream 0-1 ~ ~", "; XADD k:stream #-1 f # f again"),
    ] {
        let rest: String = (1..1_100)
            .map(|it| repeated.replace('#', &it.to_string()))
            .collect();
        run(connection, &format!("{first}{rest}"));
    }
    run(
        connection,
        "XGROUP CREATE k:stream g 0; XREADGROUP GROUP g c COUNT 600 STREAMS k:stream >; XDEL k:stream 7-1 1099-1; \
         XGROUP CREATECONSUMER k:stream g idle; XGROUP CREATE k:empty g $ MKSTREAM; SET k:plain text; \
         HSET k:~ z 1 a 2; PEXPIREAT k:list 4102444800000; SELECT 3; SET k:plain three; RPUSH k:list a b; SELECT 0",
    );
}

/// Reads the keys of [`fill`], in a form that all servers share.
fn contents(connection: &mut Connection) -> Vec<Answer> {
    let mut all = run(
        connection,
        "LRANGE k:list 0 -1; PEXPIRETIME k:list; SCARD k:set; SMISMEMBER k:set ~ é1 é1099; HLEN k:hash; \
         HMGET k:hash ~ f1 f1099; ZRANGE k:zset 0 -1; ZCOUNT k:zset 0.7123456789012345 0.7123456789012345; \
         XRANGE k:stream - +; XPENDING k:stream g; XINFO GROUPS k:stream; XINFO GROUPS k:empty; GET k:plain; \
         HGETALL k:~; SELECT 3; GET k:plain; LRANGE k:list 0 -1; SELECT 0",
    );
    // The stream remembers the id of its deleted last entry.
    all.push(
        connection
            .call(&["XADD", "k:stream", "1099-1", "f", "v"])
            .expect("a reply"),
    );
    all
}

fn export(cluster: &Cluster) -> String {
    cluster.ctl_ok(&["export", "--records", "jsonl"])
}
