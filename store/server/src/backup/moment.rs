//! A store's part in a [`tinykv_backup::ClusterSnapshot`].
//!
//! Together, the snapshots form a state that a crash of all stores could have left. A cross-region
//! transaction on raw keys may be half applied in them. It is included in full if any snapshot has
//! its record as committed.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tinykv_command::locking::{Lock, Record};
use tinykv_keys::KeyView;
use tinykv_keys::engine::Kind;
use tinykv_lsm::Snapshot;
use tinykv_machine::mvcc::KeyRange;
use tinykv_machine::raw::read::View;
use tinykv_machine::space::Space;
use tinykv_proto::backup::{MomentRequest, MomentResponse, RawTransaction, Stamp, Step};
use tinykv_raft::GroupId;
use tinykv_replica::Region;
use tinykv_transaction::Timestamp;
use tonic::Status;

use super::BackupService;
use super::source::Source;
use crate::context::convert::region_to_proto;
use crate::context::pause::{PAUSE_MAX, Pause};
use crate::mvcc::commits::ReadKeys;
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;
use crate::serve::routing::{RegionError, Target};

/// Time for which a moment is kept after its last step.
const SNAPSHOT_TTL: Duration = Duration::from_secs(60);

const STEP_TIME_MAX: Duration = Duration::from_secs(10);
const MOMENTS_MAX: usize = 8;
const REGIONS_AT_ONCE: usize = 64;

/// The moments that a store takes part in, by their ids.
#[derive(Debug, Default)]
pub(crate) struct MomentSnapshots {
    all: Mutex<BTreeMap<u64, MomentSnapshot>>,
}

#[derive(Debug, Default)]
struct MomentSnapshot {
    expires_at: Duration,
    pauses_transactions: bool,
    /// The regions that this store led before the pause.
    led: Vec<(Target, Stamp)>,
    sources: BTreeMap<GroupId, Source>,
}

impl BackupService {
    /// Executes one step of a moment.
    pub(crate) async fn execute_moment_step(
        &self,
        request: MomentRequest,
    ) -> Result<MomentResponse, Status> {
        let (id, version, moments) = (request.moment, Timestamp(request.timestamp), &self.moments);
        let step = async {
            match request.step() {
                Step::Prepare => self.prepare(id, version).await?,
                Step::Pause => self.with_moment(id, |moment| {
                    let pause = Pause {
                        began: self.shared.platform.now(),
                        limit: PAUSE_MAX,
                        includes_mvcc: moment.pauses_transactions,
                    };
                    self.shared.pauses.begin(id, pause);
                })?,
                Step::Capture => return self.capture(id, version).await,
                Step::Keep => self.with_moment(id, |_| ())?,
                Step::Release => {
                    moments.all.lock().remove(&id);
                    self.shared.pauses.end(id, self.shared.platform.now());
                }
            }
            Ok(MomentResponse::default())
        };
        step.await.map_err(|failed| match failed {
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
        })
    }

    /// Drops expired moments, whose coordinators have presumably crashed.
    pub(crate) fn expire_moments(&self) {
        let now = self.shared.platform.now();
        self.moments
            .all
            .lock()
            .retain(|_, moment| now < moment.expires_at);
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

    async fn prepare(&self, id: u64, version: Timestamp) -> Result<(), ServeError> {
        let entries = self.shared.platform.directory().all();
        let targets: Vec<Target> = entries
            .iter()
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
        let mut all = self.moments.all.lock();
        if all.len() >= MOMENTS_MAX {
            return Err(busy("too many backups and clones are in progress"));
        }
        let pauses_transactions = version == Timestamp::ZERO;
        all.insert(
            id,
            MomentSnapshot {
                expires_at: self.deadline(SNAPSHOT_TTL),
                pauses_transactions,
                led,
                ..MomentSnapshot::default()
            },
        );
        Ok(())
    }

    async fn capture(&self, id: u64, version: Timestamp) -> Result<MomentResponse, ServeError> {
        let snapshot = &self.shared.platform.lsm().snapshot();
        let pause = self.shared.pauses.end(id, self.shared.platform.now());
        let led = self.with_moment(id, |moment| std::mem::take(&mut moment.led))?;
        let pause = pause.ok_or_else(|| busy("the stores could not all be paused within 80 ms"))?;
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
        let sources: Vec<Source> = stream::iter(led)
            .map(confirm)
            .buffered(REGIONS_AT_ONCE)
            .try_collect()
            .await?;
        self.with_moment(id, |moment| {
            moment.sources = sources
                .iter()
                .map(|it| (it.region.id, it.clone()))
                .collect()
        })?;
        self.on_pool(move || describe(&sources, pause)).await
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
        let mut all = self.moments.all.lock();
        let moment = all.get_mut(&id).ok_or_else(snapshot_lost_error)?;
        moment.expires_at = self.deadline(SNAPSHOT_TTL);
        Ok(change(moment))
    }
}

fn describe(sources: &[Source], pause: Duration) -> Result<MomentResponse, ServeError> {
    let mut response = MomentResponse {
        pause_us: pause.as_micros() as u64,
        ..MomentResponse::default()
    };
    for source in sources {
        response
            .regions
            .extend(region_to_proto(&source.region, KeyView::Stored));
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
    }
    Ok(response)
}

fn busy(reason: &'static str) -> ServeError {
    RegionError::Busy {
        reason,
        wait: PAUSE_MAX,
    }
    .into()
}

fn snapshot_lost_error() -> ServeError {
    tinykv_backup::Error::Refused(
        "the store has lost its snapshot, possibly in a restart: try again".to_owned(),
    )
    .into()
}
