//! The CPU time of `tinykv-client`, beside that of the `redis` crate's multiplexed connection. Both run on
//! this process's only thread, and talk to the store that leads the keys.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use redis::aio::MultiplexedConnection;
use tinykv_client::{Options, RawClient};
use tinykv_env::Prng;
use tinykv_harness::{Cluster, bench};
use tokio::task::JoinSet;

use super::load::{self, Load, VALUE_BYTES};
use super::meter::Cost;
use super::{KEYS, LEADER, Outcome, Run, cost_of};

const CALLERS: u64 = 64;
const VALUE: &[u8] = &[b'v'; VALUE_BYTES];

#[derive(Clone, Copy, Debug)]
enum Call {
    Get,
    Put,
}

#[derive(Clone)]
enum Client {
    Redis(MultiplexedConnection),
    Own(RawClient),
}

impl Run<'_> {
    pub(super) async fn clients(&mut self) -> Outcome<()> {
        let (cluster, settings) = (self.cluster(3, 1).await?, self.settings);
        load::fill(&cluster).await?;
        let clients = connect(&cluster).await?;
        for (call, name, title, (count, count_max)) in [
            (
                Call::Get,
                "get",
                "client's CPU time, get / redis crate's",
                ("client's get: system calls of the stores", 0.3),
            ),
            (
                Call::Put,
                "put",
                "client's CPU time, put / redis crate's",
                ("client's put: system calls of the stores", 2.0),
            ),
        ] {
            let names = ["the redis crate", "tinykv-client"].map(|it| format!("{name} by {it}"));
            let measure = async |at: usize| {
                cost_of(&names[at], &cluster, clients[at].start(call), settings).await
            };
            let ratio = |[redis, own]: &[Cost; 2]| own.own_micros / redis.own_micros;
            let costs = self
                .alternate([&names[0], &names[1]], measure, ratio)
                .await?;
            // The ratio is within its noise of the bound. `lab instructions` guards the client's own work,
            // and the system calls show whether it still batches.
            self.report.record_target(title, ratio(&costs), 1.5);
            self.report
                .record_limit(count, costs[1].system_calls, count_max);
            let aim = (100.0 * costs[0].own_micros).round() / 100.0;
            self.report.record_target(
                &format!("client's µs for a {name}, beside redis crate's"),
                costs[1].own_micros,
                aim,
            );
        }
        Ok(())
    }
}

async fn connect(cluster: &Cluster) -> Outcome<[Client; 2]> {
    let options = Options::default();
    let config = redis::AsyncConnectionConfig::new().set_response_timeout(Some(options.deadline));
    let redis = redis::Client::open(format!("redis://{}", cluster.resp()[LEADER]))?;
    Ok([
        Client::Redis(
            redis
                .get_multiplexed_async_connection_with_config(&config)
                .await?,
        ),
        Client::Own(RawClient::connect(&cluster.placements(), options).await?),
    ])
}

impl Client {
    fn start(&self, call: Call) -> Load {
        let keys: Arc<[Bytes]> = (0..KEYS).map(|it| bench::key(it).into()).collect();
        let (mut tasks, calls) = (JoinSet::new(), Arc::<AtomicU64>::default());
        for caller in 0..CALLERS {
            let (mut client, keys, calls) = (self.clone(), Arc::clone(&keys), Arc::clone(&calls));
            tasks.spawn(async move {
                let mut random = Prng::new(caller);
                loop {
                    let done = client.call(call, &keys[random.below(KEYS) as usize]).await;
                    done.map_err(|error| io::Error::other(error.to_string()))?;
                    calls.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        Load::Tasks { tasks, calls }
    }

    async fn call(&mut self, call: Call, key: &Bytes) -> Outcome<()> {
        match (self, call) {
            (Client::Own(it), Call::Get) => {
                assert_eq!(it.get(key.clone()).await?.as_deref(), Some(VALUE))
            }
            (Client::Own(it), Call::Put) => it.put(key.clone(), VALUE).await?,
            (Client::Redis(it), Call::Get) => assert_eq!(
                redis::Cmd::get(&key[..]).query_async::<Vec<u8>>(it).await?,
                VALUE
            ),
            (Client::Redis(it), Call::Put) => {
                redis::Cmd::set(&key[..], VALUE).exec_async(it).await?
            }
        }
        Ok(())
    }
}
