//! The health of stores, derived from their heartbeats or the lack of them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::StoreId;

use super::ClusterView;
use super::addition_limit::AdditionLimit;
use super::integrity::IntegrityStats;
use super::reachability::UnreachableReport;
use super::space::SpaceHistory;
use super::starvation::Starvation;
use crate::state::{Settings, StoreLifecycle, StoreRecord};

/// A store as the leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreView {
    /// The store's record from the replicated state.
    pub record: StoreRecord,
    /// The time at which this leadership learned of the store.
    pub known_since: Duration,
    /// The store's silence before `known_since`, as reported by region leaders. It keeps the
    /// silence of a dead store from restarting with each placement leader.
    pub silent_before: Duration,
    /// The time of the last heartbeat, or `None` if this leadership has received none.
    pub heard_at: Option<Duration>,
    /// The time since which heartbeats have arrived without a gap longer than `disconnected_after`
    /// and without a lost stream.
    pub steady_since: Option<Duration>,
    /// Whether the store's region heartbeat stream broke and it has been silent since, which
    /// suggests that it has died.
    pub is_suspect: bool,
    /// The statistics from the last heartbeat.
    pub stats: StoreStats,
    /// The peers that the store reported as damaged, as of the first report for each region. An
    /// older report thus never applies to a replacement peer (D6).
    pub damaged: BTreeMap<GroupId, PeerId>,
    /// The store's limit on concurrent peer additions.
    pub addition_limit: AdditionLimit,
    /// The time of the last heartbeat that showed progress of the store's snapshots.
    pub transferred_at: Duration,
    /// Recent changes of its free space.
    pub space_history: SpaceHistory,
    /// Its lack of processor time.
    pub starvation: Starvation,
}

/// Maximum time that a new leader waits for stores to report their readers.
const READER_REPORTS_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for which the last report of a silent store protects its readers, which may continue elsewhere.
const READER_REPORT_AGE_MAX: Duration = Duration::from_secs(600);

impl ClusterView {
    /// Returns the earliest time, in milliseconds, as of which any store is reading transactional
    /// keys. Returns `u64::MAX` if there is no such reader, and `None` while a store may not have
    /// reported yet.
    pub fn read_from_ms(&self, now: Duration) -> Option<u64> {
        let may_tell = |store: &&StoreView| {
            let silent = now.saturating_sub(store.known_since);
            let is_new = store.heard_at.is_none() && silent < READER_REPORTS_TIMEOUT;
            is_new && store.record.life != StoreLifecycle::Tombstone
        };
        if self.stores.values().any(|store| may_tell(&store)) {
            return None;
        }
        Some(
            self.readers(now)
                .map(|(_, from_ms)| from_ms)
                .min()
                .unwrap_or(u64::MAX),
        )
    }

    /// Returns the stores with a long-running reader, each with the time as of which it reads.
    pub(crate) fn readers(&self, now: Duration) -> impl Iterator<Item = (StoreId, u64)> {
        let present = self.stores.values().filter(move |it| {
            it.record.life != StoreLifecycle::Tombstone && it.silence(now) < READER_REPORT_AGE_MAX
        });
        present.filter_map(|it| Some((it.record.id, it.stats.read_from_ms?)))
    }
}

/// The statistics that a store reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Placement's time when the store sent them, in milliseconds; 0 if it did not know that yet.
    pub time_ms: u64,
    /// The size of its file system in bytes; 0 if it is unknown.
    pub disk_bytes: u64,
    /// The sum of its used and its free bytes.
    pub capacity_bytes: u64,
    /// Free bytes.
    pub available_bytes: u64,
    /// The size of the store's data in bytes.
    pub used_bytes: u64,
    /// The parts of its disk use. `None` before its first heartbeat.
    pub space: Option<SpaceStats>,
    /// The number of its replicas.
    pub regions: u32,
    /// The memory that its replicas may take, in bytes; 0 if it is unknown.
    pub region_memory_bytes_max: u64,
    /// Whether the store refuses new data at this moment, because its disk is nearly full.
    pub is_busy: bool,
    /// Whether the store's disk has no room for writes.
    pub is_out_of_space: bool,
    /// The duration of the current disk stall in milliseconds. A stalled store gets no leaders or
    /// peers.
    pub stalled_ms: Option<u64>,
    /// The error of failing flushes or compactions. Empty if they succeed.
    pub maintenance_failure: String,
    /// The reason a background task on a region keeps failing. Empty if none does.
    pub task_failure: String,
    /// The store's damage and its searches for damage. `None` before its first heartbeat.
    pub integrity: Option<IntegrityStats>,
    /// Whether the store is shutting down gracefully. It then gets no leaders or peers.
    pub is_stopping: bool,
    /// Regions whose replica on the store is damaged and must be replaced (D6).
    pub damaged_regions: Vec<u64>,
    /// The store's slow score: 1 is healthy, 100 is stuck, and 0 means not reported.
    pub slow_score: u64,
    /// The median delay of its recent timers in microseconds, if it reports one.
    pub timer_delay_us: Option<u64>,
    /// Its use of the processors, if it reports that.
    pub cpu: Option<CpuStats>,
    /// The bytes that its followers have served since its last heartbeat.
    pub follower_reads: Vec<(GroupId, u64)>,
    /// The time in milliseconds as of which a long-running reader on the store reads transactional
    /// keys.
    pub read_from_ms: Option<u64>,
    /// The thresholds at which the store splits regions automatically.
    pub splits: SplitThresholds,
    /// The stores that share regions with this one and are unreachable from it.
    pub unreached: Vec<UnreachableReport>,
    /// The change feeds of the regions that the store leads, if there are any.
    pub feeds: Option<FeedStats>,
    /// The bytes of snapshots that the store has sent and received since it started.
    pub snapshot_bytes: u64,
    /// The store's links and readiness, if it reports them.
    pub network: Option<NetworkStats>,
}

