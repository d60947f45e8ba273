//! Coordinates one backup. In each round, the leaders export the ranges that are still missing, one
//! range at a time per store.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tinykv_client::Timestamp;
use tinykv_keys::Bounds;
use tinykv_keys::cluster_version::ENCRYPTION_FROM;
use tinykv_proto::backup::{ExportRegionRequest, Manifest, Part, Progress, StartRequest, Step};
use tinykv_proto::pdpb::UpdateServiceGcSafePointRequest;
use tokio::sync::Notify;

use crate::lock::{Holder, after_removals};
use crate::retry::{RetryPolicy, no_leader, with_retries};
use crate::{ClusterSnapshot, Error, Host, Location, Region, manifest};

const UNFINISHED: &str = "unfinished";

/// Interval at which the finished parts are saved and the garbage collection hold and snapshots are
/// renewed.
const SAVE_INTERVAL: Duration = Duration::from_secs(15);

/// Time to live of the garbage collection hold, in seconds. It limits how long a dead coordinator
/// blocks collection.
const HOLD_TTL_S: i64 = 300;

/// Time for which a partial backup waits for unavailable keys. It outlasts an election or a split.
const SKIP_DELAY: Duration = Duration::from_secs(5);

/// A request to export one range of a region.
type Task = (Region, ExportRegionRequest);

/// The parts of earlier backups whose files still exist, keyed by their bounds.
type ReusableParts = BTreeMap<(Bytes, Bytes), Part>;

/// The coordinator of one backup.
#[derive(Debug)]
pub struct Job {
    host: Arc<dyn Host>,
    place: Location,
    timestamp: u64,
    skips_unavailable: bool,
    /// Ends the exports, so that a partial backup can begin.
    cancellation: Notify,
    manifest: Mutex<Manifest>,
    progress: Mutex<Progress>,
}

