//! Lets a web page of another origin send its requests from headless Chromium.

use std::process::Command;

use tinykv_harness::fixtures::assert_success;
use tinykv_harness::{Cluster, Node};

use crate::binary;

/// The flags with which `tinykv-ctl` is the administrator of a cluster with certificates.
const ADMIN: &str = "--tls-ca certs/ca.crt --tls-cert certs/admin.crt --tls-key certs/admin.key";

/// Runs `browser.cjs`, and asserts that it has changed neither the setting nor the key that it aims at.
/// `login` has the flags of `tinykv-ctl`, and `token` the administrator's token.
fn assert_unharmed_by_browser(cluster: &Cluster, login: &str, token: Option<&str>) {
    let ctl = |line: &str| {
        let words = login.split_whitespace().chain(line.split(' '));
        cluster.ctl_ok(&Vec::from_iter(words))
    };
    let (Ok(modules), Ok(chromium)) = (
        std::env::var("TINYKV_TEST_NODE_MODULES"),
        std::env::var("TINYKV_TEST_CHROMIUM"),
    ) else {
        return tinykv_harness::skip(
            "web pages in a browser",
            "it needs TINYKV_TEST_CHROMIUM, and playwright-core in TINYKV_TEST_NODE_MODULES",
        );
    };
    ctl("put /key kept");
    let settings = ctl("config show");
    let output = Command::new("node")
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/exposure/browser.cjs"
        ))
        .args([
            &chromium,
            cluster.address(Node::Placement(0)),
            &cluster.resp()[0],
        ])
        .args(token)
        .current_dir(cluster.log_dir())
        .env("NODE_PATH", modules)
        .env("HOME", cluster.log_dir())
        .output()
        .expect("node starts");
    assert_success(&output, cluster);
    assert_eq!(ctl("config show"), settings);
    assert!(ctl("get /key").contains("kept"));
}

#[test]
fn a_web_page_gets_nothing_from_a_cluster_on_loopback() {
    let mut cluster = Cluster::new(binary(), 1, 1).expect("a plan");
    cluster.add_arguments(Node::Placement(0), &["--allowed-hosts=proxy.test"]);
    cluster.start_stores(1);
    assert_unharmed_by_browser(&cluster, "", None);
}

#[test]
fn a_web_page_gets_nothing_from_a_browser_that_is_logged_in() {
    let mut cluster = Cluster::new(binary(), 1, 1).expect("a plan");
    cluster.ctl_ok(&["cert", "init", "--host", "127.0.0.1"]);
    for (flag, file) in [
        ("ca", "ca.crt"),
        ("cert", "process.crt"),
        ("key", "process.key"),
    ] {
        let argument = format!("--tls-{flag}={}/certs/{file}", cluster.log_dir().display());
        for node in cluster.nodes() {
            cluster.add_arguments(node, &[&argument]);
        }
    }
    cluster.start_all().expect("they start");
    let as_admin = |line: &'static str| Vec::from_iter(ADMIN.split(' ').chain(line.split(' ')));
    cluster.poll_until(&as_admin("put ready yes"), |_| true);
    let added = cluster.ctl_ok(&as_admin("user add admin admin --cluster --token"));
    let token = added
        .split(['"', '\n'])
        .find(|it| it.starts_with("tinykv1."));
    cluster.ctl_ok(&as_admin("auth enable"));
    assert_unharmed_by_browser(&cluster, ADMIN, Some(token.expect("a token")));

    let audit_log = cluster.data_dir(Node::Placement(0)).join("audit.log");
    let audited = std::fs::read_to_string(audit_log).expect("an audit log");
    let has_browser = std::env::var_os("TINYKV_TEST_CHROMIUM").is_some();
    assert_eq!(audited.contains(r#""web_page""#), has_browser, "{audited}");
}
