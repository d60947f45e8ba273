//! Commands and calls whose result stands for a whole range, where it has both kinds of keys, expiring keys
//! and locks.

use std::io::Write;
use std::time::Duration;

use serde_json::Value;
use tinykv_client::lock::LockOptions;
use tinykv_client::{ClientBuilder, TransactionError};
use tinykv_harness::Cluster;

use super::files::spawn;
use super::start;

/// More keys than two transactions of `delete_prefix` take.
const ORDERS: u64 = 2_100;

/// Imports text through a pipe, and returns the summary.
fn import(cluster: &Cluster, line: &str, text: &str) -> Value {
    let mut child = spawn(cluster, line);
    let mut input = child.stdin.take().expect("piped");
    input.write_all(text.as_bytes()).expect("it reads");
    drop(input);
    let ended = child.wait_with_output().expect("it ends");
    assert!(ended.status.success(), "{ended:?}");
    serde_json::from_slice(&ended.stdout).expect("JSON")
}

#[test]
fn a_result_for_a_range_is_complete_or_fails() {
    let (cluster, _) = start(1);
    assert_the_kind_must_be_chosen(&cluster);
    assert_transactions_count_and_delete(&cluster).expect("transactions");
    assert_a_scan_imports_with_expiry_and_without_locks(&cluster);
    for line in [
        "count b a",
        "checksum b a",
        "scan b a --reverse",
        "region list --from b --to a",
    ] {
        cluster.assert_refused(line, "the range ends before it starts");
    }
    cluster.assert_refused("region list --store 987654", "there is no store");
}

fn assert_the_kind_must_be_chosen(cluster: &Cluster) {
    let orders = String::from_iter((0..ORDERS).map(|it| format!("shop/{it}\tpaid\n")));
    for line in ["import", "import --txn", "import --txn --keyspace DEFAULT"] {
        import(cluster, line, &orders);
    }
    cluster.json("txn put shop0 other");
    for command in ["count", "checksum", "del --yes", "del --dry-run"] {
        for output in ["table", "json"] {
            let line = format!("{command} --prefix shop/ -o {output}");
            cluster.assert_refused(&line, "--raw or --txn");
        }
    }
    cluster.assert_refused("get shop/ --prefix --count-only", "--raw or --txn");
    cluster.assert_refused("del shop0", "only --txn deletes");
    assert_eq!(cluster.json("del shop0 --raw")["deleted"], 0);
    assert_eq!(cluster.json("count --prefix other/")["count"], 0);

    // Each deletion leaves the keys of the following kinds.
    let sum = cluster.json("checksum --raw --prefix shop/");
    for kind in ["--raw", "--txn", "--txn --keyspace DEFAULT"] {
        let run = |command: &str| cluster.json(&format!("{command} {kind} --prefix shop/"));
        assert_eq!(run("checksum"), sum, "{kind}");
        assert_eq!(run("del --dry-run")["deleted"], ORDERS, "{kind}");
        assert_eq!(run("count")["count"], ORDERS, "{kind}");
        assert_eq!(run("del --yes")["deleted"], ORDERS, "{kind}");
        assert_eq!(run("count")["count"], 0, "{kind}");
    }
    assert_eq!(cluster.json("del --txn shop0 none")["deleted"], 1);
    assert_eq!(cluster.json("count")["count"], 0);
}

fn assert_transactions_count_and_delete(cluster: &Cluster) -> Result<(), TransactionError> {
    cluster.json("txn put cart/1 a cart/2 b cart0 c");
    let builder = ClientBuilder::new(cluster.placements().join(","));
    let client = builder.connect_transactional_blocking()?;
    let before = client.snapshot()?;

    let transaction = client.begin()?;
    transaction.put("cart/3", "own");
    assert_eq!(transaction.count_prefix("cart/")?, 3);
    assert_eq!(transaction.delete_prefix("cart/")?, 3);
    assert_eq!(transaction.count("", "")?, 1);
    assert_eq!(client.snapshot()?.count_prefix("cart/")?, 2);
    assert!(transaction.delete_prefix("").is_err());
    transaction.commit()?;
    assert_eq!(client.snapshot()?.count("", "")?, 1);

    let counting = client.serializable().begin()?;
    let count = counting.count_prefix("cart")?;
    counting.put("total", count.to_string());
    assert!(client.delete_prefix("").is_err());
    assert_eq!(client.delete_prefix("cart")?, 1);
    std::assert_matches!(
        counting.commit(),
        Err(TransactionError::ReadConflict { .. })
    );
    assert_eq!(before.count_prefix("cart")?, 3);
    client.settle();
    Ok(())
}

fn assert_a_scan_imports_with_expiry_and_without_locks(cluster: &Cluster) {
    let builder = ClientBuilder::new(cluster.placements().join(","));
    let client = builder.connect_blocking().expect("a client");
    let lock = || {
        let options = LockOptions::new().ttl(Duration::from_mins(1));
        client.lock("app/leader", options).expect("it is free")
    };
    for output in ["table", "json"] {
        cluster.json("put app/session alive --ttl 1000");
        cluster.json("put app/user ada");
        let first = lock();
        let scanned = cluster.ctl_ok(&["scan", "--prefix", "app/", "-o", output]);
        first.release().expect("released");
        cluster.json("del --prefix app/ --yes");

        assert_eq!(import(cluster, "import", &scanned)["locks"], 1);
        let left = cluster.json("ttl app/session")["seconds"].as_f64();
        assert!(
            left.is_some_and(|it| (800.0..1_030.0).contains(&it)),
            "{left:?}"
        );
        assert_eq!(cluster.json("ttl app/user")["seconds"], Value::Null);
        cluster.assert_refused("lock app/leader --show", "is free");

        let second = lock();
        let token = cluster.json("lock app/leader --show")["token"].clone();
        import(cluster, "import", &scanned);
        assert_eq!(cluster.json("lock app/leader --show")["token"], token);
        second.release().expect("released");
    }
}
