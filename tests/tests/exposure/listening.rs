//! Checks the rules for addresses beyond loopback, in a network of the test's own.

use tinykv_harness::network::{self, Host};
use tinykv_harness::{Node, http, load};
use tokio::process::Command;

use crate::{TIME_LIMIT, binary, within_limit};

/// Asserts that a process exits with the two remedies, and before it has created its directory.
#[track_caller]
fn assert_refused(arguments: &[&str]) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(binary());
    command
        .args(arguments)
        .arg("--data-dir=data")
        .current_dir(&dir)
        .env_remove("TINYKV_INSECURE")
        .kill_on_drop(true);
    let output = within_limit(async { command.output().await.map_err(|it| it.to_string()) });
    let sentence = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{sentence}");
    assert!(
        sentence.contains("--tls-cert") && sentence.contains("--insecure"),
        "{sentence}"
    );
    assert!(!dir.path().join("data").exists());
}

#[test]
fn no_port_opens_beyond_loopback_without_certificates_or_insecure() {
    network::within("addresses beyond loopback", |_| {
        for role in ["placement", "store"] {
            let top = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
            let packaged = format!("--config={top}/deploy/config/{role}.toml");
            assert_refused(&[&format!("role-{role}"), &packaged]);
        }
        let redis = ["role-store", "--resp-addr=0.0.0.0:6380"];
        assert_refused(&redis);
        assert_refused(&[&redis[..], &["--resp-password-file=password"]].concat());
    });
}

#[test]
fn an_insecure_cluster_and_its_clone_serve_other_hosts() {
    network::within("an insecure cluster", |network| {
        let mut cluster = network.cluster(binary(), Host::Own, 1, 1).expect("a plan");
        cluster.start_stores(1);
        cluster.json("put order tea");
        let clone = cluster.json("clone create trial");
        let member = clone["placement"].as_str().expect("an address").to_owned();
        let found = within_limit(async {
            // These requests name the advertised hosts.
            http::get(cluster.address(Node::Store(0)), "/metrics").await?;
            http::get(&member, "/dashboard").await?;
            let client = load::client(&[member], TIME_LIMIT).await?;
            client.get("order").await.map_err(|it| it.to_string())
        });
        assert_eq!(found, Some("tea".into()));
    });
}
