//! A TinyKV cluster of three stores and a placement driver, accessed through three kinds of client.

use std::time::Duration;

use bytes::Bytes;
use tikv_client::KvPair;
use tinykv_client::{
    Options, RawClient, Scan, TransactionClient, TransactionError, TransactionOptions,
};

use super::Settings;
use super::data::key_text;
use super::redis::RespCaller;
use super::system::{Caller, System};
use tinykv_harness::health::wait_until_replicated;
use tinykv_harness::layout::{Layout, NO_LOAD_SPLITS};
use tinykv_harness::operator::split;
use tinykv_harness::{Cluster, Node, ProcessConfig, free_ports};

const STORES: usize = 3;
const START_TIME_MAX: Duration = Duration::from_mins(1);
const CALL_TIME_MAX: Duration = Duration::from_secs(30);

/// Number of keys per transaction during the preload.
const FILL_KEYS: usize = 500;

/// TinyKV accessed through its native clients.
pub(super) struct Native(Cluster, NativeCaller);

/// TinyKV accessed through its native client, with the raw keys in a fixed number of regions.
pub(super) struct FixedRegions(Cluster, NativeCaller);

/// A pair of native clients: one for raw keys and one for transactions.
#[derive(Clone)]
pub(super) struct NativeCaller {
    plain: RawClient,
    transactions: TransactionClient,
}

/// TinyKV accessed through TiKV's Rust client.
pub(super) struct ByTikvClient(Cluster, tikv_client::RawClient);

/// TinyKV accessed through the Redis protocol.
pub(super) struct ByResp(Cluster);

pub(super) async fn native(settings: &Settings) -> Result<Native, String> {
    let cluster = start(settings, &[]).await?;
    let caller = connect(&cluster).await?;
    Ok(Native(cluster, caller))
}

pub(super) async fn fixed_regions(
    settings: &Settings,
    regions: u64,
) -> Result<FixedRegions, String> {
    let cluster = start_in_regions(settings, regions).await?;
    let caller = connect(&cluster).await?;
    Ok(FixedRegions(cluster, caller))
}

async fn connect(cluster: &Cluster) -> Result<NativeCaller, String> {
    let options = Options {
        deadline: CALL_TIME_MAX,
    };
    let plain = RawClient::connect(&cluster.placements(), options).await;
    let plain = plain.map_err(|error| error.to_string())?;
    let options = TransactionOptions::default().deadline(CALL_TIME_MAX);
    let transactions = TransactionClient::connect(&cluster.placements(), options).await;
    let transactions = transactions.map_err(|error| error.to_string())?;
    Ok(NativeCaller {
        plain,
        transactions,
    })
}

pub(super) async fn by_tikv_client(settings: &Settings) -> Result<ByTikvClient, String> {
    let cluster = start(settings, &[]).await?;
    let config = tikv_client::Config::default().with_timeout(CALL_TIME_MAX);
    let members = cluster.placements().to_vec();
    let client = tikv_client::RawClient::new_with_config(members, config).await;
    let client = client.map_err(|error| error.to_string())?;
    Ok(ByTikvClient(cluster, client))
}

pub(super) async fn by_resp(settings: &Settings) -> Result<ByResp, String> {
    Ok(ByResp(start(settings, &[]).await?))
}

pub(super) async fn by_resp_at_leader(settings: &Settings) -> Result<ByResp, String> {
    Ok(ByResp(start_in_regions(settings, 1).await?))
}

/// Starts a cluster whose regions and leaders stay as they are. The first store leads the first
/// region.
async fn start_in_regions(settings: &Settings, regions: u64) -> Result<Cluster, String> {
    let cluster = start(settings, &NO_LOAD_SPLITS).await?;
    let mut layout = Layout::new(&cluster, settings.keys, key_text).await?;
    layout.split_into(regions).await?;
    Ok(cluster)
}

async fn start(settings: &Settings, store_arguments: &[&str]) -> Result<Cluster, String> {
    let plan = || {
        let ports = free_ports(1 + 2 * STORES)?;
        let addresses: Vec<String> = ports
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect();
        let planned = |address: &String, resp: Option<&String>| ProcessConfig {
            address: address.clone(),
            resp: resp.cloned(),
            ..ProcessConfig::default()
        };
        let stores = addresses[1..].chunks(2);
        let stores = stores.map(|pair| planned(&pair[0], Some(&pair[1])));
        let placement = planned(&addresses[0], None);
        let mut cluster = Cluster::at(
            &settings.binary,
            &settings.dir,
            vec![placement],
            stores.collect(),
        )?
        .with_store_arguments(store_arguments);
        cluster.start_all()?;
        Ok(cluster)
    };
    let cluster: Cluster = plan().map_err(|error: std::io::Error| error.to_string())?;
    let whole = wait_until_replicated(&cluster.placements(), STORES, START_TIME_MAX).await;
    whole.map_err(|problem| format!("{problem}\n{}", cluster.logs()))?;
    Ok(cluster)
}

fn stores(cluster: &Cluster) -> Vec<u32> {
    let stores = (0..STORES).map(Node::Store);
    stores
        .filter_map(|store| cluster.process_id(store))
        .collect()
}

