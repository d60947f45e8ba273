//! Reads at followers, on real processes. A follower may leave any read to its leader, so each check
//! repeats until followers have served.

use std::error::Error;
use std::time::Duration;

use tinykv_client::{Bytes, Options, RawClient, ReadFrom, TransactionClient, TransactionOptions};
use tinykv_harness::{Cluster, http, scenario};
use tinykv_proto::kvrpcpb::{Context, GetRequest, RawGetRequest, ScanRequest};
use tinykv_proto::metapb;
use tinykv_proto::tikvpb::tikv_client::TikvClient;
use tonic::transport::Channel;

const PATIENCE: Duration = Duration::from_secs(60);
const PACE: Duration = Duration::from_millis(10);
const READS: &str = "tinykv_store_follower_reads_total ";
const QUESTIONS: &str = "tinykv_peer_read_questions_total ";

type Checked<T = ()> = Result<T, Box<dyn Error>>;

#[test]
fn every_replica_serves_reads_on_request() {
    crate::within_limit(async {
        let cluster = scenario::start(Cluster::new(crate::binary(), 1, 3).expect("a plan")).await?;
        let checked = async {
            let client = RawClient::new(&cluster.placements(), Options { deadline: PATIENCE });
            replica_reads_see_the_last_write(&cluster, &client).await?;
            stale_reads_need_no_question(&cluster).await
        };
        checked
            .await
            .map_err(|error| format!("{error}\n{}", cluster.logs()))?;
        for line in ["get --nearest k", "scan --max-staleness 0.001"] {
            assert_eq!(cluster.json(line)[0]["value"], "2", "{line}");
        }
        Ok(())
    });
}

/// Sends TiKV's raw and transactional reads to each replica in turn.
async fn replica_reads_see_the_last_write(cluster: &Cluster, client: &RawClient) -> Checked {
    let options = TransactionOptions::default().deadline(PATIENCE);
    let transactions = TransactionClient::connect(&cluster.placements(), options).await?;
    let (key, location) = (Bytes::from("k"), client.locate("k").await?);
    let (route, mut pace) = (location.route, tokio::time::interval(PACE));
    for (round, (peer, address)) in location.peers.into_iter().enumerate() {
        let address = format!("http://{}", address.ok_or("no address")?);
        let mut store = TikvClient::new(Channel::from_shared(address)?.connect().await?);
        let context = Some(Context {
            region_id: route.region.0,
            region_epoch: Some(metapb::RegionEpoch {
                conf_ver: route.epoch.conf_ver,
                version: route.epoch.version,
            }),
            peer: Some(metapb::Peer {
                id: peer.id.0,
                store_id: peer.store.0,
                ..Default::default()
            }),
            replica_read: true,
            ..Context::default()
        });
        let value = Bytes::from(round.to_string());
        let transaction = transactions.begin().await?;
        transaction.put("k", value.clone());
        let version = transaction.commit().await?.0;
        client.put("k", value.clone()).await?;
        let raw = RawGetRequest {
            context: context.clone(),
            key: key.clone(),
            ..Default::default()
        };
        let get = GetRequest {
            context: context.clone(),
            key: key.clone(),
            version,
            ..Default::default()
        };
        let scan = ScanRequest {
            context,
            version,
            limit: 9,
            reverse: true,
            ..Default::default()
        };
        loop {
            pace.tick().await;
            let raw = store.raw_get(raw.clone()).await?.into_inner();
            let get = store.kv_get(get.clone()).await?.into_inner();
            let scan = store.kv_scan(scan.clone()).await?.into_inner();
            let errors = [raw.region_error, get.region_error, scan.region_error];
            if errors.iter().all(Option::is_none) && get.error.is_none() {
                assert_eq!([&raw.value, &get.value, &scan.pairs[0].value], [&value; 3]);
                break;
            }
        }
    }
    Ok(())
}

async fn stale_reads_need_no_question(cluster: &Cluster) -> Checked {
    loop {
        // A new client measures the distances again, in case the leader was the nearest.
        let client = RawClient::new(&cluster.placements(), Options { deadline: PATIENCE });
        let client = client.reading_from(ReadFrom::NearestWithin(PATIENCE));
        let before = (
            total(cluster, READS).await?,
            total(cluster, QUESTIONS).await?,
        );
        for _ in 0..30 {
            assert!(client.get("k").await?.is_some());
        }
        if total(cluster, READS).await? - before.0
            >= total(cluster, QUESTIONS).await? - before.1 + 10
        {
            return Ok(());
        }
    }
}

/// Returns the sum of a counter over all stores.
async fn total(cluster: &Cluster, name: &str) -> Checked<u64> {
    let mut sum = 0;
    for address in cluster.stores() {
        let page = http::get(&address, "/metrics").await?;
        let value = page.lines().find_map(|line| line.strip_prefix(name));
        sum += value.ok_or(name)?.parse::<u64>()?;
    }
    Ok(sum)
}
