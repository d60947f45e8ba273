//! No call depends on another one being polled (K14), and each ends by its deadline (K5).
//!
//! A seed starts calls of all kinds on shared clients, and stops polling or drops some after a random number of
//! polls. With placement, all other calls must succeed. Without it, they must end in time.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::poll;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tinykv_client::lock::{Lock, LockOptions};
use tinykv_client::watch::Watch;
use tinykv_client::{
    AnyError, ClientBuilder, Expect, Options, RawClient, ReadFrom, Scan, TransactionClient,
    WriteBatch,
};
use tinykv_env::Prng;
use tinykv_harness::operator::split;
use tinykv_harness::{Cluster, Node, scenario};
use tokio::time::timeout;

use super::PATIENCE;

const KINDS: u64 = 22;
/// The number of calls in each of a seed's two waves. The second starts when the first has ended or stopped.
const WAVE_CALLS: [u64; 2] = [40, 8];
/// Eight of these fill a connection's upload window, and four its flow-control window.
const LARGE_BYTES: usize = 4 << 20;
/// The deadline without placement.
const SHORT: Duration = Duration::from_secs(1);
/// The time by which a busy machine may delay the end of a call.
const SLACK: Duration = Duration::from_secs(4);

type Call = BoxFuture<'static, Result<(), AnyError>>;

#[derive(Clone)]
struct Clients {
    raw: RawClient,
    transactional: TransactionClient,
    lock: Arc<Lock>,
    deadline: Duration,
}

impl Clients {
    fn with_deadline(&self, deadline: Duration) -> Clients {
        Clients {
            raw: self.raw.with_options(Options { deadline }),
            transactional: self.transactional.with_options(Options { deadline }),
            lock: Arc::clone(&self.lock),
            deadline,
        }
    }

    /// Makes a call. No other call uses the key `own`.
    async fn call(self, kind: u64, own: String) -> Result<(), AnyError> {
        let (raw, client) = (&self.raw, &self.transactional);
        let both = || WriteBatch::new().put("a", "1").put("z", "1");
        let options = LockOptions::new().wait(self.deadline);
        match kind {
            0 => drop(raw.get("a").await?),
            1 => raw.put("a", "1").await?,
            2 => raw.put("upload", vec![0; LARGE_BYTES]).await?,
            3 => drop(raw.compare_and_swap("download", None, "").await?),
            4 => raw.put_many([("b", "1"), ("y", "1")]).await?,
            5 => drop(raw.scan(Scan::all().keys_only()).collect().await?),
            6 => drop(raw.increment("count", 1).await?),
            7 => raw.write(both()).await?,
            8 => drop(raw.write_if(Expect::new().absent(own), both()).await?),
            9 => drop(
                raw.reading_from(ReadFrom::Nearest)
                    .count_prefix("b")
                    .await?,
            ),
            10 => raw.delete_prefix(own).await?,
            11 => drop(raw.lock("lock", options).await?),
            12 => drop(raw.watch(Watch::prefix("b")).await?),
            13 => drop(raw.cache("b").await?),
            14 => drop(client.now().await?),
            15 => drop(client.snapshot().await?.get_many(["a", "z"]).await?),
            16 => drop(client.history().await?),
            17 => client.settle().await,
            18 => self.lock.write(both()).await?,
            _ => Box::pin(self.transact(kind, &own)).await?,
        }
        Ok(())
    }

    async fn transact(&self, kind: u64, own: &str) -> Result<(), AnyError> {
        let client = &self.transactional;
        if kind == 21 {
            // The keys are in two regions, so the commit locks them for other callers.
            let run = client.transaction(async |it| {
                it.put("a", "1");
                it.put("z", "1");
                Ok(())
            });
            return Ok(run.await?);
        }
        let client = if kind == 19 {
            client.serializable()
        } else {
            client.clone()
        };
        let open = client.begin_pessimistic().await?;
        open.get("setting").await?;
        open.get_for_update_ref(own).await?;
        // One call of a transaction does not depend on another either.
        let mut paused = Box::pin(open.get_for_update(format!("{own}/paused")));
        drop(poll!(&mut paused));
        open.get_for_update(format!("{own}/next")).await?;
        drop(paused);
        open.put_ref(own, "1");
        open.commit().await?;
        Ok(())
    }
}

