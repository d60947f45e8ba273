//! Puts of random keys, as fast as possible or at a fixed rate.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::RawClient;
use tinykv_env::Prng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tonic::client::Grpc;
use tonic::transport::Channel;

use super::Outcome;

/// So many that most puts add a key.
pub(super) const KEYS: u64 = 10_000_000;
const VALUE_BYTES: usize = 100;
/// The callers that measure the peak rate, and the time before and during the measurement.
const PEAK_CALLERS: usize = 64;
const PEAK_WARM_UP: Duration = Duration::from_secs(5);
const PEAK_TIME: Duration = Duration::from_secs(15);
/// Maximum number of puts in flight. Further ones wait, and that counts as their latency.
const IN_FLIGHT_MAX: usize = 4_096;

/// A connection to either system.
#[derive(Clone)]
pub(super) enum Writer {
    Tinykv(RawClient),
    Etcd(Channel),
}

/// A completed put.
#[derive(Clone, Copy, Debug)]
pub(super) struct Put {
    pub(super) due: Instant,
    pub(super) completed: Instant,
}

pub(super) fn key(number: u64) -> String {
    format!("stalls/{number:09}")
}

impl Writer {
    /// Writes an incompressible value to a random key.
    async fn put(self, seed: u64, due: Instant) -> Result<Put, String> {
        let mut random = Prng::new(seed);
        let key = Bytes::from(key(random.below(KEYS)));
        let words = std::iter::repeat_with(|| random.next_u64().to_le_bytes());
        let value = Bytes::from_iter(words.flatten().take(VALUE_BYTES));
        match self {
            Writer::Tinykv(client) => client.put(key, value).await.map_err(|it| it.to_string())?,
            Writer::Etcd(channel) => crate::etcd::put(&mut Grpc::new(channel), key, value).await?,
        }
        let completed = Instant::now();
        Ok(Put { due, completed })
    }
}

/// Returns the puts a second of callers that each wait for their last put.
pub(super) async fn peak_rate(writers: &[Writer]) -> Outcome<f64> {
    let counted_from = Instant::now() + PEAK_WARM_UP;
    let (mut tasks, mut count) = (JoinSet::<Result<Put, String>>::new(), 0_u32);
    for (writer, seed) in writers.iter().cycle().zip(1 << 32..) {
        if tasks.len() == PEAK_CALLERS
            && let Some(put) = tasks.join_next().await
        {
            count += u32::from(put??.completed >= counted_from);
        }
        let now = Instant::now();
        if now >= counted_from + PEAK_TIME {
            break;
        }
        tasks.spawn(writer.clone().put(seed, now));
    }
    Ok(f64::from(count) / PEAK_TIME.as_secs_f64())
}

/// Begins `rate` puts a second for `duration`, and returns them.
pub(super) async fn steady(writers: &[Writer], rate: f64, duration: Duration) -> Outcome<Vec<Put>> {
    let (begun, count) = (Instant::now(), (rate * duration.as_secs_f64()) as u64);
    // A list that grew would stop the load while it is copied.
    let mut puts = Vec::with_capacity(count as usize);
    let mut tasks = JoinSet::<Result<Put, String>>::new();
    for (writer, number) in writers.iter().cycle().zip(0..count) {
        let due = begun + Duration::from_secs_f64(number as f64 / rate);
        if due > Instant::now() {
            sleep_until(due).await;
        }
        while let Some(put) = match tasks.len() {
            IN_FLIGHT_MAX => tasks.join_next().await,
            _ => tasks.try_join_next(),
        } {
            puts.push(put??);
        }
        tasks.spawn(writer.clone().put(number, due));
    }
    while let Some(put) = tasks.join_next().await {
        puts.push(put??);
    }
    Ok(puts)
}
