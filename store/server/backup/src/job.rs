//! Coordinates one backup: it captures a moment, runs the `exports`, and writes the manifest.
//!
//! If the moment is lost, the backup starts again and reuses the files that are still current. It
//! then has a new timestamp and id, because the old ones would claim a time before later writes.
//! It never falls back to reading each region at its own time.

mod exports;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_client::Timestamp;
use tinykv_keys::Bounds;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::backup::{Manifest, Part, Progress, StartRequest};
use tinykv_proto::pdpb::UpdateServiceGcSafePointRequest;
use tokio::sync::Notify;

use crate::cluster_snapshot::Capture;
use crate::lock::{Holder, after_removals};
use crate::retry::{RetryPolicy, with_retries};
use crate::{ClusterSnapshot, Error, Host, Location, manifest};

const UNFINISHED: &str = "unfinished";

/// Interval at which the finished parts are saved and the garbage collection hold is renewed.
const SAVE_INTERVAL: Duration = Duration::from_secs(15);

/// Time to live of the garbage collection hold, in seconds. It limits how long a dead coordinator
/// blocks collection.
const HOLD_TTL_S: i64 = 300;

/// The backup fails when it has lost this many moments.
const LOST_MOMENTS_MAX: usize = 3;

/// A capture that has to wait takes a new timestamp after this time, so that the backup's id stays
/// close to its moment.
const TIMESTAMP_AGE_MAX: Duration = Duration::from_secs(5);

/// The parts of earlier backups whose files still exist, keyed by their bounds.
type ReusableParts = BTreeMap<(Bytes, Bytes), Part>;

/// The coordinator of one backup.
#[derive(Debug)]
pub struct Job {
    host: Arc<dyn Host>,
    place: Location,
    request: StartRequest,
    /// Ends the backup, so that a partial one can begin.
    cancellation: Notify,
    /// The time at which the manifest's timestamp was allocated.
    begun_at: Mutex<Duration>,
    /// Locked before `progress`.
    manifest: Mutex<Manifest>,
    progress: Mutex<Progress>,
}

/// The end of an attempt that has met no error.
enum Attempt {
    Exported,
    MomentLost { reason: String },
}

impl Job {
    /// Claims the backup location and allocates the backup's timestamp.
    pub async fn new(host: Arc<dyn Host>, request: &StartRequest) -> Result<Job, Error> {
        let place = host.open(&request.url)?;
        place
            .keys()
            .require(request.key_id, "the requested backup")?;
        let manifest = empty_manifest(&*host, request).await?;
        let begun_at = host.now();
        place.claim(manifest.cluster_id).await?;
        let progress = Progress {
            id: manifest::id(manifest.timestamp),
            first_id: manifest::id(manifest.timestamp),
            url: place.url().to_owned(),
            key_id: place.keys().first_id(),
            ..Progress::default()
        };
        Ok(Job {
            host,
            place,
            request: request.clone(),
            cancellation: Notify::new(),
            begun_at: begun_at.into(),
            manifest: manifest.into(),
            progress: progress.into(),
        })
    }

    /// Returns the current progress.
    pub fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Returns the backup's time in milliseconds since the Unix epoch.
    pub fn time_ms(&self) -> u64 {
        Timestamp(self.timestamp()).unix_ms()
    }

    /// Cancels a whole backup that lacks only unavailable keys, and returns whether it did.
    pub fn cancel_if_blocked(&self) -> bool {
        let is_blocked = !self.request.skips_unavailable && self.is_blocked();
        if is_blocked {
            self.cancellation.notify_one();
        }
        is_blocked
    }

    /// Checks that the backup location is writable.
    pub async fn check_writable(&self) -> Result<(), Error> {
        match self
            .place
            .with_lock(&*self.host, Holder::Backup, async { Ok(()) })
            .await
        {
            Err(Error::InUse(_)) => Ok(()),
            checked => checked,
        }
    }

    /// Runs the backup. After an error the backup does not exist, but the next one reuses the files
    /// already written.
    pub async fn run(&self) -> Result<(), Error> {
        self.set_gc_hold(HOLD_TTL_S).await;
        let outcome = self
            .place
            .while_writing(&*self.host, Box::pin(self.write()))
            .await;
        self.set_gc_hold(0).await;
        outcome
    }

