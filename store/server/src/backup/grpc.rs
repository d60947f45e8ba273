//! The `tinykv.backup.Backup` service and the backup schedule. The store that leads the first
//! region coordinates backups, one at a time.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_backup::{Cluster, Error, Job, Location, Removal};
use tinykv_process::security::{ChangeKind, Session};
use tinykv_proto::archive::{ArchiveRequest, ArchiveResponse};
use tinykv_proto::backup as pb;
use tinykv_proto::backup::backup_server::Backup;
use tinykv_proto::backup::{Progress, StartRequest};
use tinykv_proto::placement::backups_request::Change;
use tinykv_proto::placement::{BackupResult, BackupsRequest};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Request, Response, Status};

use super::BackupService;
use crate::archive::ArchiveService;
use crate::context::StoreContext;
use crate::context::background::leads_first_region;
use crate::serve::call;

/// Interval at which the store asks placement whether a backup is due.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(5);

/// Memory required per concurrently processed file. A store processes at most four files at once;
/// further calls wait.
const MEMORY_PER_FILE: u64 = 256 << 20;

/// The most recent backup, with its result once it has finished.
type LastBackup = (Arc<Job>, Option<Result<(), Error>>);

/// Coordinates backups and serves this store's part of them.
#[derive(Clone)]
pub(crate) struct Backups {
    calls: BackupService,
    archive: ArchiveService,
    context: StoreContext,
    cluster: Arc<Cluster>,
    /// A single permit, held by the backup in progress.
    backup_slot: Arc<Semaphore>,
    files: Arc<Semaphore>,
    last: Arc<Mutex<Option<LastBackup>>>,
}

impl Backups {
    pub(crate) fn new(
        calls: BackupService,
        archive: ArchiveService,
        context: StoreContext,
        cluster: Cluster,
        memory: u64,
    ) -> Backups {
        let files = Arc::new(Semaphore::new(
            (memory / MEMORY_PER_FILE).clamp(1, 4) as usize
        ));
        Backups {
            calls,
            archive,
            context,
            cluster: Arc::new(cluster),
            backup_slot: Arc::new(Semaphore::new(1)),
            files,
            last: Arc::default(),
        }
    }

    /// Starts scheduled backups when they are due, until the store stops.
    pub(crate) async fn follow_schedule(self) {
        while tokio::time::timeout(SCHEDULE_INTERVAL, self.context.stop.requested())
            .await
            .is_err()
        {
            if leads_first_region(self.context.platform.as_ref())
                && self.backup_slot.available_permits() > 0
                && let Ok(answer) = self.cluster.link().call(BackupsRequest::default()).await
                && let Some(status) = answer.status.filter(|it| it.is_due)
                && let Some(schedule) = status.schedule
                && let Ok(turn) = Arc::clone(&self.backup_slot).try_acquire_owned()
            {
                let request = StartRequest {
                    url: schedule.url,
                    is_per_region: schedule.is_per_region,
                    without_users: schedule.without_users,
                    without_settings: schedule.without_settings,
                    ..StartRequest::default()
                };
                let begin = async {
                    if status.completed_age_ms.is_some() {
                        check_target_exists(&request.url).await?;
                    }
                    let keep = NonZeroUsize::new(schedule.keep as usize);
                    self.begin(turn, &request, keep).await
                };
                if let Err(error) = begin.await {
                    self.report(request.url, 0, Some(&error)).await;
                }
            }
        }
    }

    async fn begin(
        &self,
        turn: OwnedSemaphorePermit,
        request: &StartRequest,
        keep: Option<NonZeroUsize>,
    ) -> Result<Progress, Error> {
        let job = Arc::new(Job::new(Arc::<Cluster>::clone(&self.cluster), request).await?);
        *self.last.lock() = Some((Arc::clone(&job), None));
        let (this, progress) = (self.clone(), job.progress());
        let task = async move {
            let outcome = tokio::select! {
                outcome = this.run(&job, keep) => outcome,
                () = this.context.stop.requested() => return,
            };
            let mut last = this.last.lock();
            *last = Some((job, Some(outcome)));
            drop(turn);
        };
        self.context.platform.spawn("backup", Box::pin(task));
        Ok(progress)
    }

    async fn run(&self, job: &Job, keep: Option<NonZeroUsize>) -> Result<(), Error> {
        let (url, outcome) = (job.progress().url, job.run().await);
        // `status` counts only whole backups.
        if outcome.is_ok() && !job.progress().missing.is_empty() {
            return outcome;
        }
        let removed = match (&outcome, keep) {
            (Ok(()), Some(keep)) => self.remove_old(&url, keep).await,
            _ => Ok(()),
        };
        self.report(url, job.time_ms(), outcome.as_ref().err())
            .await;
        match removed {
            Ok(()) => {}
            Err(Error::InUse(reason)) => {
                tracing::info!("old backups are kept until the next one: {reason}")
            }
            // A result without a URL does not change the time of the next backup.
            Err(error) => {
                let error = Error::Refused(format!(
                    "it is complete, but older backups were not removed: {error}"
                ));
                self.report(String::new(), 0, Some(&error)).await;
            }
        }
        outcome
    }

