//! A full disk takes deletes, frees their space, and then takes writes again (D8).

use bytes::Bytes;
use tinykv_env::Prng;
use tinykv_harness::{Cluster, Node, Tmpfs, skip};

use super::garbage::{connect, transact};
use super::{
    MIB, on_disks, output, pairs, pairs_of, planned, store_field, table_mib, takes_writes,
    wait_until, with_client,
};
use crate::{metric, within_limit};

/// Returns pairs whose keys are spread over the keys of all other rounds.
fn scattered(value_bytes: u64, round: u64, mib: u64) -> Vec<(Bytes, Bytes)> {
    let mut random = Prng::new(round);
    let mut pairs = pairs_of(value_bytes, "", mib);
    for (key, _) in &mut pairs {
        *key = format!("k/{:016x}", random.next_u64()).into();
    }
    pairs
}

/// Writes until the disk is full, and returns the keys that were written.
fn fill(cluster: &Cluster, value_bytes: u64, seed: u64) -> Vec<Bytes> {
    let mut keys = Vec::new();
    with_client(cluster, async |client| {
        for round in seed << 32.. {
            let pairs = scattered(value_bytes, round, 4);
            match client.batch_put(pairs.clone()).await {
                Ok(()) => keys.extend(pairs.into_iter().map(|(key, _)| key)),
                Err(error) if error.to_string().contains("disk full") => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    });
    keys
}

/// Fills the disk at full speed, and deletes every third key. The second time begins with the state that
/// the first has left.
fn fill_and_delete_twice(value_bytes: u64) {
    let Some((cluster, disks)) = on_disks(1, "deletes on a disk that the store has filled") else {
        return;
    };
    disks[0].leave_free(460 * MIB);
    let mut keys = Vec::new();
    for seed in 0..2 {
        keys.extend(fill(&cluster, value_bytes, seed));
        let deleted = Vec::from_iter(keys.iter().skip(seed as usize).step_by(3).cloned());
        let bytes = deleted.len() as u64 * value_bytes;
        let stored = || store_field(&cluster, 0, "live_bytes") / MIB;
        with_client(&cluster, async |it| it.batch_delete(deleted).await);
        wait_until(&cluster, || {
            let all_mib = keys.len() as u64 * value_bytes / MIB;
            stored() + bytes / MIB / 2 < all_mib && takes_writes(&cluster)
        });
    }
}

#[test]
fn a_disk_full_of_small_values_recovers_by_deleting_a_third() {
    fill_and_delete_twice(4_000);
}

#[test]
fn a_disk_full_of_large_values_recovers_by_deleting_a_third() {
    fill_and_delete_twice(64 << 10);
}

/// Level 0 and the tables below it never fit on the disk together.
#[test]
fn a_store_that_stays_nearly_full_keeps_compacting() {
    let Some((cluster, disks)) = on_disks(1, "a store that stays nearly full") else {
        return;
    };
    with_client(&cluster, async |it| {
        it.batch_put(scattered(3_000, 0, 200)).await
    });
    for round in 1..20 {
        wait_until(&cluster, || {
            disks[0].leave_free(250 * MIB);
            takes_writes(&cluster)
        });
        // A part may be refused.
        with_client(&cluster, async |it| {
            let _ = it.batch_put(scattered(3_000, round, 7)).await;
            Ok::<_, String>(())
        });
    }
    wait_until(&cluster, || {
        metric(&cluster, 0, r#"tinykv_engine_level_files{level="0"}"#) <= 4
    });
    cluster.json("del --prefix k/1 --yes");
}

#[test]
fn a_transaction_that_does_not_fit_is_refused_and_smaller_ones_free_the_disk() {
    let Some((cluster, disks)) = on_disks(1, "a large transaction on a full disk") else {
        return;
    };
    let mut pairs = pairs("old/", 160);
    transact(&cluster, &pairs);
    wait_until(&cluster, || {
        disks[0].leave_free(100 * MIB);
        !takes_writes(&cluster)
    });

    let result = within_limit(async {
        let client = connect(&cluster).await;
        let deleted = client.transaction(async |transaction| {
            for (key, _) in &pairs {
                transaction.delete(key.clone());
            }
            Ok(())
        });
        Ok(deleted.await)
    });
    if let Err(error) = result {
        assert!(error.to_string().contains("disk"), "{error}");
        pairs.iter_mut().for_each(|(_, value)| value.clear());
        transact(&cluster, &pairs);
    }
    // On a busy machine, the transactions above take longer than this.
    cluster.json("config set gc_life_ms 4000");
    wait_until(&cluster, || {
        table_mib(&cluster) < 20 && takes_writes(&cluster)
    });
}

#[test]
fn a_restore_stops_at_a_full_disk_and_ends_when_it_is_repeated() {
    let Some((cluster, disks)) = on_disks(1, "a restore on a full disk") else {
        return;
    };
    let backups = tempfile::tempdir().expect("a directory");
    let target = backups.path().display();
    with_client(&cluster, async |it| it.batch_put(pairs("k/", 2)).await);
    cluster.json(&format!("backup create {target} --wait"));
    cluster.json("del --prefix k/ --yes");
    wait_until(&cluster, || {
        disks[0].leave_free(30 * MIB);
        output(&cluster, "status").contains("has no space")
    });

    let restore = format!("restore {target} --prefix k/");
    cluster.assert_refused(&restore, "disk full");
    disks[0].leave_free(500 * MIB);
    wait_until(&cluster, || takes_writes(&cluster));
    cluster.json(&restore);
    assert!(cluster.ctl_ok(&["count", "--prefix", "k/"]).contains("512"));
}

#[test]
fn replicas_move_to_a_new_store_when_all_others_are_full() {
    let mut cluster = planned(4);
    let disks = (0..3).map(|it| Tmpfs::create(cluster.data_dir(Node::Store(it)), 1_024 * MIB));
    let Some(disks) = disks.collect::<Option<Vec<Tmpfs>>>() else {
        return skip("moves off full stores", "mounting a tmpfs needs root");
    };
    cluster.start_stores(3);
    cluster.json("region split k/000100 k/000200 k/000300 k/000400 k/000500 k/000600 --wait");
    with_client(&cluster, async |it| it.batch_put(pairs("k/", 3)).await);
    wait_until(&cluster, || {
        disks.iter().for_each(|it| it.leave_free(100 * MIB));
        output(&cluster, "status").matches("has no space").count() >= 3
    });

    // Every store leads some regions, whose moves must replace their leaders.
    cluster.start(Node::Store(3)).expect("started");
    cluster.poll_until(&["store", "list"], |it| {
        it.contains(cluster.address(Node::Store(3)))
    });
    wait_until(&cluster, || {
        store_field(&cluster, 3, "live_bytes") > 5 * MIB / 2
            && cluster.json("operator list") == serde_json::json!([])
    });
    let ended = cluster.ctl_ok(&["operator", "list", "--ended"]);
    assert!(!ended.contains(r#""timeout""#), "{ended}");
}

#[test]
fn a_leader_with_room_refuses_writes_that_its_full_followers_cannot_take() {
    let Some((cluster, disks)) = on_disks(3, "a region with full followers") else {
        return;
    };
    with_client(&cluster, async |it| it.batch_put(pairs("k/", 2)).await);
    wait_until(&cluster, || {
        disks[1..].iter().for_each(|it| it.leave_free(100 * MIB));
        let refusal = cluster.ctl(&["put", "probe", "1"]).stderr;
        String::from_utf8_lossy(&refusal).contains("disk full")
            && store_field(&cluster, 0, "leaders") == store_field(&cluster, 0, "regions")
    });
    cluster.json("del k/000001");
    disks[1].leave_free(1_000 * MIB);
    wait_until(&cluster, || takes_writes(&cluster));
}

#[test]
fn a_full_follower_recovers_once_its_keys_are_deleted() {
    let Some((cluster, disks)) = on_disks(3, "a full follower") else {
        return;
    };
    disks[2].leave_free(280 * MIB);
    let pairs = pairs_of(100_000, "k/", 300);
    with_client(&cluster, async |it| it.batch_put(pairs).await);
    wait_until(&cluster, || output(&cluster, "status").contains(" has no "));

    cluster.json("del --prefix k/ --yes");
    wait_until(&cluster, || cluster.ctl(&["status"]).status.success());
}

#[test]
fn a_store_without_room_to_flush_is_a_problem_with_a_remedy() {
    let Some((cluster, disks)) = on_disks(1, "a store without room") else {
        return;
    };
    with_client(&cluster, async |it| it.batch_put(pairs("k/", 60)).await);
    let is_reported = || {
        ["status", "doctor"].map(|it| output(&cluster, it).contains("has no room to flush"))
            == [true; 2]
            && metric(&cluster, 0, "tinykv_maintenance_lacks_room") == 1
    };

    // The deletes make a rewrite due, and another program takes all space that the store releases.
    let deleted = pairs("k/", 60).into_iter().step_by(2).map(|(key, _)| key);
    with_client(&cluster, async |it| {
        it.batch_delete(deleted.collect()).await
    });
    wait_until(&cluster, || {
        disks[0].leave_free(MIB);
        is_reported()
    });
    disks[0].leave_free(500 * MIB);
    wait_until(&cluster, || {
        takes_writes(&cluster) && !output(&cluster, "status").contains("has no room")
    });
}

#[test]
fn the_log_returns_its_space_to_a_short_disk() {
    let Some((cluster, disks)) = on_disks(1, "the log on a short disk") else {
        return;
    };
    let log_mib = || store_field(&cluster, 0, "log_bytes") / MIB;
    for _ in 0..20 {
        with_client(&cluster, async |it| it.batch_put(pairs("k/", 10)).await);
    }
    wait_until(&cluster, || log_mib() > 0);
    let before = log_mib();
    disks[0].leave_free(140 * MIB);
    wait_until(&cluster, || log_mib() <= before * 2 / 3);
}
