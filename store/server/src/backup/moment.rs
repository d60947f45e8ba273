//! A store's part in a [`tinykv_backup::ClusterSnapshot`].
//!
//! Together, the snapshots form a state that a crash of all stores could have left. A cross-region
//! transaction on raw keys may be half applied in them. It is included in full if any snapshot has
//! its record as committed.
//!
//! Each region's snapshot keeps only the region's own tables, until the coordinator releases it.
//! `snapshots` holds them, and `upkeep` limits their time and their disk space.

mod snapshots;
pub(crate) mod upkeep;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use tinykv_command::locking::{Lock, Record};
use tinykv_keys::engine::Kind;
use tinykv_keys::{Bounds, KeyView};
use tinykv_lsm::Snapshot;
use tinykv_machine::mvcc::KeyRange;
use tinykv_machine::raw::read::View;
use tinykv_machine::space::{self, Space};
use tinykv_node::regions::directory::RegionEntry;
use tinykv_proto::backup::{
    MomentRange, MomentRequest, MomentResponse, RawTransaction, Stamp, Step,
};
use tinykv_raft::GroupId;
use tinykv_replica::{ReadState, Region};
use tinykv_transaction::Timestamp;
use tonic::Status;

use super::BackupService;
use super::source::Source;
use crate::context::convert::region_to_proto;
use crate::context::pause::{PAUSE_LIMIT_MAX, PAUSE_LIMIT_MIN, Pause};
use crate::mvcc::commits::ReadKeys;
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;
use crate::serve::routing::{RegionError, Target};
use snapshots::{MomentSnapshot, snapshot_lost_error};

pub(crate) use snapshots::MomentSnapshots;

const STEP_TIME_MAX: Duration = Duration::from_secs(10);

/// The leaderships that are confirmed together. Each further batch may cost a round trip.
const REGIONS_AT_ONCE: usize = 1024;

impl BackupService {
    /// Executes one step of a moment.
    pub(crate) async fn execute_moment_step(
        &self,
        request: MomentRequest,
    ) -> Result<MomentResponse, Status> {
        let (id, version) = (request.moment, Timestamp(request.timestamp));
        let step = async {
            match request.step() {
                Step::Prepare => self.prepare(id, version, request.range).await?,
                Step::Pause => self.pause(id, Duration::from_micros(request.pause_limit_us))?,
                Step::Capture => return self.capture(id, version).await,
                Step::Keep => return self.keep(id, &request.finished_regions),
                Step::Release => {
                    self.moments.all.lock().remove(&id);
                    self.shared.pauses.end(id, self.shared.platform.now());
                }
            }
            Ok(MomentResponse::default())
        };
        step.await.map_err(error_to_status)
    }

    /// Returns a moment's snapshot and the regions that this store led in it.
    pub(crate) fn captured_snapshot(&self, id: u64) -> Option<(Snapshot, Vec<Region>)> {
        let sources = self.with_moment(id, |moment| moment.sources.clone()).ok()?;
        let any = sources
            .values()
            .next()
            .map(|source| source.snapshot.clone());
        let snapshot = any.unwrap_or_else(|| self.shared.platform.lsm().snapshot());
        Some((
            snapshot,
            sources.into_values().map(|source| source.region).collect(),
        ))
    }

    /// Returns a region's snapshot in a moment, including the pending writes of committed
    /// transactions on raw keys.
    pub(super) async fn captured_source(
        &self,
        id: u64,
        region: GroupId,
        committed: Vec<RawTransaction>,
    ) -> Result<Source, ServeError> {
        let mut source = self
            .with_moment(id, |moment| moment.sources.get(&region).cloned())?
            .ok_or_else(snapshot_lost_error)?;
        let complete = move || {
            for (key, lock) in source.records(Kind::RawLock, Lock::decode)? {
                source.stamp = None;
                let is_committed = committed.contains(&RawTransaction {
                    primary: lock.owner.primary,
                    serial: lock.owner.serial.0,
                });
                if is_committed {
                    source.finish_lock(&key, lock.serial, lock.intent)?;
                }
            }
            Ok(source)
        };
        self.on_pool(complete).await
    }