impl Job {
    /// Claims the backup location and allocates the backup's timestamp.
    pub async fn new(host: Arc<dyn Host>, request: &StartRequest) -> Result<Job, Error> {
        let place = host.open(&request.url)?;
        place
            .keys()
            .require(request.key_id, "the requested backup")?;
        if !place.keys().is_empty() {
            host.require_version(ENCRYPTION_FROM, "encrypted backups")
                .await?;
        }
        let (timestamp, cluster_id) = (host.timestamp().await?, host.cluster_id());
        place.claim(cluster_id).await?;
        let manifest = Manifest {
            cluster_id,
            timestamp,
            is_one_moment: !request.is_per_region && !request.skips_unavailable,
            configuration: host.configuration(request).await?,
            ..Manifest::default()
        };
        let progress = Progress {
            id: manifest::id(timestamp),
            url: place.url().to_owned(),
            key_id: place.keys().first_id(),
            ..Progress::default()
        };
        Ok(Job {
            host,
            place,
            timestamp,
            skips_unavailable: request.skips_unavailable,
            cancellation: Notify::new(),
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
        Timestamp(self.timestamp).unix_ms()
    }

    /// Cancels a whole backup that lacks only unavailable keys, and returns whether it did.
    pub fn cancel_if_blocked(&self) -> bool {
        let is_blocked = !self.skips_unavailable && self.is_blocked();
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
        let reusable = with_retries(&*self.host, || self.reusable_parts()).await?;
        let is_one_moment = self.manifest.lock().is_one_moment;
        let moment = if is_one_moment {
            ClusterSnapshot::capture(&*self.host, self.timestamp).await?
        } else {
            ClusterSnapshot::default()
        };
        self.progress.lock().pause_us = moment.pause_us;
        let exported = tokio::select! {
            biased;
            exported = self.export_all(&moment, &reusable) => exported,
            () = self.cancellation.notified() => Err(Error::Unavailable(
                "some keys are unavailable, and a partial backup was started instead".to_owned(),
            )),
            never = self.keep_alive(&moment) => match never {},
        };
        moment.release(&*self.host).await;
        if exported.is_err() {
            self.save().await;
            return exported;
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
                &format!("backups/{}", manifest::id(self.timestamp)),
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
            .filter(|it| it.cluster_id == cluster_id && it.timestamp <= self.timestamp)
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

    async fn export_all(
        &self,
        moment: &ClusterSnapshot,
        reusable: &ReusableParts,
    ) -> Result<(), Error> {
        let (mut patience, mut skip_at) = (RetryPolicy::default(), None);
        loop {
            let done = self.progress().regions_done;
            let Err(mut error) = self.export_round(moment, reusable).await else {
                return Ok(());
            };
            if !self.is_blocked() {
                skip_at = None;
            } else if !self.skips_unavailable {
                if let Error::Unavailable(reason) = &mut error {
                    *reason += "; --skip-unavailable saves all other keys";
                }
            } else if self.host.now() >= *skip_at.get_or_insert(self.host.now() + SKIP_DELAY) {
                return Ok(());
            }
            if self.progress().regions_done > done {
                patience = RetryPolicy::default();
            } else {
                self.progress.lock().waits_for = error.to_string();
            }
            patience.wait(&*self.host, error).await?;
        }
    }

    /// Runs one round of exports. Succeeds if no range is missing afterwards.
    async fn export_round(
        &self,
        moment: &ClusterSnapshot,
        reusable: &ReusableParts,
    ) -> Result<(), Error> {
        let tasks = match moment.id {
            0 => self.tasks(&self.host.refresh().await?, moment),
            _ => self.tasks(&moment.regions, moment),
        };
        let work = |tasks: Vec<Task>| async move {
            for (region, request) in tasks {
                match self.export(&region, request, reusable).await {
                    // Stop, because this store's remaining tasks may be stale too.
                    Err(error @ Error::Unavailable(_)) => return Ok(Some(error)),
                    exported => exported?,
                }
            }
            Ok::<_, Error>(None)
        };
        let errors = try_join_all(tasks.into_values().map(work)).await?;
        if !manifest::missing(&self.manifest.lock()).is_empty() {
            return Err(errors
                .into_iter()
                .flatten()
                .next()
                .unwrap_or_else(no_leader));
        }
        Ok(())
    }

    /// Returns whether ranges are missing, and no region could export any of them.
    fn is_blocked(&self) -> bool {
        let (manifest, regions) = (self.manifest.lock(), self.host.regions());
        let missing = manifest::missing(&manifest);
        let mut available = regions.iter().filter(|it| !it.is_unavailable);
        !regions.is_empty()
            && !missing.is_empty()
            && !available.any(|region| missing.iter().any(|it| it.overlaps(&region.bounds())))
    }

    /// Returns the missing ranges, grouped by the leader's store.
    fn tasks(&self, regions: &[Region], moment: &ClusterSnapshot) -> BTreeMap<u64, Vec<Task>> {
        let (manifest, mut progress) = (self.manifest.lock(), self.progress.lock());
        (progress.regions, progress.bytes) = (progress.regions_done, progress.bytes_done);
        let (gaps, mut tasks) = (manifest::missing(&manifest), BTreeMap::<_, Vec<_>>::new());
        for region in regions
            .iter()
            .filter(|it| !(self.skips_unavailable && it.is_unavailable))
        {
            for gap in gaps.iter().filter(|gap| gap.overlaps(&region.bounds())) {
                let range = gap.intersection(&region.bounds());
                let request = ExportRegionRequest {
                    context: region.context(),
                    url: progress.url.clone(),
                    timestamp: self.timestamp,
                    start_key: Bytes::copy_from_slice(range.start),
                    end_key: Bytes::copy_from_slice(range.end),
                    previous: None,
                    moment: moment.id,
                    committed: moment.committed.clone(),
                };
                progress.regions += 1;
                progress.bytes += region.size;
                tasks
                    .entry(region.leader.store_id)
                    .or_default()
                    .push((region.clone(), request));
            }
        }
        tasks
    }

    async fn export(
        &self,
        region: &Region,
        mut request: ExportRegionRequest,
        reusable: &ReusableParts,
    ) -> Result<(), Error> {
        let previous = reusable.get(&(request.start_key.clone(), request.end_key.clone()));
        request.previous = previous.and_then(|part| part.stamp);
        let answer = self.host.export_region(region.leader.store_id, request);
        let answer = region.check_response::<ExportRegionRequest>(answer.await?)?;
        for file in answer.part.iter().flat_map(|it| &it.files) {
            self.place.keys().require(
                file.key_id,
                &format!("a file of store {}", region.leader.store_id),
            )?;
        }
        let (mut manifest, mut progress) = (self.manifest.lock(), self.progress.lock());
        progress.regions_unchanged += u64::from(answer.part.is_none());
        let part = answer
            .part
            .or_else(|| previous.cloned())
            .ok_or_else(no_leader)?;
        progress.regions_done += 1;
        progress.bytes_done += region.size;
        progress.keys += part.files.iter().map(|file| file.keys).sum::<u64>();
        progress.written_bytes += answer.written_bytes;
        progress.waits_for.clear();
        manifest.written_bytes += answer.written_bytes;
        manifest.parts.push(part);
        Ok(())
    }

    async fn keep_alive(&self, moment: &ClusterSnapshot) -> Infallible {
        loop {
            self.host.sleep(SAVE_INTERVAL).await;
            let _the_export_tells = moment.step(&*self.host, Step::Keep).await;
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
        let service_id = format!("backup-{}", manifest::id(self.timestamp)).into();
        let request = UpdateServiceGcSafePointRequest {
            header: None,
            service_id,
            ttl,
            safe_point: self.timestamp,
        };
        if let Err(error) = self.host.hold(request).await {
            tracing::warn!("the backup's hold on garbage collection is not updated: {error}");
        }
    }
}
