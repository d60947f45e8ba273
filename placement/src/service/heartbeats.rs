//! The region heartbeat stream, which receives reports and sends orders.
//!
//! The response stream does all the work while it is polled. It handles a heartbeat or an order
//! from the leader loop, whichever is ready first. No task is spawned, and the heartbeats of a
//! store that does not read its orders are not read either. Dropping the stream marks the store's
//! leaders as uncertain.

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use tinykv_proto::pdpb;
use tinykv_raft::Term;
use tinykv_replica::{Region, StoreId};
use tokio::sync::mpsc;
use tonic::Status;

use super::stores::check_sender;
use super::{ResponseStream, Service, error_header, refusal_header, unavailable};
use crate::convert::{order_to_proto, report_from_proto};
use crate::leadership::Leadership;
use crate::schedule::Order;
use crate::state::Reply;

/// A store's stream of region heartbeats.
type Heartbeats = BoxStream<'static, Result<pdpb::RegionHeartbeatRequest, Status>>;

/// The state of one store's stream.
struct Session {
    service: Service,
    leadership: Arc<Leadership>,
    heartbeats: Heartbeats,
    /// Set once the first heartbeat has identified the store.
    open: Option<OpenStream>,
}

/// A stream that is registered to receive orders.
struct OpenStream {
    leadership: Arc<Leadership>,
    store: StoreId,
    number: u64,
    orders: mpsc::Receiver<Order>,
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.leadership.close_stream(self.store, self.number);
    }
}

impl Service {
    /// Serves a store's heartbeat stream for as long as this member is the leader.
    ///
    /// # Errors
    /// UNAVAILABLE if this member is not the leader.
    pub async fn heartbeat_stream(
        &self,
        heartbeats: Heartbeats,
    ) -> Result<ResponseStream<pdpb::RegionHeartbeatResponse>, Status> {
        let session = Session {
            service: self.clone(),
            leadership: self.require_leadership().await?,
            heartbeats,
            open: None,
        };
        let answers = stream::unfold(Some(session), |session| async {
            let mut session = session?;
            let answer = session.next().await?;
            // An error ends the stream.
            let rest = answer.is_ok().then_some(session);
            Some((answer, rest))
        });
        Ok(Box::pin(answers))
    }
}

impl Session {
    /// Returns the next response, or `None` once the store has closed its side.
    async fn next(&mut self) -> Option<Result<pdpb::RegionHeartbeatResponse, Status>> {
        loop {
            let ended = self.leadership.ended.clone();
            tokio::select! {
                biased;
                () = ended.cancelled() => {
                    return Some(Err(Status::unavailable("this member does not lead any more")));
                }
                order = next_order(&mut self.open) => {
                    match order {
                        Some(order) => return Some(self.order(&order)),
                        None => {
                            let newer = "the store has opened a newer stream";
                            return Some(Err(Status::aborted(newer)));
                        }
                    }
                }
                heartbeat = self.heartbeats.next() => {
                    let answer = match heartbeat? {
                        Ok(heartbeat) => self.on_heartbeat(&heartbeat).await,
                        Err(status) => Err(status),
                    };
                    match answer {
                        Ok(None) => {}
                        Ok(Some(response)) => return Some(Ok(response)),
                        Err(status) => return Some(Err(status)),
                    }
                }
            }
        }
    }

    fn order(&self, order: &Order) -> Result<pdpb::RegionHeartbeatResponse, Status> {
        let mut response = order_to_proto(order);
        response.header = Some(super::success_header(self.service.cluster_id()?));
        Ok(response)
    }

    /// Handles a heartbeat. Returns a response only if the heartbeat is rejected.
    async fn on_heartbeat(
        &mut self,
        heartbeat: &pdpb::RegionHeartbeatRequest,
    ) -> Result<Option<pdpb::RegionHeartbeatResponse>, Status> {
        let header = self.service.header(heartbeat.header.as_ref())?;
        let refuse = |header, region| {
            Ok(Some(pdpb::RegionHeartbeatResponse {
                header: Some(header),
                region_id: region,
                ..pdpb::RegionHeartbeatResponse::default()
            }))
        };
        let report = report_from_proto(heartbeat).map_err(Status::invalid_argument)?;
        let region = report.region.id;
        let store = report.leader.store;
        let group = self.service.group().clone();
        let sender = check_sender(&group.state().read(), heartbeat.header.as_ref(), store);
        if let Err((kind, sentence)) = sender {
            return refuse(error_header(header, kind, sentence), region.0);
        }
        self.open(store);
        let regions = std::slice::from_ref(&report.region);
        let term = self.leadership.term;
        let removed = match self.service.update_routes(regions, term).await? {
            Reply::Routed { removed } => removed,
            Reply::Refused(reason) => {
                tracing::debug!("heartbeat refused: {reason}");
                return refuse(refusal_header(header, &reason), region.0);
            }
            other => return Err(Status::internal(format!("unexpected reply {other:?}"))),
        };
        let told = {
            // Lock order: the state, then the coordinator.
            let state = group.state().read();
            self.leadership
                .on_region_heartbeat(report, &removed, &state, group.now())
        };
        match told {
            // Any orders were queued on the stream of the leader's store, which is this stream.
            Ok(()) => Ok(None),
            Err(stale) => {
                tracing::debug!("heartbeat refused: {stale}");
                let header = error_header(header, pdpb::ErrorType::Unknown, stale.to_string());
                refuse(header, region.0)
            }
        }
    }

    fn open(&mut self, store: StoreId) {
        if self.open.as_ref().is_some_and(|open| open.store == store) {
            return;
        }
        let (number, orders) = self.leadership.open_stream(store);
        self.open = Some(OpenStream {
            leadership: Arc::clone(&self.leadership),
            store,
            number,
            orders,
        });
    }
}

impl Service {
    /// Updates the routes from leaders' reports. Proposes a command only if they change.
    pub(super) async fn update_routes(
        &self,
        regions: &[Region],
        term: Term,
    ) -> Result<Reply, Status> {
        let group = self.group();
        let update = group.state().read().route_update(regions);
        match update {
            Err(reason) => Ok(Reply::Refused(reason)),
            Ok(None) => Ok(Reply::Routed {
                removed: Vec::new(),
            }),
            Ok(Some(command)) => group
                .propose(&command, Some(term))
                .await
                .map_err(|error| unavailable(&error)),
        }
    }
}

async fn next_order(open: &mut Option<OpenStream>) -> Option<Order> {
    match open {
        Some(open) => open.orders.recv().await,
        None => std::future::pending().await,
    }
}
