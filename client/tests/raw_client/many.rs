//! The calls of an atomic read: it reads, validates, and locks only if it must.

use bytes::Bytes;
use tinykv_client::{Error, Reason};

use super::{Fake, LONG, SHORT, bytes, four_regions, pairs};

async fn filled() -> Fake {
    let fake = four_regions().await;
    fake.world().data.extend(pairs(0, 1_100));
    fake.world().gives_stamps = true;
    fake
}

/// Returns the first keys, out of order and with a duplicate and a missing one.
fn keys(count: u32) -> Vec<Bytes> {
    let keys = pairs(0, count).into_iter().rev().map(|(key, _)| key);
    keys.chain([bytes("k00000"), bytes("k")]).collect()
}

/// Reads the first keys, and returns the numbers of reads, validations and locked reads.
async fn calls(fake: &Fake, count: u32) -> [usize; 3] {
    let client = fake.warm_client(LONG).await;
    let found = client.get_many(keys(count)).await.expect("all is well");
    assert_eq!(found, pairs(0, count));
    ["batch_get", "validate", "locked_read"].map(|call| fake.world().count(call))
}

#[tokio::test]
async fn keys_are_locked_only_after_their_second_change() {
    let fake = filled().await;
    assert_eq!(calls(&fake, 10).await, [1, 0, 0]);
    assert_eq!(calls(&fake, 30).await, [3, 3, 0]);
    fake.world().changes.insert(bytes("k00015"), 1);
    assert_eq!(calls(&fake, 30).await, [4, 6, 0]);
    fake.world().changes.insert(bytes("k00015"), 2);
    assert_eq!(calls(&fake, 30).await, [4, 6, 1]);
}

#[tokio::test]
async fn too_many_keys_to_lock_are_read_again_until_the_deadline() {
    let fake = filled().await;
    fake.world().changes.insert(bytes("k00015"), 3);
    assert_eq!(calls(&fake, 1_100).await, [5 + 3, 5 * 4, 0]);

    fake.world().changes.insert(bytes("k00015"), usize::MAX);
    let client = fake.warm_client(SHORT).await;
    let error = client
        .get_many(keys(1_100))
        .await
        .expect_err("a key keeps changing");
    assert!(!error.is_undetermined(), "{error}");
    // On a slow machine the deadline may pass before the read knows that it cannot lock.
    let validations = usize::MAX - fake.world().changes[&bytes("k00015")];
    assert!(
        validations <= 2 || error.to_string().contains("use `batch_get`"),
        "{error}"
    );
}

#[tokio::test]
async fn stores_without_stamps_lock_the_keys_or_refuse_the_whole_read() {
    let fake = filled().await;
    fake.world().gives_stamps = false;
    assert_eq!(calls(&fake, 10).await, [1, 0, 0]);
    assert_eq!(calls(&fake, 30).await, [3, 0, 1]);
    let client = fake.client(LONG);
    let refused = client.get_many(keys(1_100)).await;
    assert!(
        matches!(&refused, Err(Error::DefinitelyNot { reason: Reason::Refused { message }, .. }) if message.contains("0.1.5")),
        "{refused:?}"
    );
    let found = client.batch_get(keys(1_100)).await.expect("all is well");
    assert_eq!(found, pairs(0, 1_100));
}
