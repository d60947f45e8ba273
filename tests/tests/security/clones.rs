//! A clone is protected like its original, and loses the users, grants and secrets that it removes (P8).

use serde_json::Value;

use super::Secured;
use super::callers::exchange;

#[tokio::test]
async fn removals_reach_running_and_stopped_clones() {
    let secured = Secured::running().await;
    secured.done("put a/1 value").await;
    secured.done("put b/1 value").await;
    secured.done("backup create backups --wait").await;
    let created = secured.done("clone create trial -o json").await;
    let created: Value = serde_json::from_str(&created).expect("JSON");
    let address = created["placement"].as_str().expect("an address");
    let clone = format!("-u {address} --tls-ca certs/ca.crt");
    let admin = format!("{clone} --tls-cert certs/admin.crt --tls-key certs/admin.key");
    let get = |user: &str, key: &str| format!("{clone} --user {user} get {key}");
    secured
        .done(&format!(
            "{admin} user add tester read --prefix a/ --password"
        ))
        .await;
    assert!(secured.done(&get("other", "b/1")).await.contains("value"));
    secured
        .refused(&get("reader", "b/1"), "read on key `b/1`")
        .await;

    secured.done("user remove other").await;
    let is_gone = async || {
        !secured
            .done(&format!("{admin} user list"))
            .await
            .contains("other")
    };
    secured.until("the removal", is_gone).await;
    secured.refused(&get("other", "b/1"), "is wrong").await;
    secured
        .refused(&format!("{admin} user add other"), "its original decides")
        .await;

    // A store enforces the removals itself.
    let children = secured.done("clone list -o json").await;
    let children: Vec<Value> = serde_json::from_str(&children).expect("JSON");
    let mut ports = children.iter().filter_map(|it| it["redis"].as_str());
    let redis = ports.find(|it| !it.is_empty()).expect("a store");
    let writer = secured.certificate("writer");
    let reply = async || exchange(&writer, redis, "get a/1\r\nquit\r\n").await;
    assert!(reply().await.contains("value"));
    secured.done("user revoke writer write --prefix a/").await;
    let is_refused = async || reply().await.contains("-NOPERM");
    secured.until("the revocation", is_refused).await;

    secured.done("clone stop trial").await;
    secured.done("user password reader --token").await;
    secured.done("clone start trial").await;
    secured.refused(&get("reader", "a/1"), "is wrong").await;
    assert!(is_refused().await);
    secured.done(&get("tester", "a/1")).await;
}
