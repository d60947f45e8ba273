//! Allocates ids and timestamps from placement, and checks that ids are unique and timestamps
//! increase.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;
use tinykv_client::placement::{Leader, Link};
use tinykv_env::OsEnv;
use tinykv_proto::pdpb::pd_client::PdClient;
use tinykv_proto::pdpb::{AllocIdRequest, TsoRequest};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::Placements;

/// Response timeout, after which the leader is looked up again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause between attempts while there is no leader.
const PAUSE: Duration = Duration::from_millis(10);

/// Number of low bits of a timestamp that hold its logical counter.
const LOGICAL_BITS: u32 = 18;

/// Statistics of the allocated ids and timestamps.
#[derive(Clone, Debug, Default, Serialize)]
pub struct AllocationStats {
    /// Number of ids, all distinct.
    pub ids: u64,
    /// Number of timestamps, each greater than the previous one.
    pub timestamps: u64,
    /// Number of times that allocation from a leader ended, including the final stop.
    pub breaks: u64,
    /// The longest time without a timestamp, in milliseconds.
    pub longest_gap_ms: u64,
    /// The largest lead of a timestamp over the host's wall clock, in milliseconds.
    pub ahead_ms_max: u64,
}

/// A task that continuously allocates ids and timestamps.
pub struct AllocationLoad {
    stop: Arc<AtomicBool>,
    ahead_ms_max: Arc<AtomicU64>,
    task: JoinSet<Result<AllocationStats, String>>,
}

impl AllocationLoad {
    /// Starts allocating from the current leader, sleeping for `pause` after each timestamp and id.
    pub fn start(placements: &Placements, pause: Duration) -> AllocationLoad {
        let stop = Arc::new(AtomicBool::new(false));
        let ahead_ms_max = Arc::new(AtomicU64::new(0));
        let drawer = Allocator {
            stop: Arc::clone(&stop),
            ahead_ms_max: Arc::clone(&ahead_ms_max),
            pause,
            ids: BTreeSet::new(),
            last: 0,
            since: Instant::now(),
            stats: AllocationStats::default(),
        };
        let mut task = JoinSet::new();
        task.spawn(drawer.allocate(placements.clone()));
        AllocationLoad {
            stop,
            ahead_ms_max,
            task,
        }
    }

    /// Returns the largest lead so far of a timestamp over the host's wall clock, in milliseconds.
    pub fn ahead_ms_max(&self) -> u64 {
        self.ahead_ms_max.load(Ordering::Relaxed)
    }

    /// Stops the task and returns its statistics.
    ///
    /// # Errors
    /// An id was repeated, a timestamp did not increase, or nothing was allocated.
    pub async fn stop(mut self) -> Result<AllocationStats, String> {
        self.stop.store(true, Ordering::Relaxed);
        let drawn = self.task.join_next().await;
        let drawn = drawn.ok_or("nobody draws")?;
        let drawn = drawn.map_err(|error| error.to_string())??;
        match drawn.ids.min(drawn.timestamps) {
            0 => Err(format!("nothing was drawn: {drawn:?}")),
            _ => Ok(drawn),
        }
    }
}

struct Allocator {
    stop: Arc<AtomicBool>,
    ahead_ms_max: Arc<AtomicU64>,
    pause: Duration,
    ids: BTreeSet<u64>,
    /// The last timestamp.
    last: u64,
    /// The time at which `last` was received.
    since: Instant,
    stats: AllocationStats,
}

impl Allocator {
    async fn allocate(mut self, members: Placements) -> Result<AllocationStats, String> {
        let link = Link::new_with(&members, ANSWER_TIMEOUT, members.credentials().clone());
        while !self.stopped() {
            if let Ok(leader) = link.leader().await {
                self.allocate_from(&link, leader).await?;
                self.stats.breaks += 1;
                link.forget_leader();
            }
            sleep(PAUSE).await;
        }
        Ok(self.stats)
    }

    /// Allocates from `leader` until it stops responding or the task is stopped.
    async fn allocate_from(&mut self, link: &Link, leader: Leader) -> Result<(), String> {
        let mut client = PdClient::new(leader.channel);
        let request = TsoRequest {
            header: Some(link.header()),
            count: 1,
            ..TsoRequest::default()
        };
        let stop = Arc::clone(&self.stop);
        // Each request is sent only after the response to the previous one has arrived.
        let (send, receive) = tokio::sync::mpsc::channel(1);
        let requests = tokio_stream::wrappers::ReceiverStream::new(receive);
        if send.send(request.clone()).await.is_err() {
            return Ok(());
        }
        let Ok(Ok(answers)) = timeout(ANSWER_TIMEOUT, client.tso(requests)).await else {
            return Ok(());
        };
        let mut answers = answers.into_inner();
        while !stop.load(Ordering::Relaxed) {
            let Ok(Ok(Some(answer))) = timeout(ANSWER_TIMEOUT, answers.message()).await else {
                return Ok(());
            };
            let refused = answer.header.is_none_or(|header| header.error.is_some());
            let (false, Some(timestamp)) = (refused, answer.timestamp) else {
                return Ok(());
            };
            self.on_timestamp(timestamp.physical, timestamp.logical)?;
            let Ok(answer) = link.call(AllocIdRequest::default()).await else {
                return Ok(());
            };
            self.on_id(answer.id)?;
            if !self.pause.is_zero() {
                sleep(self.pause).await;
            }
            if send.send(request.clone()).await.is_err() {
                return Ok(());
            }
        }
        Ok(())
    }

    fn on_timestamp(&mut self, physical: i64, logical: i64) -> Result<(), String> {
        let timestamp = ((physical as u64) << LOGICAL_BITS) | logical as u64;
        if timestamp <= self.last {
            let last = self.last;
            return Err(format!("timestamp {timestamp} was drawn after {last}"));
        }
        let ahead = (physical as u64).saturating_sub(wall_clock_ms());
        self.stats.ahead_ms_max = self.stats.ahead_ms_max.max(ahead);
        self.ahead_ms_max.fetch_max(ahead, Ordering::Relaxed);
        let gap = self.since.elapsed().as_millis() as u64;
        self.last = timestamp;
        self.since = Instant::now();
        self.stats.longest_gap_ms = self.stats.longest_gap_ms.max(gap);
        self.stats.timestamps += 1;
        Ok(())
    }

    fn on_id(&mut self, id: u64) -> Result<(), String> {
        if !self.ids.insert(id) {
            return Err(format!("id {id} was drawn twice"));
        }
        self.stats.ids += 1;
        Ok(())
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

fn wall_clock_ms() -> u64 {
    OsEnv::shared().wall_clock().as_millis() as u64
}