    async fn prepare(
        &self,
        id: u64,
        version: Timestamp,
        range: Option<MomentRange>,
    ) -> Result<(), ServeError> {
        let involved = bounds(range.as_ref().filter(|it| !it.needs_all_records));
        let is_involved = |entry: &RegionEntry| {
            let view = entry.view();
            let state = view.state.as_ref();
            state.is_some_and(|it| space::bounds(&it.region).overlaps(&involved))
        };
        let entries = self.shared.platform.directory().all();
        let targets: Vec<Target> = entries
            .iter()
            .filter(|entry| is_involved(entry))
            .filter_map(|entry| self.target_if_leader(entry))
            .collect();
        let prepare = |target: Target| async move {
            let to = self.step_destination(target);
            if version != Timestamp::ZERO {
                self.mvcc
                    .await_commits(&to, version, &ReadKeys::Range(KeyRange::ALL))
                    .await?;
            }
            let stamp = self.stamp(&to)?;
            self.confirm_leadership(&to).await.map(|_| (target, stamp))
        };
        let led = stream::iter(targets)
            .map(prepare)
            .buffered(REGIONS_AT_ONCE)
            .try_collect()
            .await?;
        let moment = MomentSnapshot {
            is_for_clone: version == Timestamp::ZERO && range.is_none(),
            range,
            led: Some(led),
            ..MomentSnapshot::default()
        };
        self.moments.insert(id, moment, self.shared.platform.now())
    }

    fn pause(&self, id: u64, limit: Duration) -> Result<(), ServeError> {
        let limit = limit.clamp(PAUSE_LIMIT_MIN, PAUSE_LIMIT_MAX);
        let began = self.shared.platform.now();
        self.with_moment(id, |moment| {
            // A late copy of the request must not renew a pause that has expired.
            if moment.pause_ends_at.is_some() {
                return;
            }
            moment.pause_ends_at = Some(began + limit);
            if moment.range.is_some() {
                self.moments.on_ranged_pause(began + limit, limit);
            }
            let pause = Pause {
                began,
                limit,
                includes_mvcc: moment.is_for_clone,
            };
            self.shared.pauses.begin(id, pause);
        })
    }

    async fn capture(&self, id: u64, version: Timestamp) -> Result<MomentResponse, ServeError> {
        let platform = &self.shared.platform;
        let (paused, range, is_for_clone) = self.with_moment(id, |moment| {
            let paused = moment.led.take().zip(moment.pause_ends_at);
            (paused, moment.range.clone(), moment.is_for_clone)
        })?;
        let (led, pause_ends_at) = paused.ok_or_else(|| busy("the store is not paused"))?;

        // Take the snapshot before ending the pause, and then check that it was still in force.
        self.await_applied(&led, pause_ends_at).await;
        let snapshot = &platform.lsm().snapshot();
        let pause = self.shared.pauses.end(id, platform.now());
        let pause = pause.ok_or_else(|| busy("the stores could not all be paused in time"))?;
        if range.is_some() {
            self.moments.on_ranged_pause(platform.now(), pause);
        }

        // The rest may wait, so it runs after the pause has ended.
        let confirm = |(target, before): (Target, Stamp)| async move {
            let to = self.step_destination(target);
            let (region, after) = (self.confirm_leadership(&to).await?, self.stamp(&to)?);
            let stamp = (after == before).then_some(before);
            let source = Source {
                snapshot: snapshot.clone(),
                region,
                stamp,
                pending: BTreeMap::new(),
            };
            match version {
                _ if after.term != before.term => Err(RegionError::StaleCommand.into()),
                Timestamp::ZERO => Ok(source),
                version => self.resolve_locks(&to, source, version).await,
            }
        };
        let mut sources: Vec<Source> = stream::iter(led)
            .map(confirm)
            .buffered(REGIONS_AT_ONCE)
            .try_collect()
            .await?;
        let select = move || {
            let response = describe(&sources, range.as_ref(), pause)?;
            sources.retain(|it| space::bounds(&it.region).overlaps(&bounds(range.as_ref())));
            if !is_for_clone {
                sources.iter_mut().for_each(narrow);
            }
            Ok((response, sources))
        };
        let (response, sources) = self.on_pool(select).await?;
        let sources = sources.into_iter().map(|it| (it.region.id, it)).collect();
        self.with_moment(id, |moment| moment.sources = sources)?;
        Ok(response)
    }

    /// Waits until the regions have applied their commit indexes, or until the pause has expired. A
    /// follower may already have shown those entries to a client (B3).
    async fn await_applied(&self, led: &[(Target, Stamp)], pause_ends_at: Duration) {
        let platform = &self.shared.platform;
        let progress = |entry: &RegionEntry| entry.reads().with(ReadState::progress);
        let entries = led
            .iter()
            .filter_map(|(target, _)| platform.directory().group(target.region));
        let mut behind = Vec::from_iter(entries.map(|it| (progress(&it).commit.index, it)));
        loop {
            behind.retain(|(commit, entry)| progress(entry).applied < *commit);
            if behind.is_empty() || platform.now() >= pause_ends_at {
                return;
            }
            platform.sleep(Duration::from_millis(1)).await;
        }
    }