impl StoreStats {
    /// Returns whether the disk is full or stalled.
    pub fn cannot_write(&self) -> bool {
        self.is_out_of_space || self.stalled_ms.is_some()
    }
}

/// A store's processor time during the last seconds, in thousandths of a core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuStats {
    /// The time that the store has used.
    pub used: u64,
    /// The further time that it could have used.
    pub spare: u64,
}

impl CpuStats {
    /// Returns the most that the store can use.
    pub fn capacity(self) -> u64 {
        self.used.saturating_add(self.spare)
    }

    /// Returns whether the store uses about nine tenths of its capacity, or more.
    pub fn is_at_limit(self) -> bool {
        self.spare < self.used / 8
    }
}

/// The parts of a store's disk use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceStats {
    /// The part of the used bytes that is deleted, replaced or expired.
    pub garbage_bytes: u64,
    /// The size of the log's files.
    pub log_bytes: u64,
    /// The free bytes below which the store refuses writes.
    pub reserve_bytes: u64,
    /// The number of writes that a full disk or a quota has failed since the store's start.
    pub no_space_errors: u64,
    /// Whether the store's flushes or compactions have had no room for some time.
    pub lacks_room: bool,
}

/// A store's view of the network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkStats {
    /// The round-trip time to each store that answers its pings, in microseconds.
    pub round_trips_us: BTreeMap<StoreId, u64>,
    /// The addresses that it reaches only through another process.
    pub relayed: Vec<String>,
    /// The campaigns of its replicas for a missing leader since it started.
    pub elections: u64,
    /// The reason why it is not ready; empty if it is ready.
    pub not_ready: String,
}

/// The change feeds of the regions that a store leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedStats {
    /// The number of regions with a journal.
    pub regions: u64,
    /// The regions with the largest journals, largest first.
    pub largest: Vec<GroupId>,
    /// The size of the journals in bytes, before compression.
    pub journal_bytes: u64,
    /// The age of the oldest record in milliseconds.
    pub oldest_ms: u64,
    /// The number of reads in progress. A watcher has one for each of its regions.
    pub watchers: u64,
    /// The age of the oldest record that a recent read had yet to receive, in milliseconds.
    pub lag_ms: u64,
}

/// The thresholds at which a store splits a region automatically. 0 means disabled or not reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SplitThresholds {
    /// Bytes on disk.
    pub size_bytes: u64,
    /// Requests per second.
    pub requests_per_s: u64,
    /// Bytes read and written per second.
    pub bytes_per_s: u64,
}

impl SplitThresholds {
    /// Returns the lower of each pair of thresholds, ignoring those that are 0.
    #[must_use]
    pub fn lowest(self, other: SplitThresholds) -> SplitThresholds {
        let lowest = |one: u64, other: u64| match (one, other) {
            (0, told) | (told, 0) => told,
            (one, other) => one.min(other),
        };
        SplitThresholds {
            size_bytes: lowest(self.size_bytes, other.size_bytes),
            requests_per_s: lowest(self.requests_per_s, other.requests_per_s),
            bytes_per_s: lowest(self.bytes_per_s, other.bytes_per_s),
        }
    }
}