    async fn write(&self) -> Result<(), Error> {
        while let Attempt::MomentLost { reason } = self.attempt().await? {
            tracing::warn!("the moment of a backup is lost: {reason}");
            let lost = {
                let mut progress = self.progress.lock();
                progress.is_captured = false;
                progress.lost_moments.push(reason.clone());
                progress.lost_moments.len()
            };
            if lost >= LOST_MOMENTS_MAX {
                return Err(Error::Unavailable(format!(
                    "the backup has lost its moment {lost} times ({reason}): keep the stores \
                     running with more free space, or use an archive, or --per-region, which may \
                     hold half of a transaction"
                )));
            }
            self.begin_again().await?;
        }
        let part = |gap: Bounds<'_>| Part {
            start_key: Bytes::copy_from_slice(gap.start),
            end_key: Bytes::copy_from_slice(gap.end),
            ..Part::default()
        };
        let missing = manifest::missing(&self.manifest.lock())
            .into_iter()
            .map(part)
            .collect();
        self.progress.lock().missing = missing;
        after_removals(&*self.host, || {
            self.place
                .with_lock(&*self.host, Holder::Backup, self.finish())
        })
        .await
    }

    /// Exports all ranges, from one moment unless the request says otherwise.
    async fn attempt(&self) -> Result<Attempt, Error> {
        let host = &*self.host;
        let reusable = with_retries(host, || self.reusable_parts()).await?;
        let moment = if is_one_moment(&self.request) && !planted(Mutant::BackupPerRegion) {
            self.capture().await?
        } else {
            ClusterSnapshot::default()
        };
        let exports = async {
            let Err(error) = self.export_all(&moment, &reusable).await else {
                return Ok(Attempt::Exported);
            };
            let reason = moment.loss(host).await.ok_or(error)?;
            Ok(Attempt::MomentLost { reason })
        };
        let outcome = tokio::select! {
            biased;
            outcome = exports => outcome,
            () = self.cancellation.notified() => Err(cancelled()),
            reason = moment.keep_alive(host) => Ok(Attempt::MomentLost { reason }),
            never = self.save_regularly() => match never {},
        };
        moment.release(host).await;
        {
            let mut progress = self.progress.lock();
            progress.pinned_bytes_max = progress.pinned_bytes_max.max(moment.pinned_bytes_max());
        }
        if !matches!(outcome, Ok(Attempt::Exported)) {
            self.save().await;
        }
        outcome
    }

    async fn capture(&self) -> Result<ClusterSnapshot, Error> {
        let (mut capture, mut patience) = (Capture::new(None), RetryPolicy::default());
        loop {
            if self.host.now() > *self.begun_at.lock() + TIMESTAMP_AGE_MAX {
                self.begin_again().await?;
            }
            let mut error = match capture.attempt(&*self.host, self.timestamp()).await {
                Ok(moment) => {
                    let mut progress = self.progress.lock();
                    progress.is_captured = true;
                    progress.pause_us = progress.pause_us.max(moment.pause_us);
                    progress.waits_for.clear();
                    return Ok(moment);
                }
                Err(error) => error,
            };
            if self.is_blocked() {
                add_skip_hint(&mut error);
            }
            self.progress.lock().waits_for = error.to_string();
            tokio::select! {
                biased;
                () = self.cancellation.notified() => return Err(cancelled()),
                waited = patience.wait(&*self.host, error) => waited?,
            }
        }
    }

    /// Gives the backup a new timestamp and id, and forgets its parts.
    async fn begin_again(&self) -> Result<(), Error> {
        let host = &*self.host;
        let empty = with_retries(host, || empty_manifest(host, &self.request)).await?;
        *self.begun_at.lock() = host.now();
        {
            let (mut manifest, mut progress) = (self.manifest.lock(), self.progress.lock());
            *progress = Progress {
                id: manifest::id(empty.timestamp),
                regions: 0,
                regions_done: 0,
                regions_unchanged: 0,
                bytes: 0,
                bytes_done: 0,
                keys: 0,
                ..progress.clone()
            };
            *manifest = Manifest {
                written_bytes: manifest.written_bytes,
                ..empty
            };
        }
        self.set_gc_hold(HOLD_TTL_S).await;
        Ok(())
    }

    fn timestamp(&self) -> u64 {
        self.manifest.lock().timestamp
    }

    /// Writes the manifest after checking that all its files are present and undamaged.
    async fn finish(&self) -> Result<(), Error> {
        let mut whole = self.manifest.lock().clone();
        whole
            .parts
            .sort_by(|one, other| one.start_key.cmp(&other.start_key));
        let files: Vec<_> = manifest::files(&whole).collect();
        self.place.check_files(&files).await?;
        let damaged = self.place.damaged_files().await?;
        if let Some(file) = files.iter().find(|it| damaged.contains(&it.sha256)) {
            return Err(self.place.damage_error(file));
        }
        self.place
            .put(
                &format!("backups/{}", manifest::id(whole.timestamp)),
                manifest::encode(&whole, self.place.keys()),
            )
            .await?;
        let _is_outdated_anyway = self.place.delete(UNFINISHED).await;
        Ok(())
    }

    async fn reusable_parts(&self) -> Result<ReusableParts, Error> {
        // Errors are ignored: without these manifests, the regions are simply exported again.
        let earlier = [
            self.place.manifest(None).await.ok(),
            self.place.read_manifest(UNFINISHED).await.ok().flatten(),
        ];
        let (found, cluster_id) = (self.place.undamaged_files().await?, self.host.cluster_id());
        let parts = earlier
            .into_iter()
            .flatten()
            .filter(|it| it.cluster_id == cluster_id && it.timestamp <= self.timestamp())
            .flat_map(|it| it.parts)
            .filter(|part| {
                part.files.iter().all(|file| {
                    // After a rotation, a new backup needs no old key.
                    file.key_id == self.place.keys().first_id()
                        && found
                            .get(&file.sha256)
                            .is_some_and(|it| it.size == file.size)
                })
            });
        Ok(parts
            .map(|part| ((part.start_key.clone(), part.end_key.clone()), part))
            .collect())
    }

    async fn save_regularly(&self) -> ! {
        loop {
            self.host.sleep(SAVE_INTERVAL).await;
            tokio::join!(self.set_gc_hold(HOLD_TTL_S), self.save());
        }
    }

    async fn save(&self) {
        let so_far = manifest::encode(&self.manifest.lock(), self.place.keys());
        if let Err(error) = self.place.put(UNFINISHED, so_far).await {
            tracing::warn!("the progress of the backup is not saved: {error}");
        }
    }

    /// Sets the hold on garbage collection to expire in `ttl` seconds. Losing the hold does not
    /// affect correctness, because a store rejects a timestamp below its safe point.
    async fn set_gc_hold(&self, ttl: i64) {
        let service_id = format!("backup-{}", self.progress().first_id).into();
        let request = UpdateServiceGcSafePointRequest {
            header: None,
            service_id,
            ttl,
            safe_point: self.timestamp(),
        };
        if let Err(error) = self.host.hold(request).await {
            tracing::warn!("the backup's hold on garbage collection is not updated: {error}");
        }
    }
}

/// Returns whether a backup reads the raw keys of all regions at one moment.
pub(crate) fn is_one_moment(request: &StartRequest) -> bool {
    !request.is_per_region && !request.skips_unavailable
}

/// Returns a manifest with a new timestamp and no parts.
async fn empty_manifest(host: &dyn Host, request: &StartRequest) -> Result<Manifest, Error> {
    let (timestamp, clock_lag_ms, configuration) = futures::try_join!(
        host.timestamp(),
        host.clock_lag_ms(),
        host.configuration(request)
    )?;
    Ok(Manifest {
        cluster_id: host.cluster_id(),
        timestamp,
        is_one_moment: is_one_moment(request),
        clock_lag_ms,
        configuration,
        ..Manifest::default()
    })
}

fn add_skip_hint(error: &mut Error) {
    if let Error::Unavailable(reason) = error {
        *reason += "; --skip-unavailable saves all other keys";
    }
}

fn cancelled() -> Error {
    Error::Unavailable(
        "some keys are unavailable, and a partial backup was started instead".to_owned(),
    )
}
