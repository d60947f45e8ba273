//! A restored key has the time left that it had, also if its cluster's time lagged behind the wall clock.

use tinykv_cluster::resp::{Answer, Connection};

use super::{await_cut, cluster, cluster_with_clock};

#[tokio::test]
async fn no_key_expires_early_after_a_pause_of_the_source() {
    let (source, target) = tokio::join!(cluster_with_clock(-3_600), cluster(1));
    let Some((clock, source)) = source else {
        return;
    };
    source.json("archive start a");
    clock.set(0).expect("written");
    source.json("config set replica_count 1");
    // A process sees the step up to a second later.
    source.poll_until(&["status"], |status| {
        let status: serde_json::Value = serde_json::from_str(status).expect("JSON");
        status["clock_ahead_ms"].as_i64() > Some(3_000_000)
    });
    let mut redis = Connection::open(&source.resp()[0]).expect("a connection");
    for line in [
        "SET string v EX 1800",
        "RPUSH list v",
        "EXPIRE list 1800",
        "HSET hash field v other v",
        "HEXPIRE hash 1800 FIELDS 1 field",
    ] {
        redis
            .call(&Vec::from_iter(line.split(' ')))
            .expect("a reply");
    }
    source.json("backup create b");
    await_cut(&source, &source);
    assert_eq!(source.json("restore b --dry-run")["equal"], 3);

    let mut redis = Connection::open(&target.resp()[0]).expect("a connection");
    for from in ["b", "a --at latest"] {
        let restore = format!("restore {}/{from} --exact", source.log_dir().display());
        assert_eq!(target.json(&restore)["new"], 3, "{from}");
        for line in ["TTL string", "TTL list", "HTTL hash FIELDS 1 field"] {
            let left = redis.call(&Vec::from_iter(line.split(' ')));
            let left = match left.expect("a reply") {
                Answer::Array(mut fields) => fields.remove(0),
                left => left,
            };
            assert!(
                matches!(left, Answer::Integer(1_500..=1_810)),
                "{from}: {line} is {left:?}"
            );
        }
        redis
            .call(&["DEL", "string", "list", "hash"])
            .expect("a reply");
    }
}