impl System for Native {
    const IS_ORDERED: bool = true;
    const IS_TRANSACTIONAL: bool = true;
    type Caller = NativeCaller;

    async fn caller(&self) -> Result<NativeCaller, String> {
        Ok(self.1.clone())
    }

    async fn begin_transactions(
        &self,
        pairs: &[(Bytes, Bytes)],
        middle: &str,
    ) -> Result<(), String> {
        split(&self.0.placements(), &[middle], START_TIME_MAX).await?;
        for pairs in pairs.chunks(FILL_KEYS) {
            let transaction = self.1.transactions.begin().await;
            let transaction = transaction.map_err(|error| error.to_string())?;
            for (key, value) in pairs {
                transaction.put(key.clone(), value.clone());
            }
            let committed = transaction.commit().await;
            committed.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    fn processes(&self) -> Vec<u32> {
        stores(&self.0)
    }

    fn logs(&self) -> String {
        self.0.logs()
    }
}

impl System for FixedRegions {
    const IS_ORDERED: bool = true;
    type Caller = NativeCaller;

    async fn caller(&self) -> Result<NativeCaller, String> {
        Ok(self.1.clone())
    }

    fn processes(&self) -> Vec<u32> {
        stores(&self.0)
    }

    fn logs(&self) -> String {
        self.0.logs()
    }
}

impl Caller for NativeCaller {
    async fn fill(&mut self, pairs: Vec<(Bytes, Bytes)>) -> Result<(), String> {
        let done = self.plain.batch_put(pairs).await;
        done.map_err(|error| error.to_string())
    }

    async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), String> {
        let done = self.plain.put(key, value).await;
        done.map_err(|error| error.to_string())
    }

    async fn get(&mut self, key: Bytes) -> Result<Option<usize>, String> {
        let value = self.plain.get(key).await;
        let value = value.map_err(|error| error.to_string())?;
        Ok(value.map(|value| value.len()))
    }

    async fn commit(&mut self, key: Bytes, value: Bytes) -> Result<(), String> {
        let transaction = self.transactions.begin().await;
        let transaction = transaction.map_err(|error| error.to_string())?;
        transaction.put(key.clone(), value.clone());
        match transaction.commit().await {
            Ok(_) => Ok(()),
            // Another caller wrote the key concurrently. The call still counts as completed.
            Err(TransactionError::WriteConflict { .. }) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn exchange(&mut self, keys: [Bytes; 2]) -> Result<(), String> {
        let exchanged = self.transactions.transaction(async |transaction| {
            let [one, other] = &keys;
            let (first, second) =
                tokio::join!(transaction.get(one.clone()), transaction.get(other.clone()));
            transaction.put(one.clone(), second?.unwrap_or_default());
            transaction.put(other.clone(), first?.unwrap_or_default());
            Ok(())
        });
        Box::pin(exchanged).await.map_err(|error| error.to_string())
    }

    async fn scan(&mut self, from: Bytes, to: Bytes, limit: u32) -> Result<usize, String> {
        let scan = Scan {
            lower: from,
            upper: to,
            limit: Some(limit.into()),
            ..Scan::default()
        };
        let pairs = self.plain.scan(scan).collect().await;
        Ok(pairs.map_err(|error| error.to_string())?.len())
    }
}

impl System for ByTikvClient {
    const IS_ORDERED: bool = true;
    type Caller = tikv_client::RawClient;

    async fn caller(&self) -> Result<tikv_client::RawClient, String> {
        Ok(self.1.clone())
    }

    fn processes(&self) -> Vec<u32> {
        stores(&self.0)
    }

    fn logs(&self) -> String {
        self.0.logs()
    }
}

impl Caller for tikv_client::RawClient {
    async fn fill(&mut self, pairs: Vec<(Bytes, Bytes)>) -> Result<(), String> {
        let pairs = pairs
            .into_iter()
            .map(|(key, value)| KvPair::new(key.to_vec(), value.to_vec()));
        self.batch_put(pairs)
            .await
            .map_err(|error| error.to_string())
    }

    async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), String> {
        let done = tikv_client::RawClient::put(self, key.to_vec(), value.to_vec()).await;
        done.map_err(|error| error.to_string())
    }

    async fn get(&mut self, key: Bytes) -> Result<Option<usize>, String> {
        let value = tikv_client::RawClient::get(self, key.to_vec()).await;
        Ok(value
            .map_err(|error| error.to_string())?
            .map(|value| value.len()))
    }

    async fn scan(&mut self, from: Bytes, to: Bytes, limit: u32) -> Result<usize, String> {
        let range = from.to_vec()..to.to_vec();
        let pairs = tikv_client::RawClient::scan(self, range, limit).await;
        Ok(pairs.map_err(|error| error.to_string())?.len())
    }
}

impl System for ByResp {
    const IS_ORDERED: bool = false;
    type Caller = RespCaller;

    async fn caller(&self) -> Result<RespCaller, String> {
        RespCaller::connect(&self.0.resp()[0]).await
    }

    fn resp_address(&self) -> Option<&str> {
        Some(&self.0.resp()[0])
    }

    fn processes(&self) -> Vec<u32> {
        stores(&self.0)
    }

    fn logs(&self) -> String {
        self.0.logs()
    }
}
