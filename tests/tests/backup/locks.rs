//! A restore neither revives a lock nor takes one away.

use std::time::Duration;

use tinykv_client::WriteBatch;
use tinykv_client::lock::LockOptions;
use tinykv_harness::resp::Connection;

use super::{client, cluster};

#[tokio::test]
async fn a_restore_leaves_locks_as_they_are() {
    let cluster = cluster(1).await;
    let client = client(&cluster.placements());
    let lock = async |key: &'static str| {
        let options = LockOptions::new().ttl(Duration::from_secs(3_600));
        let lock = client.try_lock(key, options).await.expect("an answer");
        lock.unwrap_or_else(|| panic!("{key} is not free"))
    };
    cluster.ctl_ok(&["put", "text", "lock1 1 2 3 has no expiry"]);
    cluster.json("put string data");
    let mut redis = Connection::open(&cluster.resp()[0]).expect("a connection");
    redis.call(&["RPUSH", "list", "data"]).expect("a reply");
    let earlier = [lock("released").await, lock("passed").await];
    let reservation = ["SET", "released\0next", "lock1 7 9000000 0 ", "EX", "3600"];
    redis.call(&reservation).expect("a reply");
    cluster.json("backup create b");
    assert_eq!(cluster.json("backup verify b")["keys"], 6);
    for flags in ["", " --per-page"] {
        let exported = cluster.json(&format!("export --file keys.jsonl --yes{flags}"));
        assert_eq!([&exported["records"], &exported["locks"]], [3, 3]);
    }

    for lock in earlier {
        lock.release().await.expect("released");
    }
    for key in ["released\0next", "text", "string", "list"] {
        client.delete(key).await.expect("deleted");
    }
    let mut held = Vec::new();
    for key in ["passed", "new", "string", "list"] {
        held.push(lock(key).await);
    }
    for flags in ["", " --yes", " --exact --yes"] {
        let done = cluster.json(&format!("restore b{flags}"));
        let counts = ["locks", "overwritten", "removed", "kept"].map(|it| done[it].as_u64());
        assert_eq!(counts, [5, 0, 0, 0].map(Some), "{flags}");
        lock("released").await.release().await.expect("released");
        for lock in &held {
            let fenced = lock.write(WriteBatch::new().delete("nothing")).await;
            fenced.expect("it is still held");
        }
    }
    assert!(client.get("text").await.expect("read").is_some());
}