/// A store's state, derived from its lifecycle state and its heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreState {
    /// The store never joined.
    Unknown,
    /// The store just joined or became known to this leadership, and has sent no heartbeat yet. It
    /// gets no new peers.
    Joined,
    /// The store sent a heartbeat recently.
    Up,
    /// The store has been silent for longer than `disconnected_after`, or since its stream broke.
    /// It gets no new peers or leaders. This includes a store that died before this leadership
    /// started.
    Disconnected,
    /// The store has been silent for longer than `down_after`. Its peers are replaced.
    Down,
    /// The store is alive and being drained. Its peers are moved away.
    Offline,
    /// The store has left permanently.
    Tombstone,
}

impl StoreView {
    pub(crate) fn from_record(record: StoreRecord, now: Duration) -> StoreView {
        StoreView {
            record,
            known_since: now,
            silent_before: Duration::ZERO,
            heard_at: None,
            steady_since: None,
            is_suspect: false,
            stats: StoreStats::default(),
            damaged: BTreeMap::new(),
            addition_limit: AdditionLimit::default(),
            transferred_at: Duration::ZERO,
            space_history: SpaceHistory::default(),
            starvation: Starvation::default(),
        }
    }

    pub(super) fn on_heartbeat(
        &mut self,
        mut stats: StoreStats,
        settings: &Settings,
        now: Duration,
    ) {
        let gap = self
            .heard_at
            .is_some_and(|heard| now.saturating_sub(heard) > settings.disconnected_after());
        if gap || stats.is_stopping {
            self.steady_since = Some(now);
        }
        self.on_message(now);
        self.heard_at = Some(now);
        self.addition_limit.on_slow_score(stats.slow_score, now);
        if stats.snapshot_bytes > self.stats.snapshot_bytes {
            self.transferred_at = now;
        }
        self.space_history
            .on_heartbeat(&self.stats, &mut stats, now);
        self.stats = stats;
    }

    /// Records that any message was received from the store.
    pub(super) fn on_message(&mut self, now: Duration) {
        self.is_suspect = false;
        self.steady_since.get_or_insert(now);
    }

    /// Records that the store's stream broke. No client is sent to it until it reports again.
    pub(super) fn on_stream_ended(&mut self) {
        self.is_suspect = true;
        self.steady_since = None;
    }

    /// Records that a region's leader has had no response from its peer on this store for
    /// `silence`.
    pub(super) fn on_peer_down(&mut self, silence: Duration, now: Duration) {
        if self.heard_at.is_none() {
            let before = silence.saturating_sub(now.saturating_sub(self.known_since));
            self.silent_before = self.silent_before.max(before);
        }
    }

    /// Returns the known duration of the store's silence.
    pub fn silence(&self, now: Duration) -> Duration {
        match self.heard_at {
            Some(heard) => now.saturating_sub(heard),
            None => now.saturating_sub(self.known_since) + self.silent_before,
        }
    }

    /// Returns the store's current [`StoreState`].
    pub fn state(&self, settings: &Settings, now: Duration) -> StoreState {
        let silence = self.silence(now);
        // A healthy store may be unreachable from other stores, so it always gets time for its
        // first heartbeat.
        let is_expected = self.heard_at.is_none()
            && now.saturating_sub(self.known_since) <= settings.disconnected_after();
        if self.record.life == StoreLifecycle::Tombstone {
            StoreState::Tombstone
        } else if is_expected {
            StoreState::Joined
        } else if silence > settings.down_after() {
            StoreState::Down
        } else if self.is_suspect || silence > settings.disconnected_after() {
            StoreState::Disconnected
        } else if self.record.life == StoreLifecycle::Leaving {
            StoreState::Offline
        } else {
            StoreState::Up
        }
    }

    /// Returns whether the store has sent heartbeats without a gap for `leader_settle`.
    pub fn is_steady(&self, settings: &Settings, now: Duration) -> bool {
        self.steady_since
            .is_some_and(|since| now.saturating_sub(since) >= settings.leader_settle())
    }
}

impl StoreState {
    /// Returns the state with this name in a response. A name of a later release is unknown.
    pub fn from_name(name: &str) -> StoreState {
        use StoreState::{Disconnected, Down, Joined, Offline, Tombstone, Unknown, Up};
        let mut all = [Joined, Up, Disconnected, Down, Offline, Tombstone].into_iter();
        all.find(|it| it.name() == name).unwrap_or(Unknown)
    }

    /// Returns whether the store sends heartbeats.
    pub fn is_running(self) -> bool {
        matches!(self, StoreState::Up | StoreState::Offline)
    }

    fn name(self) -> &'static str {
        match self {
            StoreState::Unknown => "unknown",
            StoreState::Joined => "joined",
            StoreState::Up => "up",
            StoreState::Disconnected => "disconnected",
            StoreState::Down => "down",
            StoreState::Offline => "offline",
            StoreState::Tombstone => "tombstone",
        }
    }
}

impl fmt::Display for StoreState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
