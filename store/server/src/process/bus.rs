//! Carries the frames of publish and subscribe between stores, over gRPC.
//!
//! Only a store with a Redis port has the service. Others answer `UNIMPLEMENTED`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use prometheus_client::registry::Registry;
use tinykv_node::transport::Resolver;
use tinykv_process::process::Stop;
use tinykv_process::spawn::Tasks;
use tinykv_proto::store::bus_client::BusClient;
use tinykv_proto::store::bus_server::{Bus, BusServer};
use tinykv_proto::store::{BusFrame, ProbeRequest, ProbeResponse};
use tinykv_redis::discovery::Discovery;
use tinykv_redis::pubsub::{FRAME_BYTES_MAX, Hub, LinkError, Network, StoreId};
use tinykv_tls::{Credentials, Recipient};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::discovery::{GrpcProber, report_to_proto};
use crate::context::placement::Stores;

/// Answers the links and the probes of other stores.
pub(super) struct BusService {
    hub: Hub,
    discovery: Arc<Discovery>,
    stop: Stop,
}

/// Opens links to other stores.
struct GrpcNetwork(Arc<Stores>);

/// Starts the tasks of the hub and of discovery. Returns the service for other stores.
pub(super) fn start(
    hub: &Hub,
    discovery: Arc<Discovery>,
    stores: Arc<Stores>,
    registry: &mut Registry,
    tasks: &Tasks,
    stop: &Stop,
) -> BusServer<BusService> {
    registry.register_collector(Box::new(hub.clone()));
    let prober = Box::new(GrpcProber::new(Arc::clone(&stores)));
    let probes = Arc::clone(&discovery).run(prober, hub.clone(), stop.clone());
    tasks.spawn_long_running("discovery", probes);
    let (hub, stop, network) = (hub.clone(), stop.clone(), Box::new(GrpcNetwork(stores)));
    tasks.spawn_long_running("bus", hub.clone().run(network, stop.clone()));
    BusServer::new(BusService {
        hub,
        discovery,
        stop,
    })
    .max_decoding_message_size(FRAME_BYTES_MAX)
}

#[tonic::async_trait]
impl Bus for BusService {
    async fn probe(&self, _: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        Ok(Response::new(report_to_proto(&self.discovery.report())))
    }

    async fn link(
        &self,
        request: Request<Streaming<BusFrame>>,
    ) -> Result<Response<BoxStream<'static, Result<BusFrame, Status>>>, Status> {
        let (hub, stop) = (self.hub.clone(), self.stop.clone());
        let answer = move |frame: Result<BusFrame, Status>| match hub.answer(frame?.contents) {
            Ok(contents) => Ok(BusFrame { contents }),
            Err(error) => Err(Status::invalid_argument(error.to_string())),
        };
        let stopped = async move { stop.requested().await };
        let frames = request.into_inner().take_until(stopped);
        Ok(Response::new(frames.map(answer).boxed()))
    }
}

impl Network for GrpcNetwork {
    fn stores(&self) -> BoxFuture<'_, BTreeMap<StoreId, String>> {
        Box::pin(async move {
            let stores = self.0.all().await.into_iter();
            stores
                .map(|(id, address)| (StoreId(id.0), address))
                .collect()
        })
    }

    fn link(
        &self,
        store: StoreId,
        address: String,
        frames: mpsc::Receiver<Bytes>,
    ) -> BoxStream<'static, Result<Bytes, LinkError>> {
        let recipient = Recipient::store(self.0.cluster_id(), store.0);
        let opened = open(address.clone(), recipient, self.0.credentials(), frames).boxed();
        let classify = move |status: Status| {
            tracing::debug!(%address, "a link for published messages has ended: {status}");
            match status.code() {
                Code::Unimplemented => LinkError::Unsupported,
                _ => LinkError::Broken,
            }
        };
        let responses = opened.try_flatten_stream().map_ok(|frame| frame.contents);
        responses.map_err(classify).boxed()
    }
}

async fn open(
    address: String,
    recipient: Recipient,
    credentials: Credentials,
    frames: mpsc::Receiver<Bytes>,
) -> Result<Streaming<BusFrame>, Status> {
    let channel = credentials.open_channel(&address).await;
    let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut client =
        BusClient::new(channel.to(recipient)).max_decoding_message_size(FRAME_BYTES_MAX);
    let frames = ReceiverStream::new(frames).map(|contents| BusFrame { contents });
    Ok(client.link(frames).await?.into_inner())
}