    async fn remove_old(&self, url: &str, keep: NonZeroUsize) -> Result<(), Error> {
        let place = Location::open(url)?;
        let removed = place.remove(&Removal::AllBut(keep)).await?;
        if let Err(error) = place
            .report_loss(&removed.backups, self.cluster.link())
            .await
        {
            tracing::warn!("the removal of backups is not recorded: {error}");
        }
        Ok(())
    }

    async fn report(&self, url: String, at_ms: u64, error: Option<&Error>) {
        match error {
            None => tracing::info!(url, "a backup is complete"),
            Some(error) => tracing::warn!(url, "a backup failed: {error}"),
        }
        let result = BackupResult {
            url,
            at_ms,
            error: error.map(Error::to_string).unwrap_or_default(),
        };
        let request = BackupsRequest {
            header: None,
            change: Some(Change::Result(result)),
        };
        if let Err(error) = self.cluster.link().call_until_answered(request).await {
            tracing::warn!("the end of a backup is not recorded: {error}");
        }
    }

    fn progress(&self) -> Progress {
        let Some((job, outcome)) = self.last.lock().clone() else {
            return Progress::default();
        };
        let is_over = outcome.is_some();
        let error = outcome
            .and_then(Result::err)
            .map(|it| it.to_string())
            .unwrap_or_default();
        Progress {
            is_over,
            error,
            ..job.progress()
        }
    }
}

#[tonic::async_trait]
impl Backup for Backups {
    async fn start(&self, request: Request<StartRequest>) -> Result<Response<Progress>, Status> {
        if request.get_ref().only_checks {
            let job = Job::new(Arc::<Cluster>::clone(&self.cluster), request.get_ref()).await;
            job.map_err(error_to_status)?
                .check_writable()
                .await
                .map_err(error_to_status)?;
            return Ok(Response::new(Progress::default()));
        }
        let turn = Arc::clone(&self.backup_slot).try_acquire_owned().map_err(|_| {
            let last = self.last.lock().clone();
            if request.get_ref().skips_unavailable && last.is_some_and(|it| it.0.cancel_if_blocked()) {
                return Status::unavailable("a backup that waits for unavailable keys is ending");
            }
            let Progress { url, regions, regions_done, .. } = self.progress();
            Status::failed_precondition(format!("a backup to {url} is in progress, at {regions_done} of {regions} regions: try again after it"))
        })?;
        // An invalid URL is not shown, because it may contain credentials.
        let url = Location::parse_url(&request.get_ref().url);
        let action = format!("backup to {}", url.as_deref().unwrap_or("an invalid URL"));
        let entry = session(&request).map(|it| it.begin_change(ChangeKind::Administrative, action));
        let progress = self.begin(turn, request.get_ref(), None).await;
        let progress = progress.map_err(error_to_status);
        if let Some(entry) = entry {
            entry.end(progress.as_ref().err().map(Status::message));
        }
        progress.map(Response::new)
    }

    async fn watch(&self, _: Request<pb::WatchRequest>) -> Result<Response<Progress>, Status> {
        Ok(Response::new(self.progress()))
    }

    async fn export_region(
        &self,
        request: Request<pb::ExportRegionRequest>,
    ) -> Result<Response<pb::ExportRegionResponse>, Status> {
        let _file = self.files.acquire().await;
        call::serve(&self.calls, request).await
    }

    async fn restore_file(
        &self,
        request: Request<pb::RestoreFileRequest>,
    ) -> Result<Response<pb::RestoreFileResponse>, Status> {
        let _file = self.files.acquire().await;
        call::serve(&self.calls, request).await
    }

    async fn remove_others(
        &self,
        request: Request<pb::RemoveOthersRequest>,
    ) -> Result<Response<pb::RemoveOthersResponse>, Status> {
        call::serve(&self.calls, request).await
    }

    async fn archive(
        &self,
        request: Request<ArchiveRequest>,
    ) -> Result<Response<ArchiveResponse>, Status> {
        call::serve(&self.archive, request).await
    }

    async fn moment(
        &self,
        request: Request<pb::MomentRequest>,
    ) -> Result<Response<pb::MomentResponse>, Status> {
        // The start of a backup stands for the pause that its store requests.
        if let Some(session) = session(&request).filter(|it| !it.is_process())
            && request.get_ref().step() == pb::Step::Pause
        {
            session.record_change("pause writes for a clone", None);
        }
        self.calls
            .execute_moment_step(request.into_inner())
            .await
            .map(Response::new)
    }
}

/// Fails if a schedule's target has vanished, as when its volume is not mounted. A backup would begin
/// a new one on the store's own disk, and hide the loss.
async fn check_target_exists(url: &str) -> Result<(), Error> {
    match Location::open(url)?.check_claimed().await {
        Err(Error::Refused(reason)) => Err(Error::Refused(format!(
            "its target is not as it was, so check the volume; `backup create` begins a new target ({reason})"
        ))),
        outcome => outcome,
    }
}

/// Converts an error that prevents a backup from starting, or ends an export, into a gRPC status.
pub(super) fn error_to_status(error: Error) -> Status {
    match error {
        Error::Unavailable(sentence) => Status::unavailable(sentence),
        // A bucket that is unreachable from the start most likely has a wrong endpoint.
        error => Status::failed_precondition(error.to_string()),
    }
}

fn session<T>(request: &Request<T>) -> Option<&Session> {
    request.extensions().get()
}
