//! Tests `ClientBuilder`.

use tinykv_client::ClientBuilder;

use super::{Fake, LONG, bytes};

#[tokio::test(flavor = "multi_thread")]
async fn every_raw_client_of_a_builder_reaches_the_cluster() {
    let fake = Fake::start().await;
    let builder = ClientBuilder::new(fake.placement_addresses().join(", ")).deadline(LONG);
    let client = builder.clone().connect().await.expect("connect");
    client.put("k", "1").await.expect("put");
    let lazy = builder.clone().connect_lazy().expect("valid addresses");
    assert_eq!(lazy.get("k").await.expect("get"), Some(bytes("1")));
    let blocking = builder.connect_blocking().expect("connect");
    assert_eq!(blocking.get("k").expect("get"), Some(bytes("1")));
}

#[tokio::test]
async fn an_address_without_a_port_is_refused_with_the_correct_form() {
    let builder = || ClientBuilder::new("localhost");
    for error in [
        builder().connect().await.expect_err("async").to_string(),
        builder().connect_lazy().expect_err("lazy").to_string(),
        builder()
            .connect_blocking()
            .expect_err("blocking")
            .to_string(),
        builder()
            .connect_transactional()
            .await
            .expect_err("MVCC")
            .to_string(),
    ] {
        assert!(error.contains("such as localhost:2379"), "{error}");
    }
}

#[test]
fn a_raw_client_refuses_a_keyspace() {
    let builder = ClientBuilder::new("localhost:2379").keyspace("DEFAULT");
    let error = builder.connect_lazy().expect_err("refused").to_string();
    assert!(error.contains("connect_transactional"), "{error}");
}
