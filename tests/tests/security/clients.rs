//! Tests third-party clients with TLS and authentication.

use tinykv_harness::skip;
use tokio::process::Command;

use super::{PASSWORD, Secured, repository};

#[tokio::test]
async fn third_party_clients_access_only_granted_keys() {
    let secured = Secured::running().await;
    secured.done("put a/1 one").await;

    let port = secured.cluster.resp()[0]
        .rsplit(':')
        .next()
        .expect("a port");
    let mut redis_cli = Command::new("redis-cli");
    redis_cli
        .current_dir(secured.file("certs"))
        .env("REDISCLI_AUTH", PASSWORD);
    redis_cli.args([
        "--tls", "--cacert", "ca.crt", "-p", port, "--user", "reader", "get", "a/1",
    ]);
    match redis_cli.output().await {
        Ok(output) => assert_eq!(output.stdout, b"one\n", "{output:?}"),
        Err(error) => skip("redis-cli with TLS", &error.to_string()),
    }

    let Some(python) = std::env::var_os("TINYKV_TEST_PYTHON") else {
        return skip(
            "tikv_python and redis-py with TLS",
            "TINYKV_TEST_PYTHON is not set",
        );
    };
    let token = secured.done("user password other --token").await;
    let mut script = Command::new(python);
    script
        .arg(repository("tests/tests/security/clients.py"))
        .args(secured.cluster.placements().to_vec())
        .arg(port);
    script
        .current_dir(secured.file("certs"))
        .envs([("PASSWORD", PASSWORD), ("TOKEN", token.trim())]);
    let output = script.output().await.expect("Python runs");
    assert!(
        output.status.success(),
        "Python ended with {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
}
