//! Exports and imports of collections, and the other commands on keys.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use serde_json::json;
use tinykv_harness::resp::Answer;
use tinykv_harness::{Cluster, Node};

use super::{KEYS, contents, export, fill, run, start};

/// Starts a command with its output in pipes.
pub(super) fn spawn(cluster: &Cluster, line: &str) -> Child {
    Command::new(cluster.binary())
        .args(["-u", &cluster.placements().join(","), "--timeout", "30"])
        .args(line.split(' '))
        .stdin(Stdio::piped())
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
    let sum = cluster.json("checksum");
    assert_eq!(sum["keys"], KEYS);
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
        assert_eq!(cluster.json("checksum"), sum);
    }
    cluster.assert_refused("import --txn all.jsonl", "cannot hold collections");

    // The sixth record is the second of the list.
    run(&mut redis, "LTRIM k:list 0 99");
    assert_ne!(cluster.json("checksum")["crc64_xor"], sum["crc64_xor"]);
    for command in ["import", "import --check"] {
        cluster.assert_refused(&format!("{command} --skip 5 all.jsonl"), "use --skip 4");
    }
    cluster.json("import --skip 4 all.jsonl");
    assert_eq!(export(&cluster), exported);

    cluster.assert_refused("get k:hash", "holds a Redis hash");
    assert_eq!(
        cluster.json("del --dry-run k:hash k:plain none")["deleted"],
        2
    );
    assert_eq!(cluster.json("count")["count"], KEYS);
    for line in ["scan", "scan --reverse --limit 2", "get k: --prefix"] {
        cluster.assert_refused(line, "Redis collections are not shown");
    }
    assert_eq!(
        cluster.ctl_ok(&["scan", "--prefix", "k:p", "-o", "table"]),
        "k:plain\ttext\n"
    );
    assert_eq!(
        cluster.ctl_ok(&["scan", "k:p", "--limit", "1", "-o", "table"]),
        "k:plain\ttext\n"
    );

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

#[test]
fn an_imported_set_appears_whole_or_not_at_all() {
    let (cluster, mut redis) = start(1);
    run(&mut redis, "SADD tags old");
    let members = Vec::from_iter((0..8_000).map(|it| (it / 2).to_string()));
    let first = json!({"key": "tags", "type": "set", "members": members, "more": true});
    let last = json!({"key": "tags", "type": "set", "members": ["7", "x"], "offset": 8_000});
    for (rest, code, len) in [(String::new(), 1, 2), (format!("{last}\n"), 0, 4_001)] {
        let mut import = spawn(&cluster, "import --records jsonl");
        let mut input = import.stdin.take().expect("piped");
        input
            .write_all(format!("{first}\n").as_bytes())
            .expect("it reads");
        cluster.ctl_ok(&["region", "split", &format!("t{len}"), "--wait"]);
        assert_eq!(
            run(&mut redis, "SADD tags new; SCARD tags")[1],
            Answer::Integer(2)
        );
        input.write_all(rest.as_bytes()).expect("it reads");
        drop(input);
        let ended = import.wait_with_output().expect("it ends");
        assert_eq!(ended.status.code(), Some(code), "{ended:?}");
        assert_eq!(run(&mut redis, "SCARD tags"), [Answer::Integer(len)]);
    }
}
