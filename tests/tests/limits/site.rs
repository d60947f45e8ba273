//! One store and one placement member, each with a small memory budget.

use std::time::Duration;

use tinykv_harness::health::overview;
use tinykv_harness::operator::region_of;
use tinykv_harness::{Cluster, Node, Usage, scenario};
use tinykv_proto::kvrpcpb::Context;
use tinykv_proto::pdpb::RequestHeader;
use tinykv_tls::Channel;
use tokio::time::sleep;
use tonic::transport::Endpoint;

use crate::{binary, within_limit};

/// The most that a process may take with `--memory 128MiB`.
const PEAK_BYTES_MAX: u64 = 192 << 20;

/// Timeout of a client's call.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

pub(super) struct Site {
    pub(super) cluster: Cluster,
}

/// The values that let a request pass the checks of its address.
#[derive(Clone)]
pub(super) struct Route {
    /// The context of the region that has the keys beginning with `k`.
    pub(super) context: Context,
    pub(super) header: RequestHeader,
    /// A timestamp that placement has passed.
    pub(super) timestamp: u64,
}

impl Site {
    pub(super) fn start() -> Site {
        let mut cluster = Cluster::new(binary(), 1, 1).expect("a plan");
        for node in cluster.nodes() {
            cluster.add_arguments(node, &["--memory", "128MiB"]);
        }
        let cluster = within_limit(scenario::start(cluster));
        Site { cluster }
    }

    pub(super) fn channel(&self, node: Node) -> Channel {
        let address = format!("http://{}", self.cluster.address(node));
        let endpoint = Endpoint::from_shared(address).expect("an address");
        (self.cluster.placements().credentials()).connect_lazy(&endpoint)
    }

    pub(super) async fn route(&self) -> Route {
        loop {
            if let Some(whole) = overview(&self.cluster.placements()).await
                && let Some(status) = region_of(&whole, "k")
                && let (Some(region), Some(leader)) = (&status.region, status.leader)
            {
                let context = Context {
                    region_id: region.id,
                    region_epoch: region.region_epoch,
                    peer: Some(leader),
                    ..Context::default()
                };
                let header = RequestHeader {
                    cluster_id: whole.header.as_ref().map_or(0, |it| it.cluster_id),
                    ..RequestHeader::default()
                };
                return Route {
                    context,
                    header,
                    timestamp: (whole.time_ms - 1_000) << 18,
                };
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Checks that a new client is served, and that no process has ever exceeded its limit. Returns the
    /// highest peak in MiB.
    pub(super) async fn check(&self) -> Result<u64, String> {
        let client = self.cluster.placements().raw_client(PATIENCE);
        let served = async {
            client.put("a", "1").await?;
            client.get("a").await
        };
        if let Err(error) = served.await {
            return Err(format!("no answer: {error}\n{}", self.cluster.logs()));
        }
        let mut highest = 0;
        for node in self.cluster.nodes() {
            let id = self.cluster.process_id(node).expect("it was started");
            let usage = Usage::of(id).map_err(|_| format!("{node:?} has ended"))?;
            let peak = usage.resident_peak_bytes;
            if peak > PEAK_BYTES_MAX {
                return Err(format!("{node:?} took {} MiB", peak >> 20));
            }
            highest = highest.max(peak >> 20);
        }
        Ok(highest)
    }
}
