//! RPCs with which TiKV's clients read and set the GC safe point of transactional keys.

use tinykv_proto::{etcdserverpb, pdpb};
use tonic::{Request, Response, Status};

use super::{Service, refusal_header, unavailable};
use crate::state::{Command, Reply};

/// The key at which older Go clients read the safe point, with a prefix if they use a keyspace.
/// They refuse to read data if they have not found it for 99 seconds.
const SAFE_POINT_KEY: &[u8] = b"/tidb/store/gcworker/saved_safe_point";

/// The service name under which Go clients report their GC progress. It is not treated as a hold,
/// which would never expire.
const GC_SERVICE_NAME: &str = "gc_worker";

impl Service {
    pub(super) async fn safe_point(
        &self,
        message: pdpb::GetGcSafePointRequest,
    ) -> Result<pdpb::GetGcSafePointResponse, Status> {
        self.require_leadership().await?;
        let history = self.group().state().read().history().clone();
        let now_ms = self.group().time_ms();
        let holds = history.holds.into_iter().filter_map(|(name, hold)| {
            let (at, left_ms) = (hold.at, hold.until_ms.checked_sub(now_ms)?);
            Some(pdpb::HistoryHold { name, at, left_ms })
        });
        Ok(pdpb::GetGcSafePointResponse {
            header: Some(self.header(message.header.as_ref())?),
            safe_point: history.safe_point,
            cleared: history.cleared,
            holds: holds.collect(),
        })
    }

    pub(super) async fn raise_safe_point(
        &self,
        message: pdpb::UpdateGcSafePointRequest,
    ) -> Result<pdpb::UpdateGcSafePointResponse, Status> {
        let mut header = self.header(message.header.as_ref())?;
        let command = self.safe_point_command(message.safe_point).await?;
        let mut new_safe_point = 0;
        match self.change_history(&command).await? {
            Reply::History { safe_point, .. } => new_safe_point = safe_point,
            Reply::Refused(why) => header = refusal_header(header, &why),
            other => return Err(Status::internal(format!("unexpected reply {other:?}"))),
        }
        Ok(pdpb::UpdateGcSafePointResponse {
            header: Some(header),
            new_safe_point,
        })
    }

    /// Holds the history under a service's name for the given number of seconds. A TTL of 0
    /// releases the hold.
    pub(super) async fn hold_history(
        &self,
        message: pdpb::UpdateServiceGcSafePointRequest,
    ) -> Result<pdpb::UpdateServiceGcSafePointResponse, Status> {
        let mut header = self.header(message.header.as_ref())?;
        let now_ms = self.group().time_ms();
        let life_ms = u64::try_from(message.ttl)
            .unwrap_or(0)
            .saturating_mul(1_000);
        let command = if message.service_id == GC_SERVICE_NAME {
            self.safe_point_command(message.safe_point).await?
        } else {
            Command::HoldHistory {
                name: String::from_utf8_lossy(&message.service_id).into_owned(),
                at: message.safe_point,
                until_ms: now_ms.saturating_add(life_ms),
                now_ms,
            }
        };
        let mut min_safe_point = 0;
        match self.change_history(&command).await? {
            Reply::History { readable_from, .. } => min_safe_point = readable_from,
            Reply::Refused(why) => header = refusal_header(header, &why),
            other => return Err(Status::internal(format!("unexpected reply {other:?}"))),
        }
        Ok(pdpb::UpdateServiceGcSafePointResponse {
            header: Some(header),
            service_id: message.service_id,
            ttl: message.ttl,
            min_safe_point,
        })
    }

    /// Records that a store has resolved all transactions that started before `cleared`.
    pub(super) async fn on_cleared(&self, cleared: u64) {
        if cleared > self.group().state().read().history().cleared {
            let command = Command::ClearHistory { upto: cleared };
            if let Err(status) = self.change_history(&command).await {
                tracing::debug!(
                    "cannot record the progress of garbage collection: {}",
                    status.message()
                );
            }
        }
    }

    /// Builds the command that raises the safe point. A safe point in the future is rejected,
    /// because it would fail every transaction until then.
    async fn safe_point_command(&self, safe_point: u64) -> Result<Command, Status> {
        let leadership = self.require_leadership().await?;
        let drawn = self.leader_loop().allocate_timestamps(&leadership, 1).await;
        if safe_point > drawn.map_err(|error| unavailable(&error))?.version() {
            let problem = format!("safe point {safe_point} is from the future");
            return Err(Status::invalid_argument(problem));
        }
        let now_ms = self.group().time_ms();
        Ok(Command::RaiseSafePoint { safe_point, now_ms })
    }

    async fn change_history(&self, command: &Command) -> Result<Reply, Status> {
        let leadership = self.require_leadership().await?;
        let changed = self.group().propose(command, Some(leadership.term)).await;
        changed.map_err(|error| unavailable(&error))
    }
}

#[tonic::async_trait]
impl etcdserverpb::kv_server::Kv for Service {
    async fn range(
        &self,
        request: Request<etcdserverpb::RangeRequest>,
    ) -> Result<Response<etcdserverpb::RangeResponse>, Status> {
        self.require_leadership().await?;
        let key = request.into_inner().key;
        let kvs: Vec<_> = if key.ends_with(SAFE_POINT_KEY) {
            let safe_point = self.group().state().read().history().safe_point;
            let value = safe_point.to_string().into();
            vec![etcdserverpb::KeyValue { key, value }]
        } else if key.split(|it| *it == b'/').any(|it| it == b"tidb") {
            // TiKV's Go client also looks for the readers that TiDB has registered.
            Vec::new()
        } else {
            return Err(Status::invalid_argument(
                "this is TinyKV's placement driver, not etcd: use tinykv-ctl, or a client for TiKV or Redis",
            ));
        };
        let cluster_id = self.cluster_id()?;
        Ok(Response::new(etcdserverpb::RangeResponse {
            header: Some(etcdserverpb::ResponseHeader { cluster_id }),
            count: kvs.len() as i64,
            kvs,
        }))
    }
}
