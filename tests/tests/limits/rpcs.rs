//! Sends each RPC, with its lists at their longest and most lopsided, to processes with 128 MiB of memory.
//! They must stay within 1.5 times that, and keep answering.
//!
//! By default a sample of the cases runs. `TINYKV_TEST_LIMITS=all` runs all, and a list such as
//! `KvPrewrite,Tso` those of some methods. `TINYKV_TEST_LIMITS_SEED` changes the sample and the order.

use std::time::Duration;

use tinykv_env::Prng;
use tokio::time::timeout;
use tonic::{Code, Request, Status};

use super::cases::{self, Case};
use super::site::Site;
use crate::security::rpcs::{Verbatim, servers};
use crate::within_limit;

/// The number of cases that run by default.
const SAMPLE: usize = 30;

/// The number of cases that share a cluster, and meet each other's keys and locks.
const CASES_PER_SITE: usize = 100;

/// Time after which a caller leaves. Some calls wait on purpose.
const CALL_TIME_MAX: Duration = Duration::from_secs(5);

#[test]
fn no_rpc_takes_a_process_far_beyond_its_memory() {
    let seed = std::env::var("TINYKV_TEST_LIMITS_SEED");
    let random = &mut Prng::new(seed.map_or(1, |it| it.parse().expect("a number")));
    let mut cases = cases::all(random);
    cases.sort_by_cached_key(|_| random.next_u64());
    match std::env::var("TINYKV_TEST_LIMITS").as_deref() {
        Ok("all") => {}
        Ok(names) => cases.retain(|case| {
            let method = case.method.path.rsplit('/').next();
            names.split(',').any(|it| Some(it) == method)
        }),
        Err(_) => {
            cases.retain(|it| !it.splits());
            cases.truncate(SAMPLE);
        }
    }

    let (mut faults, mut shared) = (Vec::new(), None);
    for (number, case) in cases.iter().enumerate() {
        shared.take_if(|_| number % CASES_PER_SITE == 0);
        let site = shared.take_if(|_| !case.splits());
        let site = site.unwrap_or_else(Site::start);
        match within_limit(async { Ok(run(&site, case).await) }) {
            Ok(()) if case.splits() => {}
            Ok(()) => shared = Some(site),
            // The peak never falls, so the next case needs another cluster.
            Err(fault) => {
                println!("FAILED {case}: {fault}");
                faults.push(format!("{case}: {fault}"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

async fn run(site: &Site, case: &Case) -> Result<(), String> {
    let message = case.encode(&site.route().await);
    let mut outcomes = Vec::new();
    for node in servers(case.method.path) {
        let mut request = Request::new(message.clone());
        request.set_timeout(CALL_TIME_MAX);
        let client = tonic::client::Grpc::new(site.channel(*node));
        let mut client = client.max_decoding_message_size(usize::MAX);
        let call = async {
            client.ready().await.expect("a channel is ready");
            let path = case.method.path.parse().expect("a path");
            let response = client.server_streaming(request, path, Verbatim).await?;
            let mut responses = response.into_inner();
            while responses.message().await?.is_some() {}
            Ok::<_, Status>(())
        };
        let code = match timeout(CALL_TIME_MAX, call).await {
            Ok(outcome) => outcome.map_or_else(|status| status.code(), |()| Code::Ok),
            Err(_) => Code::DeadlineExceeded,
        };
        if code == Code::Unimplemented {
            return Err(format!("{node:?} does not serve it"));
        }
        outcomes.push(code);
    }
    let peak = site.check().await?;
    let kib = message.len() >> 10;
    println!("{case}: {kib} KiB, {outcomes:?}, {peak} MiB so far");
    Ok(())
}
