//! Tests the unmodified Node.js clients from npm: ioredis, node-redis and valkey-glide.

use std::process::Command;

use super::{assert_success, cluster, skip};

/// Environment variable with the path of a `node_modules` directory that has the clients. CI
/// creates one.
const MODULES: &str = "TINYKV_TEST_NODE_MODULES";

#[test]
fn nodejs_redis_clients_work() {
    let modules = std::env::var(MODULES).unwrap_or_default();
    let node = |arguments: &[&str]| {
        let mut command = Command::new("node");
        command.env("NODE_PATH", &modules).args(arguments);
        command.output()
    };
    let probe = "for (const it of ['ioredis', 'redis', '@valkey/valkey-glide']) require(it)";
    if !node(&["-e", probe]).is_ok_and(|output| output.status.success()) {
        let how = format!(
            "not found; run .ci/node/install, and set {MODULES} to the absolute path of \
             target/tools/node/node_modules"
        );
        return skip("the clients for Node.js", &how);
    }
    let cluster = cluster();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/foreign/redis_node.cjs");
    let output = node(&[script, &cluster.resp()[1]]).expect("it ran a moment ago");
    assert_success(&output, &cluster);
}
