//! Clients that people already have, with TLS and an identity.

use tikv_client::{Config, RawClient, TransactionClient};
use tokio::process::Command;

use super::{PASSWORD, PATIENCE, Secured, repository};

#[tokio::test]
async fn other_clients_reach_their_own_keys_only() {
    let secured = Secured::running().await;
    Box::pin(tikv_client(&secured))
        .await
        .expect("its own keys are served");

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
        Err(error) => println!("SKIPPED: redis-cli: {error}"),
    }

    let Some(python) = std::env::var_os("TINYKV_TEST_PYTHON") else {
        return println!("SKIPPED: tikv_python and redis-py: TINYKV_TEST_PYTHON is not set");
    };
    let token = secured.done("user password other --token").await;
    let mut script = Command::new(python);
    script
        .arg(repository("tests/tests/security/clients.py"))
        .args(secured.cluster.placements())
        .arg(port);
    script
        .current_dir(secured.file("certs"))
        .envs([("PASSWORD", PASSWORD), ("TOKEN", token.trim())]);
    let output = script.output().await.expect("Python runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

async fn tikv_client(secured: &Secured) -> tikv_client::Result<()> {
    let [authority, certificate, key] =
        ["ca.crt", "writer.crt", "writer.key"].map(|it| secured.file("certs").join(it));
    let config = Config::default()
        .with_security(authority, certificate, key)
        .with_timeout(PATIENCE);
    let raw = RawClient::new_with_config(secured.cluster.placements(), config.clone()).await?;
    raw.put("a/1".to_owned(), "one").await?;
    assert_eq!(
        raw.scan("a/".to_owned().."a0".to_owned(), 9).await?.len(),
        1
    );
    let error = raw
        .scan("a/".to_owned().."c".to_owned(), 9)
        .await
        .expect_err("not granted");
    assert!(error.to_string().contains("lacks read"), "{error}");

    let client = TransactionClient::new_with_config(secured.cluster.placements(), config).await?;
    let mut transaction = client.begin_pessimistic().await?;
    transaction.put("a/2".to_owned(), "two").await?;
    transaction.commit().await.map(drop)
}
