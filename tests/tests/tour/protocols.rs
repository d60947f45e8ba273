//! Tests TiKV's and Redis's protocols without their clients, which `tikv_python` and `jobs` need.

use tinykv_harness::abandon::leader;
use tinykv_harness::fixtures::split_cluster;
use tinykv_harness::resp::{Answer, Connection};
use tinykv_proto::kvrpcpb::{GetRequest, RawGetRequest};

use crate::{binary, within_limit};

#[test]
fn tikvs_calls_read_raw_and_transactional_keys() {
    let cluster = split_cluster(binary());
    cluster.json("put k050 raw");
    cluster.json("txn put k050 transactional");
    within_limit(async {
        // A region error means that the leader has changed since the look-up.
        loop {
            let (mut store, context) = leader(&cluster, "k050").await;
            let raw = store.raw_get(RawGetRequest {
                context: context.clone(),
                key: "k050".into(),
                ..RawGetRequest::default()
            });
            let raw = raw.await.expect("an answer").into_inner();
            let newest = store.kv_get(GetRequest {
                context,
                key: "k050".into(),
                version: u64::MAX,
                ..GetRequest::default()
            });
            let newest = newest.await.expect("an answer").into_inner();
            if raw.region_error.is_none() && newest.region_error.is_none() {
                assert_eq!([raw.value, newest.value], ["raw", "transactional"]);
                return Ok(());
            }
        }
    });
}

#[test]
fn each_redis_type_is_written_at_one_store_and_read_at_another() {
    let cluster = split_cluster(binary());
    let [mut writer, mut reader, mut subscriber] =
        [0, 1, 2].map(|it| Connection::open(&cluster.resp()[it]).expect("a connection"));
    let call = |connection: &mut Connection, line: &str| {
        let words = Vec::from_iter(line.split(' '));
        connection.call(&words).expect(line)
    };
    let list = |items: &[&str]| Answer::Array(items.iter().map(Answer::bulk).collect());
    for (write, read, wanted) in [
        ("SET k010 a", "GET k010", Answer::bulk("a")),
        ("HSET k030 f a", "HGETALL k030", list(&["f", "a"])),
        ("RPUSH k050 a b", "LRANGE k050 0 -1", list(&["a", "b"])),
        ("SADD k070 a a", "SMEMBERS k070", list(&["a"])),
        ("ZADD k090 2 a 1 b", "ZRANGE k090 0 -1", list(&["b", "a"])),
        ("XADD k110 * f a", "XLEN k110", Answer::Integer(1)),
        (
            "EVAL redis.call('LMOVE','k050','k130','LEFT','LEFT') 0",
            "LRANGE k130 0 -1",
            list(&["a"]),
        ),
    ] {
        let reply = call(&mut writer, write);
        assert_eq!(call(&mut reader, read), wanted, "{write}: {reply:?}");
    }

    call(&mut subscriber, "SUBSCRIBE news");
    assert_eq!(call(&mut writer, "PUBLISH news a"), Answer::Integer(1));
    let message = subscriber.read().expect("a message");
    assert_eq!(message, list(&["message", "news", "a"]));
}