    fn keep(&self, id: u64, finished_regions: &[u64]) -> Result<MomentResponse, ServeError> {
        self.with_moment(id, |moment| {
            for region in finished_regions {
                moment.sources.remove(&GroupId(*region));
            }
            MomentResponse {
                pinned_bytes: moment.pinned_bytes,
                pinning_regions: moment.pinning_regions.iter().map(|it| it.0).collect(),
                ..MomentResponse::default()
            }
        })
    }

    /// Confirms that this store leads the region and has applied all committed entries.
    async fn confirm_leadership(&self, to: &Destination) -> Result<Region, ServeError> {
        let region = |view: &View<'_>| Ok(view.region.clone());
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Memory,
            |_| Ok(()),
            region,
            |_, _| {},
        )
        .await
    }

    fn step_destination(&self, target: Target) -> Destination {
        Destination {
            target,
            space: Space::Plain,
            deadline: self.deadline(STEP_TIME_MAX),
        }
    }

    fn with_moment<T>(
        &self,
        id: u64,
        change: impl FnOnce(&mut MomentSnapshot) -> T,
    ) -> Result<T, ServeError> {
        self.moments.with(id, self.shared.platform.now(), change)
    }
}

/// Returns the routing keys of a moment.
fn bounds(range: Option<&MomentRange>) -> Bounds<'_> {
    match range {
        Some(range) => Bounds::new(&range.start_key, &range.end_key),
        None => Bounds::new(&[], &[]),
    }
}

/// Makes a region's snapshot let go of the tables that have neither its data nor its state.
fn narrow(source: &mut Source) {
    let state_key = space::region_state_key(source.region.id);
    let after_state_key = [&state_key[..], &[0]].concat();
    let mut ranges = vec![(Bytes::copy_from_slice(&state_key), after_state_key.into())];
    let data = space::data_ranges(&source.region).into_iter();
    ranges.extend(data.map(|it| (it.start, it.end)));
    source.snapshot = source.snapshot.narrowed(&ranges);
}

fn describe(
    sources: &[Source],
    range: Option<&MomentRange>,
    pause: Duration,
) -> Result<MomentResponse, ServeError> {
    let mut response = MomentResponse {
        pause_us: pause.as_micros() as u64,
        ..MomentResponse::default()
    };
    for source in sources {
        response
            .regions
            .extend(region_to_proto(&source.region, KeyView::Stored));
        response.stamps.extend(source.stamp);
        let records = source
            .records(Kind::RawRecord, Record::decode)?
            .into_iter()
            .filter(|(_, it)| it.is_committed);
        response
            .committed
            .extend(records.map(|(primary, it)| RawTransaction {
                primary,
                serial: it.serial.0,
            }));
        if range.is_some_and(|it| !it.needs_all_records) {
            response.has_outside_records |= has_outside_records(source, bounds(range))?;
        }
    }
    Ok(response)
}

/// Returns whether a key in `range` is locked by a transaction whose record may be in a region that
/// takes no part in the moment.
fn has_outside_records(source: &Source, range: Bounds<'_>) -> Result<bool, ServeError> {
    let own = space::bounds(&source.region);
    let locks = source.records(Kind::RawLock, Lock::decode)?;
    Ok(locks.iter().any(|(key, lock)| {
        let primary = &lock.owner.primary;
        range.contains_raw(key) && !range.contains_raw(primary) && !own.contains_raw(primary)
    }))
}

fn busy(reason: &'static str) -> ServeError {
    RegionError::Busy {
        reason,
        wait: PAUSE_LIMIT_MIN,
    }
    .into()
}

/// Converts the failure of a step or a read of a moment into a gRPC status.
pub(super) fn error_to_status(failed: ServeError) -> Status {
    match failed {
        ServeError::Region(error) if let Some((reason, _)) = error.as_busy() => {
            Status::unavailable(reason)
        }
        ServeError::Region(ref error @ RegionError::Refused { reason })
            if *error == RegionError::CLOSED =>
        {
            Status::failed_precondition(reason)
        }
        ServeError::Region(_) => Status::unavailable("a region or its leader changed"),
        ServeError::Refused(refused) => Status::failed_precondition(refused.to_string()),
        ServeError::Backup(error) => Status::failed_precondition(error.to_string()),
        ServeError::Storage(reason) => Status::data_loss(reason),
    }
}
