//! Compares the throughput of one batch stream with that of unary calls. 64 concurrent callers run
//! against in-process stores that only keep a map.
//!
//! ```console
//! $ cargo bench -p tinykv-client
//! ```

#[path = "../tests/raw_client"]
mod raw_client {
    #[expect(dead_code, reason = "the tests use more of it")]
    pub(crate) mod fake;
}

use std::time::Duration;

use raw_client::fake::Fake;
use tinykv_client::RawClient;
use tokio::time::Instant;

/// Number of concurrent callers.
const CALLERS: usize = 64;

/// Duration of each measurement.
const TIME: Duration = Duration::from_secs(2);

#[tokio::main]
async fn main() {
    for _ in 0..3 {
        for knows_streams in [false, true] {
            let fake = Fake::start().await;
            fake.world().knows_streams = knows_streams;
            let client = fake.client(Duration::from_secs(10));
            client.put("k", "v").await.expect("the cluster is well");
            // Warm up: the stream opens in the background during these calls.
            run(&client, TIME / 8).await;
            let (calls, took) = run(&client, TIME).await;
            let name = if knows_streams {
                "on one stream"
            } else {
                "each on its own"
            };
            let rate = calls as f64 / took.as_secs_f64();
            println!("{name:<16} {rate:>9.0} calls a second");
        }
    }
}

/// Alternates puts and gets for `time`. Returns the number of calls and the elapsed time.
async fn run(client: &RawClient, time: Duration) -> (usize, Duration) {
    let began = Instant::now();
    let mut callers = tokio::task::JoinSet::new();
    for caller in 0..CALLERS {
        let client = client.clone();
        callers.spawn(async move {
            let key = format!("key{caller}");
            let mut calls = 0;
            while began.elapsed() < time {
                client.put(key.clone(), "value").await.expect("all is well");
                client.get(key.clone()).await.expect("all is well");
                calls += 2;
            }
            calls
        });
    }
    let calls = callers.join_all().await.into_iter().sum();
    (calls, began.elapsed())
}
