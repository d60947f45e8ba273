//! Only processes of the cluster may open a direct connection for Raft messages (P1).

use tinykv_client::Credentials;
use tinykv_cluster::Node;
use tinykv_process::connections::DIRECT_MARK;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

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
async fn only_a_process_reaches_the_transport() {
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
