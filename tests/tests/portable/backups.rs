//! Backups, restores and clones of collections.

use std::sync::atomic::{AtomicBool, Ordering};

use tinykv_env::Prng;
use tinykv_harness::Cluster;
use tinykv_harness::resp::{Answer, Connection, command};

use super::{KEYS, contents, export, fill, run, start};

/// Runs a restore, and returns the numbers of new, overwritten and equal keys.
fn restore(cluster: &Cluster, arguments: &str) -> [u64; 3] {
    let outcome = cluster.json(&format!("restore b {arguments}"));
    ["new", "overwritten", "equal"].map(|name| outcome[name].as_u64().expect(name))
}

/// Makes a backup, and returns its format.
fn create(cluster: &Cluster) -> char {
    let id = cluster.json("backup create b --wait")["id"].clone();
    let path = cluster
        .log_dir()
        .join("b/backups")
        .join(id.as_str().expect("an id"));
    std::fs::read(path).expect("a manifest")["tinykv backup ".len()].into()
}

#[test]
fn collections_round_trip_through_a_backup_and_a_clone() {
    let (cluster, mut redis) = start(3);
    run(&mut redis, "SET k:plain text");
    assert_eq!(create(&cluster), '1');
    fill(&mut redis);
    run(&mut redis, "HPEXPIREAT k:hash 4102444800000 FIELDS 1 f7");
    let (before, exported) = (contents(&mut redis), export(&cluster));
    assert_eq!(create(&cluster), '2');
    assert_eq!(cluster.json("backup create b --wait")["written_bytes"], 0);
    assert_eq!(cluster.json("backup verify b")["keys"], KEYS);
    assert_eq!(restore(&cluster, "--dry-run"), [0, 0, KEYS]);

    run(
        &mut redis,
        "RPOP k:list; SADD k:set more; HPERSIST k:hash FIELDS 1 f7; SET k:zset string; \
                     XACK k:stream g 599-1; DEL k:plain k:empty; SADD k:plain text",
    );
    cluster.assert_refused("restore b", "would overwrite 6 keys");
    cluster.ctl_ok(&["region", "split", "k:set", "--wait"]);
    assert_eq!(restore(&cluster, "--yes"), [1, 6, 3]);
    assert_eq!(contents(&mut redis), before);
    assert_eq!(export(&cluster), exported);

    // A key with exactly its first chunks is the work of a client, and not of an interrupted restore.
    run(
        &mut redis,
        "LTRIM k:list 0 511; ZREMRANGEBYRANK k:zset 1024 -1",
    );
    cluster.assert_refused("restore b", "would overwrite 2 keys");
    assert_eq!(restore(&cluster, "--prefix k: --yes"), [0, 2, 6]);
    assert_eq!(export(&cluster), exported);

    let clone = cluster.json("clone create trial")["placement"].clone();
    let of_clone = cluster.ctl_ok(&[
        "export",
        "--records",
        "jsonl",
        "-u",
        clone.as_str().expect("an address"),
    ]);
    assert_eq!(of_clone, exported);

    assert_eq!(restore(&cluster, "--prefix k:l --to z:l"), [1, 0, 0]);
    assert_eq!(run(&mut redis, "LRANGE z:list 0 -1")[0], before[0]);
    cluster.ctl_ok(&["check"]);
}

#[test]
fn the_sample_of_format_2_restores() {
    let (cluster, _) = start(1);
    cluster.ctl_ok(&[
        "restore",
        concat!(env!("CARGO_MANIFEST_DIR"), "/compat/backups/2"),
    ]);
    assert_eq!(
        export(&cluster),
        include_str!("../../compat/backups/2.jsonl")
    );
}

