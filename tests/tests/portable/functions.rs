//! Libraries of functions on several stores, and in backups and exports.

use std::assert_matches;

use tinykv_harness::Cluster;
use tinykv_harness::resp::{Answer, Connection};

use super::{export, run};

/// Returns a command that loads a library with one function of the same name.
fn load(name: &str, result: &str) -> String {
    let code = format!(
        "#!lua name={name}\nredis.register_function('{name}',function(keys) return {result} end)"
    );
    format!("FUNCTION LOAD REPLACE {}", code.replace(' ', "\t"))
}

#[test]
fn all_stores_call_the_latest_libraries_which_backups_and_exports_hold() {
    let planned = Cluster::new(crate::binary(), 1, 2).expect("a plan");
    let mut cluster = planned.with_store_arguments(&["--resp-flush=on"]);
    cluster.start_stores(2);
    let [one, other] =
        &mut [0, 1].map(|store| Connection::open(&cluster.resp()[store]).expect("a connection"));
    run(one, &load("f", "1"));
    assert_eq!(run(other, "FCALL f 0"), [Answer::Integer(1)]);
    let counter = load("f", "redis.call('incrby',keys[1],10)");
    assert_eq!(
        run(
            one,
            &format!("MULTI; FCALL f 0; {counter}; FCALL f 1 k; EXEC")
        )[4],
        Answer::Array(vec![
            Answer::Integer(1),
            Answer::bulk("f"),
            Answer::Integer(10)
        ])
    );
    assert_eq!(run(other, "FCALL f 1 k"), [Answer::Integer(20)]);

    // Concurrent loads lose no library.
    std::thread::scope(|scope| {
        for (connection, name) in [(&mut *one, "a"), (&mut *other, "b")] {
            let loads = Vec::from_iter((0..8).map(|it| load(&format!("{name}{it}"), "0")));
            scope.spawn(move || run(connection, &loads.join("; ")));
        }
    });
    assert_eq!(run(one, "FLUSHALL; DBSIZE")[1], Answer::Integer(0));
    let listed = run(other, "FUNCTION LIST WITHCODE");
    assert_matches!(&listed[0], Answer::Array(all) if all.len() == 17);

    let folder = tempfile::tempdir().expect("a folder");
    let [backups, file] =
        ["backups", "all.jsonl"].map(|it| folder.path().join(it).display().to_string());
    std::fs::write(&file, export(&cluster)).expect("written");
    cluster.json(&format!("backup create {backups} --wait"));
    for line in [format!("restore {backups}"), format!("import {file}")] {
        run(one, "FUNCTION FLUSH");
        let missing = other.call(&["FCALL", "a0", "0"]).expect("a reply");
        assert!(missing.is_error("ERR Function not found"), "{missing:?}");
        cluster.json(&line);
        assert_eq!(
            run(other, "FCALL a0 0; FUNCTION LIST WITHCODE")[1..],
            listed
        );
    }
    cluster.json(&format!("restore {backups} --to copy/"));
    assert_eq!(run(one, "DBSIZE"), [Answer::Integer(0)]);
}
