//! Batches and lists whose responses exceed one message.

use std::time::Duration;

use prost::Message;
use tinykv_client::placement::Link;
use tinykv_client::{Bytes, ClientBuilder, Scan};
use tinykv_harness::{Cluster, Node, scenario};
use tinykv_keys::KEY_BYTES_MAX;
use tinykv_proto::placement::OverviewRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Outcome, PATIENCE, with_cluster};

/// Returns keys of one region, and a value of 150 KB for all but every tenth.
fn images(count: usize) -> (Vec<Bytes>, Vec<(Bytes, Bytes)>) {
    let keys = Vec::from_iter((0..count).map(|it| Bytes::from(format!("images/{it:03}"))));
    let stored = keys.iter().enumerate().filter(|(at, _)| at % 10 != 9);
    let pairs = stored.map(|(at, key)| (key.clone(), vec![at as u8; 150_000].into()));
    let pairs = pairs.collect();
    (keys, pairs)
}

fn longest_keys(count: usize) -> Vec<String> {
    let key = |number| format!("k{number:03}") + &"x".repeat(KEY_BYTES_MAX - 4);
    (0..count).map(key).collect()
}

#[test]
fn a_batch_get_returns_all_that_a_batch_has_written() {
    crate::within_limit(async {
        let planned = Cluster::new(crate::binary(), 1, 1).expect("a plan");
        let cluster =
            scenario::start(planned.with_store_arguments(&["--memory", "128MiB"])).await?;
        let builder = ClientBuilder::new(cluster.placements().join(",")).deadline(PATIENCE);
        let outcome = Box::pin(write_and_read(builder)).await;
        outcome.map_err(|error| format!("{error}\n{}", cluster.logs()))
    });
}

/// The raw values exceed the largest response, and the transactional ones the store's memory for calls.
async fn write_and_read(builder: ClientBuilder) -> Outcome {
    let (keys, pairs) = images(512);
    let raw = builder.clone().connect().await?;
    raw.batch_put(pairs.clone()).await?;
    assert!(raw.batch_get(keys.clone()).await? == pairs);
    assert!(builder.clone().connect_blocking()?.batch_get(keys)? == pairs);

    let (keys, pairs) = images(160);
    let client = builder.clone().connect_transactional().await?;
    let writer = client.begin().await?;
    for (key, value) in pairs.clone() {
        writer.put(key, value);
    }
    writer.commit().await?;
    let reader = client.begin().await?;
    assert!(reader.batch_get(keys.clone()).await? == pairs);
    assert!(reader.scan(Scan::prefix("images/")).collect().await? == pairs);
    let blocking = builder.connect_transactional_blocking()?;
    assert!(blocking.snapshot()?.batch_get(keys)? == pairs);
    Ok(())
}

#[test]
fn locks_with_the_longest_keys_are_listed_in_pages() {
    with_cluster(1, async |_, builder| {
        let client = builder.connect_transactional().await?;
        let (holder, keys) = (client.begin_pessimistic().await?, longest_keys(40));
        for key in &keys {
            holder.get_for_update(key.clone()).await?;
        }
        let locks = client.locks(Duration::ZERO, 100).await?;
        assert!(locks.iter().map(|it| &it.key).eq(&keys));
        Ok(())
    });
}

#[test]
fn regions_with_the_longest_boundaries_are_split_and_listed_in_pages() {
    with_cluster(1, async |cluster, _| {
        let count = |cluster: &Cluster| cluster.json("region list").as_array().map(Vec::len);
        let expected = count(cluster).ok_or("no list")? + 64;
        std::fs::write(cluster.log_dir().join("list"), longest_keys(64).join("\n"))?;
        cluster.ctl_ok(&["region", "split", "--raw", "--file", "list", "--wait"]);
        assert_eq!(count(cluster), Some(expected));

        let address = cluster.address(Node::Placement(0));
        // The harness allows a page five seconds, which is too little for 16 MiB on a busy machine.
        let (mut connection, mut response) = (TcpStream::connect(address).await?, String::new());
        let request = format!("GET /pd/api/v1/regions HTTP/1.0\r\nHost: {address}\r\n\r\n");
        connection.write_all(request.as_bytes()).await?;
        connection.read_to_string(&mut response).await?;
        let (_, body) = response.split_once("\r\n\r\n").ok_or("no body")?;
        let page: serde_json::Value = serde_json::from_str(body)?;
        assert_eq!(page["count"], expected);
        let regions = page["regions"].as_array().ok_or("no regions")?;
        assert_eq!(regions.len(), expected);
        assert!(regions.is_sorted_by(|one, next| one["end_key"] == next["start_key"]));

        let request = OverviewRequest {
            with_regions: true,
            ..OverviewRequest::default()
        };
        let link = Link::new(&[address], PATIENCE);
        let first_page = link.call_until_answered(request).await?;
        assert!((1..expected).contains(&first_page.regions.len()));
        assert!(first_page.encoded_len() < 2 << 20);
        Ok(())
    });
}
