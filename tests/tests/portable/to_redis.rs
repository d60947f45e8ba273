//! `export redis://`, to servers that the test starts.

use tinykv_harness::resp::Answer;

use super::from_redis::Server;
use super::{KEYS, LIBRARY, contents, fill, run, start};

#[test]
fn keys_and_functions_are_exported_to_redis() {
    let (cluster, mut tinykv) = start(1);
    let Some((_redis, mut redis, address)) = Server::start("redis-server", &cluster) else {
        return;
    };
    fill(&mut tinykv);
    tinykv
        .call(&["FUNCTION", "LOAD", LIBRARY])
        .expect("a reply");
    run(&mut redis, "CONFIG SET sanitize-dump-payload yes");
    let url = format!("redis://:se%2Fcret@{address}");
    assert_eq!(cluster.json(&format!("export {url}/3"))["records"], 2);
    cluster.assert_refused(&format!("export {url}"), "it has keys");
    assert_eq!(
        cluster.json(&format!("export {url} --yes"))["records"],
        KEYS
    );
    assert_eq!(contents(&mut redis), contents(&mut tinykv));
    assert_eq!(run(&mut redis, "FCALL price 0"), [Answer::Integer(7)]);

    run(
        &mut tinykv,
        "HSET few:hash a 1 b 2; HEXPIRE few:hash 9000 FIELDS 1 a",
    );
    // Entries around 2^14 bytes, where a listpack's lengths change their size.
    for len in 16_377..16_380 {
        run(
            &mut tinykv,
            &format!("XADD few:stream * f {}", "v".repeat(len)),
        );
    }
    let few = format!("export --prefix few: --yes --file {url}");
    if redis
        .call(&["HTTL"])
        .expect("a reply")
        .is_error("ERR unknown")
    {
        cluster.assert_refused(&few, "`few:hash` of database 0: the expiry of fields")
    } else {
        drop(cluster.json(&few))
    }
    let entries = "XRANGE few:stream - +; XREVRANGE few:stream + -";
    assert_eq!(run(&mut redis, entries), run(&mut tinykv, entries));
    run(&mut redis, "CONFIG SET maxmemory 1");
    cluster.assert_refused(&few, "OOM");

    let Some((_valkey, mut valkey, address)) = Server::start("valkey-server", &cluster) else {
        return;
    };
    cluster.json(&format!(
        "export --prefix few: --file redis://{address} --redis-password se/cret"
    ));
    let reads = format!("HPEXPIRETIME few:hash FIELDS 2 a b; {entries}");
    assert_eq!(run(&mut valkey, &reads), run(&mut tinykv, &reads));
}