#[test]
fn a_collection_may_fill_several_files_and_dumps() {
    let (cluster, mut redis) = start(1);
    let mut random = Prng::new(1);
    let item: Vec<u8> = (0..1 << 17)
        .flat_map(|_| random.next_u64().to_le_bytes())
        .collect();
    for len in 1..=36 {
        redis
            .send(&command(&[b"RPUSH", b"long", &item[len..]]))
            .expect("sent");
        assert_eq!(redis.read().expect("a reply"), Answer::Integer(len as i64));
    }
    create(&cluster);
    assert_eq!(
        cluster
            .log_dir()
            .join("b/data")
            .read_dir()
            .expect("files")
            .count(),
        2
    );
    assert_eq!(restore(&cluster, "--to z"), [1, 0, 0]);
    assert_eq!(restore(&cluster, "--to z --dry-run"), [0, 0, 1]);
    assert!(run(&mut redis, "LINDEX zlong 35") == [Answer::bulk(&item[36..])]);

    // An export waits for its reader while the list changes. Page by page, that is after the first of two dumps.
    let mut export_during_pop = |flags: &str| {
        run(&mut redis, "LTRIM long 0 17");
        let line = format!("export --prefix long --records jsonl{flags}");
        let whole = cluster.ctl_ok(&Vec::from_iter(line.split(' ')));
        let mut export = super::files::spawn(&cluster, &line);
        let output = export.stdout.as_mut().expect("piped");
        std::io::Read::read_exact(output, &mut [0]).expect("it begins");
        run(&mut redis, "LPOP long");
        (whole, export.wait_with_output().expect("it ends"))
    };
    let (whole, ended) = export_during_pop("");
    assert!(ended.status.success() && ended.stdout == whole.as_bytes()[1..]);
    let (_, ended) = export_during_pop(" --per-page");
    assert_eq!(ended.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&ended.stderr).contains("changed during the export"));
}

#[test]
fn a_consistent_backup_has_each_moved_element_once() {
    let (cluster, mut redis) = start(1);
    cluster.ctl_ok(&["region", "split", "k:b", "--wait"]);
    let mut items: Vec<String> = (0..300).map(|it| format!("{it:0300}")).collect();
    run(
        &mut redis,
        &format!("RPUSH k:a {}", items.split_off(150).join(" ")),
    );
    run(&mut redis, &format!("RPUSH k:c {}", items.join(" ")));
    let mut mover = Connection::open(&cluster.resp()[0]).expect("a connection");
    let is_done = AtomicBool::new(false);
    let backups = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                run(&mut mover, "RPOPLPUSH k:a k:c");
                run(&mut mover, "RPOPLPUSH k:c k:a");
            }
        });
        let backups =
            [(); 8].map(|()| cluster.ctl(&["backup", "create", "b", "--one-moment", "--wait"]));
        is_done.store(true, Ordering::Relaxed);
        backups
    });
    for backup in backups {
        assert!(backup.status.success(), "{backup:?}");
        let backup: serde_json::Value = serde_json::from_slice(&backup.stdout).expect("JSON");
        restore(
            &cluster,
            &format!("{} --yes", backup["id"].as_str().expect("an id")),
        );
        let exported = export(&cluster);
        let mut found: Vec<u32> = exported
            .split('"')
            .filter_map(|it| it.parse().ok())
            .collect();
        found.sort_unstable();
        assert_eq!(found, Vec::from_iter(0..300));
    }
}

#[test]
fn expired_fields_stay_out_of_backups_and_exports() {
    let (cluster, mut redis) = start(1);
    let names = Vec::from_iter((0..2_000).map(|it| format!("f{it}")));
    run(
        &mut redis,
        &format!("HSET h keep 1 {} v", names.join(" v ")),
    );
    run(
        &mut redis,
        &format!("HPEXPIRE h 1 FIELDS 2000 {}", names.join(" ")),
    );
    while run(&mut redis, "HLEN h") != [Answer::Integer(1)] {
        tinykv_harness::pause_between_polls();
    }
    create(&cluster);
    let plan = cluster.json("restore b --dry-run");
    assert!(
        plan["equal"] == 1 && plan["bytes"].as_u64() < Some(40),
        "{plan}"
    );
    let exported = export(&cluster);
    assert!(exported.contains(r#""fields":[["keep","1"]]"#));
    run(&mut redis, "DEL h");
    assert_eq!(restore(&cluster, "--prefix h"), [1, 0, 0]);
    assert_eq!(export(&cluster), exported);
}

#[test]
fn a_new_prefix_keeps_keys_in_their_databases() {
    let (cluster, mut redis) = start(1);
    run(
        &mut redis,
        "MSET a 0 ~~~ 0; SELECT 3; SET a 3; SELECT 15; SADD a 15",
    );
    create(&cluster);
    assert_eq!(restore(&cluster, "--to z:"), [4, 0, 0]);
    assert_eq!(cluster.json("count")["count"], 8);
    let read = "SELECT 0; MGET #a #~~~; SELECT 3; GET #a; SELECT 15; SMEMBERS #a";
    assert_eq!(
        run(&mut redis, &read.replace('#', "z:")),
        run(&mut redis, &read.replace('#', ""))
    );
}
