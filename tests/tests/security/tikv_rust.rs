//! Tests TiKV's Rust client with TLS and authentication.

#![expect(clippy::result_large_err, reason = "the error is `tikv-client`'s")]

use tikv_client::{Config, RawClient, TransactionClient};

use super::{PATIENCE, Secured};

#[tokio::test]
async fn tikv_client_accesses_only_granted_keys() {
    let secured = Secured::running().await;
    Box::pin(use_keys(&secured))
        .await
        .expect("its own keys are served");
}

async fn use_keys(secured: &Secured) -> tikv_client::Result<()> {
    let [authority, certificate, key] =
        ["ca.crt", "writer.crt", "writer.key"].map(|it| secured.file("certs").join(it));
    let config = Config::default()
        .with_security(authority, certificate, key)
        .with_timeout(PATIENCE);
    let raw =
        RawClient::new_with_config(secured.cluster.placements().to_vec(), config.clone()).await?;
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

    let client =
        TransactionClient::new_with_config(secured.cluster.placements().to_vec(), config).await?;
    let mut transaction = client.begin_pessimistic().await?;
    transaction.put("a/2".to_owned(), "two").await?;
    transaction.commit().await.map(drop)
}
