//! Only processes of the cluster may open a direct connection for Raft messages, or use a relay (P1).

use std::time::Duration;
use tinykv_tls::RELAY_MARK;

use tinykv_client::Credentials;
use tinykv_harness::Node;
use tinykv_process::connections::DIRECT_MARK;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{interval, timeout};

use super::{PATIENCE, Secured};

/// Opens a direct connection with an empty frame in place of the hello, and returns the answer. Only
/// the transport explains its refusal, so an answer shows that the caller has reached it.
async fn answer(credentials: &Credentials, address: &str) -> String {
    let mut stream = credentials.open(address).await.expect("it listens");
    let greeting = [DIRECT_MARK, 0, 0, 0, 0, 0, 0, 0, 0];
    stream.write_all(&greeting).await.expect("it is open");
    stream.flush().await.expect("it is open");
    let mut answer = Vec::new();
    let reading = timeout(PATIENCE, stream.read_to_end(&mut answer)).await;
    let _may_be_reset = reading.expect("the connection is closed");
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test]
async fn only_cluster_processes_reach_the_transport() {
    let secured = Secured::running().await;
    for node in [Node::Placement(0), Node::Store(0)] {
        let address = secured.cluster.address(node);
        let admitted = answer(&secured.certificate("process"), address).await;
        assert!(admitted.contains("malformed frame"), "{admitted}");
        for caller in [
            Credentials::default(),
            Credentials::certificate(secured.tls()),
            secured.certificate("writer"),
            secured.certificate("admin"),
        ] {
            assert_eq!(answer(&caller, address).await, "", "{caller:?}");
        }
    }
}

/// Asks `relay` for a connection to `target`, and returns whether it is granted.
async fn relays(credentials: &Credentials, relay: &str, target: &str) -> bool {
    let mut stream = credentials.open(relay).await.expect("it listens");
    let request = [&[RELAY_MARK, 0, target.len() as u8], target.as_bytes()].concat();
    stream.write_all(&request).await.expect("it is open");
    stream.flush().await.expect("it is open");
    let answer = timeout(PATIENCE, stream.read_u8()).await;
    answer
        .expect("an answer or the end")
        .is_ok_and(|mark| mark == RELAY_MARK)
}

#[tokio::test]
async fn a_relay_connects_only_cluster_processes_and_only_to_peers() {
    let mut secured = Secured::planned(1, 2).await;
    for node in secured.cluster.nodes() {
        secured.set_tls(node, "required");
    }
    secured.cluster.start_all().expect("they start");
    secured.save_profile().await;
    secured.until_healthy().await;
    let (stores, process) = (secured.cluster.stores(), secured.certificate("process"));
    let granted = async {
        let mut pace = interval(Duration::from_millis(100));
        while !relays(&process, &stores[0], &stores[1]).await {
            pace.tick().await;
        }
    };
    timeout(PATIENCE, granted)
        .await
        .expect("the stores become peers");
    assert!(!relays(&process, &stores[0], &secured.cluster.resp()[1]).await);
    for caller in [
        Credentials::default(),
        Credentials::certificate(secured.tls()),
        secured.certificate("admin"),
    ] {
        assert!(!relays(&caller, &stores[0], &stores[1]).await, "{caller:?}");
    }
}
