//! Carries the probes by which stores choose a primary for Redis clients, over gRPC.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tinykv_node::transport::Resolver;
use tinykv_proto::store::bus_client::BusClient;
use tinykv_proto::store::{ProbeRequest, ProbeResponse, RedisPort};
use tinykv_redis::discovery::{Choice, Endpoint, Prober, Report};
use tinykv_redis::pubsub::StoreId;
use tinykv_tls::{Channel, Recipient};
use tonic::Code;

use crate::context::placement::Stores;

/// Probes other stores.
pub(super) struct GrpcProber {
    stores: Arc<Stores>,
    /// The connections to the listed stores, by address.
    channels: Mutex<BTreeMap<String, Channel>>,
}

impl GrpcProber {
    pub(super) fn new(stores: Arc<Stores>) -> GrpcProber {
        GrpcProber {
            stores,
            channels: Mutex::default(),
        }
    }
}

impl Prober for GrpcProber {
    fn stores(&self) -> BoxFuture<'_, BTreeMap<StoreId, String>> {
        Box::pin(async move {
            let all = self.stores.all().await;
            let mut channels = self.channels.lock();
            channels.retain(|address, _| all.values().any(|it| it == address));
            all.into_iter()
                .map(|(id, at)| (StoreId(id.0), at))
                .collect()
        })
    }

    fn probe(&self, store: StoreId, address: &str) -> BoxFuture<'static, Option<Report>> {
        let connect = || self.stores.credentials().channel(address);
        let mut channels = self.channels.lock();
        let channel = channels.entry(address.to_owned()).or_insert_with(connect);
        let recipient = Recipient::store(self.stores.cluster_id(), store.0);
        let mut client = BusClient::new(channel.clone().to(recipient));
        Box::pin(async move {
            match client.probe(ProbeRequest {}).await {
                Ok(response) => Some(report_from_proto(response.get_ref())),
                // A store without a Redis port still counts toward the majority.
                Err(status) => (status.code() == Code::Unimplemented).then(Report::default),
            }
        })
    }
}

pub(super) fn report_to_proto(report: &Report) -> ProbeResponse {
    let ready = report.ready.iter().map(|(store, endpoint)| RedisPort {
        store_id: store.0,
        address: endpoint.to_string(),
        discovery_port: endpoint.discovery_port.map_or(0, u32::from),
    });
    ProbeResponse {
        epoch: report.choice.map_or(0, |it| it.epoch),
        primary_store_id: report.choice.map_or(0, |it| it.store.0),
        ready: ready.collect(),
    }
}

fn report_from_proto(response: &ProbeResponse) -> Report {
    let entry = |it: &RedisPort| {
        let endpoint = Endpoint {
            discovery_port: u16::try_from(it.discovery_port).ok().filter(|it| *it > 0),
            ..Endpoint::parse(&it.address)?
        };
        Some((StoreId(it.store_id), endpoint))
    };
    Report {
        choice: (response.epoch > 0).then_some(Choice {
            epoch: response.epoch,
            store: StoreId(response.primary_store_id),
        }),
        ready: response.ready.iter().filter_map(entry).collect(),
    }
}
