//! Exports and imports of collections, and the other commands on keys.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use serde_json::json;
use tinykv_cluster::{Cluster, Node};

use super::{KEYS, contents, export, fill, run, start};

/// Starts a command with its output in pipes.
pub(super) fn spawn(cluster: &Cluster, line: &str) -> Child {
    Command::new(cluster.binary())
        .args(["-u", &cluster.placements().join(","), "--timeout", "30"])
        .args(line.split(' '))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts")
}

#[test]
fn collections_round_trip_through_an_export() {
    let (mut cluster, mut redis) = start(1);
    fill(&mut redis);
    run(&mut redis, "HPEXPIREAT k:hash 4102444800000 FIELDS 1 f7");
    let (before, exported) = (contents(&mut redis), export(&cluster));
    assert!(exported.contains(r#"{"redis_db":3,"key":"k:list","type":"list","items":["a","b"]}"#));
    assert!(exported.contains(r#"["f7","7","2100-01-01T00:00:00.000Z"]"#));
    for name in ["all.tsv", "all.csv"] {
        cluster.assert_refused(&format!("export --file {name}"), "is a Redis stream");
        assert!(!cluster.log_dir().join(name).exists());
    }
    for name in ["all.jsonl", "all.json.zst"] {
        cluster.ctl_ok(&["export", "--file", name]);
        cluster.ctl_ok(&["del", "--prefix", "", "--yes"]);
        run(
            &mut redis,
            "SET k:list old; SADD k:set old; SADD k:plain old",
        );
        cluster.ctl_ok(&["import", name]);
        assert_eq!(contents(&mut redis), before);
        assert_eq!(export(&cluster), exported);
    }
    cluster.assert_refused("import --txn all.jsonl", "cannot hold collections");

    // The sixth record is the second of the list.
    run(&mut redis, "LTRIM k:list 0 99");
    cluster.assert_refused(
        "import --skip 5 all.jsonl",
        "changed between two of its parts",
    );
    cluster.json("import --skip 4 all.jsonl");
    run(&mut redis, "LTRIM k:list 0 1023");
    cluster.json("import --skip 5 all.jsonl");
    assert_eq!(export(&cluster), exported);

    cluster.assert_refused("get k:hash", "holds a Redis hash");
    assert_eq!(
        cluster.json("del --dry-run k:hash k:plain none")["deleted"],
        2
    );
    assert_eq!(cluster.json("count")["count"], KEYS);
    let note = cluster.ctl(&["scan"]).stderr;
    assert!(String::from_utf8_lossy(&note).contains("Redis collections or were just written: 8"));

    let mut watcher = spawn(&cluster, "watch w --prefix --limit 2 -o json");
    let mut notes = BufReader::new(watcher.stderr.take().expect("piped")).lines();
    notes.next().expect("it is watching").expect("text");
    run(&mut redis, "COPY k:hash w");
    run(&mut redis, "DEL w");
    let printed = watcher.wait_with_output().expect("it ends").stdout;
    let events = serde_json::Deserializer::from_slice(&printed).into_iter();
    assert_eq!(
        events
            .collect::<Result<Vec<serde_json::Value>, _>>()
            .expect("JSON"),
        [
            json!({"event": "change", "key": "w", "type": "hash"}),
            json!({"event": "delete", "key": "w"})
        ]
    );

    cluster.kill_all().expect("killed");
    let dir = cluster.data_dir(Node::Store(0)).to_string_lossy();
    assert_eq!(
        cluster.ctl_ok(&["export", "--records", "jsonl", "--data-dir", &dir]),
        exported
    );
}
