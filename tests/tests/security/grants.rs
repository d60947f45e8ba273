//! Tests the enforcement of grants on open connections, without placement, and on transaction
//! locks.

use std::time::Duration;

use tinykv_client::lock::LockOptions;
use tinykv_client::{Expect, LeaderCalls, TransactionClient, TransactionOptions, WriteBatch};
use tinykv_harness::Node;
use tinykv_proto::kvrpcpb as pb;
use tinykv_proto::tikvpb::batch_commands_request::request::Cmd;

use super::callers::exchange;
use super::{PASSWORD, PATIENCE, Secured};

#[tokio::test]
async fn policy_changes_reach_open_connections_and_outlast_placement() {
    let mut secured = Secured::running().await;
    let other = secured.client(secured.password("other"));
    secured.done("role add lead admin --prefix a/").await;
    secured
        .refused(
            "--user writer user grant other write --prefix a/x",
            "lacks admin on `a/x`",
        )
        .await;
    secured.done("user grant writer --role lead").await;
    secured
        .refused(
            "--user writer user grant writer read --prefix b/",
            "lacks admin on `b/`",
        )
        .await;
    secured
        .refused(
            "--user writer user password admin",
            "lacks admin on the cluster",
        )
        .await;
    secured
        .done("--user writer user grant other write --prefix a/x")
        .await;
    // The first calls open the stream that later calls reuse.
    for _ in 0..50 {
        other.put("a/x", "confidential").await.expect("granted");
    }
    secured.done("user revoke other write --prefix a/x").await;
    let error = other.put("a/x", "confidential").await.expect_err("revoked");
    assert!(
        !error.is_undetermined() && error.to_string().contains("lacks write on key `a/x`"),
        "{error}"
    );
    other
        .put("b/1", "confidential")
        .await
        .expect("still granted");
    secured.done("user remove other").await;
    assert!(other.get("b/1").await.is_err());

    secured.done("config set replica_count 1").await;
    secured.done("rule set --cluster --replicas 1").await;
    for (process, words) in [
        ("placement-1", "remove user other"),
        ("placement-1", "replica_count"),
        ("placement-1", "set the cluster's rule: 1 replica"),
        ("store-1", "no_grant"),
    ] {
        let audit = || secured.text(&format!("{process}/audit.log"));
        secured.until(words, async || audit().contains(words)).await;
        assert!(
            audit()
                .lines()
                .all(|line| serde_json::from_str::<serde_json::Value>(line).is_ok())
        );
        let written = audit() + &secured.text(&format!("{process}.log"));
        assert!(!written.contains("confidential") && !written.contains(PASSWORD));
    }

    secured.cluster.kill_all().expect("they end");
    secured.cluster.start(Node::Store(0)).expect("it starts");
    let (writer, address) = (secured.certificate("writer"), &secured.cluster.resp()[0]);
    let enforces = async || {
        let answers = exchange(&writer, address, "get a/x\r\nget b/1\r\nquit\r\n").await;
        assert!(
            answers.is_empty() || answers.contains("-NOPERM"),
            "{answers}"
        );
        answers.contains("confidential")
    };
    secured
        .until("the store serves by its saved policy", enforces)
        .await;
}

#[tokio::test]
async fn a_reader_cannot_end_the_transaction_of_another_user() {
    let secured = Secured::running().await;
    let placements = secured.cluster.placements();
    let options = TransactionOptions::default()
        .deadline(PATIENCE)
        .credentials(secured.certificate("admin"));
    let admin = TransactionClient::connect(&placements, options)
        .await
        .expect("connected");
    let transaction = admin.begin_pessimistic().await.expect("begun");
    for key in ["b/1", "a/1"] {
        transaction.get_for_update(key).await.expect("locked");
        transaction.put(key, "1");
    }
    let start = transaction.timestamp().0;
    let reader = LeaderCalls::new(&placements, &secured.password("reader"));
    for forged in [
        Cmd::CheckTxnStatus(pb::CheckTxnStatusRequest {
            primary_key: "b/1".into(),
            lock_ts: start,
            current_ts: u64::MAX,
            rollback_if_not_exist: true,
            ..Default::default()
        }),
        Cmd::ResolveLock(pb::ResolveLockRequest {
            start_version: start,
            commit_version: start + 1,
            ..Default::default()
        }),
        Cmd::PessimisticRollback(pb::PessimisticRollbackRequest {
            start_version: start,
            for_update_ts: admin.now().await.expect("drawn").0,
            ..Default::default()
        }),
    ] {
        assert!(
            reader
                .call("a/1".into(), forged.clone(), PATIENCE)
                .await
                .is_some()
        );
        assert_eq!(
            admin.locks(Duration::ZERO, 9).await.expect("listed").len(),
            2,
            "{forged:?}"
        );
    }
    transaction.commit().await.expect("committed");
    assert_eq!(secured.done("--user reader txn get a/1").await, "a/1\t1\n");
    secured
        .refused("--user reader txn get b/1", "lacks read")
        .await;
    secured
        .refused("--user reader txn put a/1 2", "lacks write")
        .await;
    // Without any grant, the client cannot even query the status of its own transaction.
    for line in [
        "txn put b/1 2",
        "txn put a/1 2 b/1 2",
        "txn gc --hold test --for 1h",
    ] {
        let output = secured.ctl(&format!("--user reader {line}")).await;
        let error = String::from_utf8_lossy(&output.stderr);
        let is_plain = !error.contains("unknown") && !error.contains("route");
        assert!(error.contains("lacks") && is_plain, "{line}: {error}");
    }
    secured
        .refused(
            "--user writer txn --keyspace DEFAULT put a/1 2",
            "lacks write",
        )
        .await;
    secured
        .done("user grant writer write --keyspace DEFAULT")
        .await;
    secured
        .done("--user writer txn --keyspace DEFAULT put a/1 2")
        .await;
}

#[tokio::test]
async fn locks_and_conditions_need_grants_on_their_keys() -> Result<(), Box<dyn std::error::Error>>
{
    let secured = Secured::running().await;
    let [writer, reader] = ["writer", "reader"].map(|it| secured.client(secured.password(it)));
    let lock = writer
        .lock("a/lock", LockOptions::new().ttl(PATIENCE))
        .await?;
    assert_eq!(
        reader.holder("a/lock").await?.map(|it| it.token),
        Some(lock.token())
    );
    assert!(reader.lock("a/other", LockOptions::new()).await.is_err());
    assert!(lock.write(WriteBatch::new().put("b/1", "")).await.is_err());
    assert!(
        writer
            .write_if(
                Expect::new().absent("b/1"),
                WriteBatch::new().put("a/1", "")
            )
            .await
            .is_err()
    );
    Ok(lock.write(WriteBatch::new().put("a/1", "")).await?)
}
