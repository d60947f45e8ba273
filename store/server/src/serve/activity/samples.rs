//! The `tinykv.explain.Activity` service: statistics for the dashboard, and a count of long-held
//! locks.

use std::cmp::Reverse;
use std::mem::{replace, take};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_keys::engine::Kind;
use tinykv_keys::memcomparable;
use tinykv_lsm::LsmError;
use tinykv_node::regions::directory::RegionEntry;
use tinykv_node::regions::traffic::{Flow, TrafficReader};
use tinykv_proto::explain::{
    Bucket, OldLocksRequest, OldLocksResponse, RegionTraffic, SampleRequest, SampleResponse,
    activity_server,
};
use tinykv_transaction::record::Lock;
use tonic::{Request, Response, Status};

use super::Activity;
use crate::context::StoreContext;

const CLIENTS_PER_REGION: usize = 3;
const OLD_LOCK_MS: u64 = 60_000;

/// Maximum number of locks examined in one count.
const LOCKS_MAX: usize = 10_000;

pub(crate) struct Samples {
    activity: Arc<Activity>,
    context: StoreContext,
    last: Mutex<Counters>,
}

struct Counters {
    at: Duration,
    latencies: Vec<Bucket>,
}

impl Samples {
    pub(crate) fn new(activity: Arc<Activity>, context: StoreContext) -> Samples {
        Samples {
            last: Counters::read(&activity, &context).into(),
            activity,
            context,
        }
    }
}

impl Counters {
    fn read(activity: &Activity, context: &StoreContext) -> Counters {
        Counters {
            at: context.platform.now(),
            latencies: activity.latencies.buckets(),
        }
    }
}

#[tonic::async_trait]
impl activity_server::Activity for Samples {
    async fn sample(&self, _: Request<SampleRequest>) -> Result<Response<SampleResponse>, Status> {
        let mut now = self.last.lock();
        let before = replace(&mut *now, Counters::read(&self.activity, &self.context));
        let callers = take(&mut *self.activity.callers.lock());
        self.activity.calls.store(0, Ordering::Relaxed);
        let latencies = now
            .latencies
            .iter()
            .zip(before.latencies)
            .map(|(now, before)| Bucket {
                us: now.us,
                calls: now.calls - before.calls,
                reads: now.reads - before.reads,
            });
        let traffic = |(entry, flow): (Arc<RegionEntry>, Flow)| {
            let group = entry.group();
            let Flow {
                keys_read,
                keys_written,
                ..
            } = flow;
            let mut clients: Vec<_> = callers
                .range((group, String::new())..)
                .take_while(|(it, _)| it.0 == group)
                .collect();
            clients.sort_by_key(|(_, calls)| Reverse(**calls));
            let clients = clients
                .into_iter()
                .take(CLIENTS_PER_REGION)
                .map(|(it, _)| it.1.clone())
                .collect();
            (keys_read + keys_written > 0).then_some(RegionTraffic {
                region_id: group.0,
                keys_read,
                keys_written,
                clients,
            })
        };
        Ok(Response::new(SampleResponse {
            over_ms: now.at.saturating_sub(before.at).as_millis() as u64,
            latencies: latencies.filter(|it| it.calls > 0).collect(),
            failed_calls: self.activity.failed.swap(0, Ordering::Relaxed),
            regions: self
                .context
                .platform
                .directory()
                .take_traffic(TrafficReader::Dashboard)
                .into_iter()
                .filter_map(traffic)
                .collect(),
        }))
    }

    async fn old_locks(
        &self,
        _: Request<OldLocksRequest>,
    ) -> Result<Response<OldLocksResponse>, Status> {
        let context = self.context.clone();
        match self
            .context
            .platform
            .on_pool(move || count_old_locks(&context))
            .await
        {
            Ok(Ok(count)) => Ok(Response::new(OldLocksResponse { count })),
            _ => Err(Status::unavailable("the locks cannot be read now")),
        }
    }
}

/// Counts long-held locks in regions led here. Reads the engine directly, so that no hibernating
/// region wakes up.
fn count_old_locks(
    StoreContext {
        platform, clock, ..
    }: &StoreContext,
) -> Result<u64, LsmError> {
    let (range, now_ms) = (Kind::Lock.range(), clock.at(platform.now()).0);
    let (mut locks, mut count) = (platform.lsm().snapshot().iter(&range.start, &range.end)?, 0);
    for _ in 0..LOCKS_MAX {
        if !locks.next()? {
            break;
        }
        let is_old = Lock::decode(&locks.value())
            .is_ok_and(|it| it.start.physical_ms() + OLD_LOCK_MS < now_ms);
        let region = || {
            platform
                .directory()
                .find(&memcomparable::encode(&locks.key()[1..]))
        };
        count += u64::from(is_old && region().is_some_and(|it| it.view().leads));
    }
    Ok(count)
}
