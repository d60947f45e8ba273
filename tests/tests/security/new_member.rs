//! A placement member that has just joined judges no caller before it has the cluster's users.

use tinykv_client::Credentials;
use tinykv_harness::Node;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::callers::page;
use super::{PATIENCE, Secured};

/// Returns the status code of the first response that does not ask the caller to try again.
async fn first_verdict(credentials: Credentials, address: &str) -> String {
    let ask = async {
        loop {
            match page(&credentials, address, "/metrics")
                .await
                .split(' ')
                .nth(1)
            {
                None | Some("503") => yield_now().await,
                Some(code) => return code.to_owned(),
            }
        }
    };
    timeout(PATIENCE, ask).await.expect("the member answers")
}

#[tokio::test]
async fn the_first_answers_of_a_new_member_follow_the_policy() {
    let mut secured = Secured::without_users(3, 1).await;
    for line in [
        "user add admin admin --cluster",
        "user add reader read --prefix a/ --password",
        "cert issue nobody",
        "auth enable",
    ] {
        secured.done(line).await;
    }
    let node = Node::Placement(2);
    secured.cluster.kill(node).expect("killed");
    std::fs::remove_dir_all(secured.cluster.data_dir(node)).expect("removed");
    secured.cluster.start(node).expect("it starts");

    let address = secured.cluster.address(node);
    let (user, stranger) = tokio::join!(
        first_verdict(secured.password("reader"), address),
        first_verdict(secured.certificate("nobody"), address),
    );
    assert_eq!([user, stranger], ["200", "401"]);
}
