//! Tests the chained options of scans, and scans as a `Stream`.

use std::assert_matches;

use futures::{StreamExt, TryStreamExt};
use tinykv_client::{Bytes, Scan};
use tinykv_keys::KEY_BYTES_MAX;

use super::{LONG, four_regions, pairs};

#[tokio::test]
async fn a_stream_follows_the_options_across_regions_and_pages() {
    let fake = four_regions().await;
    let client = fake.client(LONG);
    client.batch_put(pairs(0, 3_000)).await.expect("put");
    let range = || Scan::range("k00005", "k00025");
    let keys = pairs(5, 25).into_iter().map(|(key, _)| (key, Bytes::new()));
    for (scan, expected) in [
        (Scan::all(), pairs(0, 3_000)),
        (range().limit(7), pairs(5, 12)),
        (range().limit(0), Vec::new()),
        (
            range().reverse().limit(7),
            pairs(18, 25).into_iter().rev().collect(),
        ),
        (range().keys_only(), keys.collect()),
    ] {
        let stream = client.scan(scan.clone()).into_stream();
        let found: Vec<_> = stream.try_collect().await.expect("scan");
        assert!(found == expected, "{scan:?}");
    }
}

#[tokio::test]
async fn a_stream_ends_after_its_first_error() {
    let fake = four_regions().await;
    let invalid = Scan::prefix(vec![b'k'; KEY_BYTES_MAX + 1]);
    let mut stream = fake.client(LONG).scan(invalid).into_stream();
    assert_matches!(stream.next().await, Some(Err(_)));
    assert!(stream.next().await.is_none());
}
