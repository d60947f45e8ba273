//! Values that are stored beside the tables are freed, skipped and replaced like the others.

use std::os::unix::fs::FileExt;

use tinykv_harness::resp::Connection;
use tinykv_harness::{Cluster, Node, scenario};

use super::{MIB, output, pairs_of, planned, store_field, table_mib, wait_until, with_client};
use crate::within_limit;

const VALUE_BYTES: u64 = 32 << 10;

fn write(cluster: &Cluster, prefix: &str, mib: u64) {
    with_client(cluster, async |client| {
        client.batch_put(pairs_of(VALUE_BYTES, prefix, mib)).await
    });
}

/// Returns the MiB that the store has read from files and sockets.
fn read_mib(cluster: &Cluster) -> u64 {
    let id = cluster.process_id(Node::Store(0)).expect("running");
    let counts = std::fs::read_to_string(format!("/proc/{id}/io")).expect("counts");
    let bytes = counts.lines().find_map(|it| it.strip_prefix("rchar: "));
    bytes.and_then(|it| it.parse::<u64>().ok()).expect("rchar") / MIB
}

#[test]
fn a_deleted_prefix_of_large_values_leaves_the_disk() {
    let cluster = within_limit(scenario::start(planned(1)));
    for tenant in [4, 3, 6, 1, 7, 2, 5, 0] {
        write(&cluster, &format!("{tenant}/"), 20);
        // Updates of an earlier tenant make every table overlap the others.
        cluster.json(&format!("put 4/{tenant} 1"));
    }
    wait_until(&cluster, || table_mib(&cluster) > 120);
    cluster.json("del --prefix 4/ --yes");
    write(&cluster, "8/", 40);
    wait_until(&cluster, || {
        let on_disk = cluster.data_dir(Node::Store(0)).join("engine/lsm");
        let files = on_disk.read_dir().expect("a directory").flatten();
        let bytes: u64 = files.filter_map(|it| Some(it.metadata().ok()?.len())).sum();
        let garbage = store_field(&cluster, 0, "garbage_bytes");
        bytes < 185 * MIB && garbage < 5 * MIB
    });
}

#[test]
fn reads_of_keys_alone_read_no_values() {
    let cluster = within_limit(scenario::start(planned(1)));
    write(&cluster, "k/", 80);
    wait_until(&cluster, || table_mib(&cluster) > 40);
    let mut redis = Connection::open(&cluster.resp()[0]).expect("connected");
    let mut read_keys = || {
        assert!(cluster.ctl_ok(&["count"]).contains("2560"));
        cluster.ctl_ok(&["scan", "--keys-only"]);
        for command in [
            &["INFO"][..],
            &["SCAN", "0", "COUNT", "1000", "TYPE", "string"],
            &["DBSIZE"],
        ] {
            assert!(!redis.call(command).expect("a reply").is_error(""));
        }
        for number in 0..500 {
            for command in ["EXISTS", "TTL", "TYPE"] {
                let reply = redis.call(&[command, &format!("k/{number:06}")]);
                assert!(!reply.expect("a reply").is_error(""));
            }
        }
    };

    // Compactions read too, until they have ended.
    wait_until(&cluster, || {
        let before = read_mib(&cluster);
        read_keys();
        read_mib(&cluster) - before < 4
    });
}

#[test]
fn overwriting_a_damaged_value_ends_the_damage() {
    end_damage_with("put k/000500x new");
}

#[test]
fn deleting_a_damaged_value_ends_the_damage() {
    end_damage_with("del k/000500x");
}

fn end_damage_with(command: &str) {
    const MARK: &[u8] = b"MARK-OF-THE-VALUE";
    let mut cluster = within_limit(scenario::start(planned(1)));
    cluster.json("config set replica_count 1");
    let (_, noise) = pairs_of(VALUE_BYTES, "", 1).remove(0);
    let value = [&noise[..100], MARK, &noise[100..]].concat();
    with_client(&cluster, async |it| it.put("k/000500x", value).await);
    write(&cluster, "k/", 40);
    wait_until(&cluster, || table_mib(&cluster) > 20);

    // An archive records the command, and must not need the old value for that.
    let archive = tempfile::tempdir().expect("a directory");
    cluster.json(&format!(
        "archive start {} --wait",
        archive.path().display()
    ));

    // A running store could serve the value from a cache, or from a copy that a compaction has just made.
    within_limit(scenario::stop(&mut cluster, Node::Store(0)));
    let dir = cluster.data_dir(Node::Store(0)).join("engine/lsm");
    for path in dir.read_dir().expect("a directory").flatten() {
        let bytes = std::fs::read(path.path()).unwrap_or_default();
        let found = bytes.windows(MARK.len()).position(|it| it == MARK);
        let file = std::fs::OpenOptions::new().write(true).open(path.path());
        if let (Some(at), Ok(file)) = (found, file) {
            file.write_all_at(b"m", at as u64).expect("written");
        }
    }
    cluster.start(Node::Store(0)).expect("started");
    wait_until(&cluster, || {
        cluster.ctl(&["get", "k/000001"]).status.success()
    });
    let read = cluster.ctl(&["get", "k/000500x", "--timeout", "2"]);
    assert!(!read.status.success());
    wait_until(&cluster, || output(&cluster, "status").contains("give-up"));

    cluster.json(command);
    wait_until(&cluster, || cluster.ctl(&["status"]).status.success());
    cluster.json("checksum");
}
