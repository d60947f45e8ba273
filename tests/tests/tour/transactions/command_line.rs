//! Tests `tinykv-ctl txn`: atomic writes, reads of past versions, and resolving the locks of dead
//! clients.

use std::assert_matches;
use std::process::{Command, Output};

use tinykv_client::{Timestamp, TransactionError};
use tinykv_harness::{Cluster, abandon};
use tinykv_proto::pdpb::pd_client::PdClient;
use tinykv_proto::pdpb::{GetMembersRequest, RequestHeader, UpdateGcSafePointRequest};

use super::{await_age, crash, with_cluster};

#[test]
fn txn_commands_read_and_write_keys() {
    with_cluster(async |cluster, client| {
        let run = |arguments: &[&str]| txn(cluster, arguments);
        assert_eq!(run(&["put", "k050", "one", "k150", "two"]), "OK\n");
        let at = client.now().await?.to_string();
        assert_eq!(run(&["del", "k050", "k060"]), "1\n");
        assert_eq!(run(&["get", "k150"]), "k150\ttwo\n");
        assert_eq!(run(&["scan", "--prefix", "k"]), "k150\ttwo\n");
        let before = run(&["scan", "--reverse", "--at", &at]);
        assert_eq!(before, "k150\ttwo\nk050\tone\n");
        let inside = run(&["--keyspace", "DEFAULT", "scan"]);
        assert_eq!(inside, "", "the keys of a keyspace are others");

        let start = client.now().await?;
        for key in [abandon::PRIMARY, abandon::SECONDARY] {
            abandon::lock(cluster, start, key, crash::LIFE).await;
        }
        let locks = run(&["locks", "-o", "table"]);
        assert_eq!(locks.lines().count(), 3, "{locks}");
        assert!(locks.contains("open"), "{locks}");
        await_age(&client, crash::LIFE).await?;
        assert_eq!(run(&["resolve", "--older-than", "1s"]), "2\n");
        assert_eq!(run(&["locks"]), "[]\n");
        Ok(())
    });
}

#[test]
fn a_hold_pins_the_safe_point_and_future_timestamps_are_refused() {
    with_cluster(async |cluster, client| {
        let run = |arguments: &[&str]| txn(cluster, arguments);
        let placement = PdClient::connect(format!("http://{}", cluster.placements()[0])).await;
        let mut placement = placement.expect("placement listens");
        let members = placement.get_members(GetMembersRequest::default()).await;
        let header = members.expect("its members").into_inner().header;
        let cluster_id = header.expect("a header").cluster_id;
        let mut collect = async |safe_point: u64| {
            let request = UpdateGcSafePointRequest {
                header: Some(RequestHeader {
                    cluster_id,
                    ..RequestHeader::default()
                }),
                safe_point,
            };
            let answer = placement.update_gc_safe_point(request).await;
            answer
                .map(|it| it.into_inner().new_safe_point)
                .map_err(|it| it.code())
        };
        let held = run(&["gc", "--hold", "backup", "--for", "1h"]);
        let held: u64 = held.trim().parse().expect("a timestamp");
        assert!(run(&["gc"]).contains(&format!("hold \"backup\": {held}")));
        let now = client.now().await?.0;
        assert_eq!(collect(now).await, Ok(held));
        assert_eq!(run(&["gc", "--release", "backup"]), "OK\n");
        assert_eq!(
            collect(now + (3_600_000 << 18)).await,
            Err(tonic::Code::InvalidArgument)
        );
        assert_eq!(collect(now).await, Ok(now));
        let late = client.hold("late", Timestamp(held), crash::LIFE).await;
        assert_matches!(late, Err(TransactionError::TooOld));
        Ok(())
    });
}

/// Runs a `txn` command that must succeed and returns its standard output.
fn txn(cluster: &Cluster, arguments: &[&str]) -> String {
    let mut command = Command::new(cluster.binary());
    let placements = cluster.placements().join(",");
    command.args(["-u", &placements, "--timeout", "30", "txn"]);
    let output: Output = command.args(arguments).output().expect("it runs");
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