/// Polls a call at most `polls` times, and returns it if it has not ended.
async fn poll_at_most(mut call: Call, mut polls: u64) -> Option<Call> {
    let has_ended = poll_fn(|context| {
        polls -= 1;
        match call.as_mut().poll(context) {
            Poll::Ready(_) => Poll::Ready(true),
            Poll::Pending if polls == 0 => Poll::Ready(false),
            Poll::Pending => Poll::Pending,
        }
    });
    (!has_ended.await).then_some(call)
}

/// Runs a seed. Half of its calls are of one kind. Returns the errors of the calls that ran to their end.
async fn run(clients: &Clients, seed: u64) -> Vec<String> {
    let (mut random, mut paused, mut errors) = (Prng::new(seed), Vec::new(), Vec::new());
    for (wave, count) in WAVE_CALLS.into_iter().enumerate() {
        let calls = (0..count).map(|number| {
            let kind = if random.chance(2) {
                seed % KINDS
            } else {
                random.below(KINDS)
            };
            let call: Call = Box::pin(
                clients
                    .clone()
                    .call(kind, format!("own/{seed}/{wave}/{number}/")),
            );
            let polls = (wave == 0 && !random.chance(4)).then(|| 1 + random.below(1 + seed % 7));
            let is_dropped = random.chance(4);
            let limit = SLACK
                + match kind {
                    // An acquisition makes several calls, and each has the deadline.
                    11 => 3 * clients.deadline,
                    // A held lock keeps the deadline of the client that has acquired it.
                    18 => PATIENCE,
                    _ => clients.deadline,
                };
            let ended = async move {
                match polls {
                    Some(polls) => Ok(poll_at_most(call, polls).await.filter(|_| !is_dropped)),
                    None => call
                        .await
                        .map(|()| None)
                        .map_err(|it| format!("kind {kind}: {it}")),
                }
            };
            async move {
                let ended = timeout(limit, ended).await;
                ended.unwrap_or_else(|_| panic!("K5: seed {seed}, kind {kind} outlasts {limit:?}"))
            }
        });
        for ended in join_all(calls).await {
            match ended {
                Ok(call) => paused.extend(call),
                Err(error) => errors.push(error),
            }
        }
    }
    errors
}

#[test]
fn calls_end_in_time_beside_others_that_are_paused_or_dropped() {
    crate::within_limit(async {
        let mut cluster =
            scenario::start(Cluster::new(crate::binary(), 1, 1).expect("a plan")).await?;
        split(&cluster.placements(), &["m"], PATIENCE).await?;
        let builder = ClientBuilder::new(cluster.placements().join(",")).deadline(PATIENCE);
        let raw = builder.clone().connect().await.expect("a client");
        let held = raw
            .lock("held", LockOptions::new().ttl(10 * PATIENCE))
            .await;
        let clients = Clients {
            raw,
            lock: Arc::new(held.expect("it is free")),
            transactional: builder.connect_transactional().await.expect("a client"),
            deadline: PATIENCE,
        };
        clients
            .raw
            .put("download", vec![0; LARGE_BYTES])
            .await
            .expect("a write");
        for seed in 0..KINDS {
            let errors = run(&clients, seed).await;
            assert!(errors.is_empty(), "K14: seed {seed}: {errors:#?}");
        }

        // Placement is first silent, and then refuses connections.
        let (clients, member) = (clients.with_deadline(SHORT), Node::Placement(0));
        let process = cluster.process_id(member).expect("it runs");
        kill(Pid::from_raw(process.cast_signed()), Signal::SIGSTOP).expect("it runs");
        for seeds in [[33, 36, 43], [55, 59, 63]] {
            let errors = join_all(seeds.map(|seed| run(&clients, seed)))
                .await
                .concat();
            assert!(
                errors
                    .iter()
                    .any(|it| it.contains("placement cannot be reached")),
                "{errors:#?}"
            );
            if cluster.process_id(member).is_some() {
                cluster.kill(member).expect("it is killed");
            }
        }
        Ok(())
    });
}
