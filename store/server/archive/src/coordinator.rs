//! Executes the orders in placement's record.
//!
//! An *attempt* begins by reading the record, and ends once another process changes it. It keeps no state
//! that the next attempt cannot read from the record, the archive and the regions.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tinykv_backup::{Error, HostFuture};
use tinykv_command::archive::Mode;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::archive::{ArchiveRequest, Enter, Record, Role, Span};
use tinykv_proto::placement::{ArchiveRecordRequest, ArchiveRecordResponse};

use crate::{Archive, Fence, Host, Timing};

/// Maximum length of a reported problem, in characters.
const ERROR_CHARS_MAX: usize = 2048;

/// The coordinator of a cluster's archive or standby. It is safe to run several at once.
pub struct Coordinator<'a> {
    pub(crate) host: &'a dyn Host,
    pub(crate) timing: Timing,
    /// Placement's last response for which this attempt has accepted the record.
    pub(crate) known: Mutex<ArchiveRecordResponse>,
    /// Held during each such call, so that the attempt's own changes are not taken for another's.
    turn: tokio::sync::Mutex<()>,
    /// For each activity that is failing, the time of its first failure and its last error.
    problems: Mutex<BTreeMap<Activity, (Duration, String)>>,
    /// The size of the largest journal in the last survey.
    pub(crate) journal_bytes: Mutex<u64>,
    /// For each store, the cut that it has noted according to the newest batch.
    pub(crate) witnesses: Mutex<BTreeMap<u64, u64>>,
}

/// A part of the coordinator's work, in the order in which problems are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Enter,
    Batch,
    Cut,
    Base,
    /// The wait for the base after a gap.
    Gap,
    /// A standby's check of its stores' keys.
    Keys,
    Trim,
    Prune,
}

impl<'a> Coordinator<'a> {
    /// Creates a coordinator.
    pub fn new(host: &'a dyn Host, timing: Timing) -> Coordinator<'a> {
        Coordinator {
            host,
            timing,
            known: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            problems: Mutex::default(),
            journal_bytes: Mutex::default(),
            witnesses: Mutex::default(),
        }
    }

    /// Coordinates until the future is dropped, which is safe at any point.
    pub fn run(self) -> BoxFuture<'a, !> {
        Box::pin(async move {
            loop {
                if let Err(error) = self.attempt().await {
                    tracing::debug!("the coordination of the archive begins again: {error}");
                    self.host.sleep(self.timing.cut / 10).await;
                }
            }
        })
    }

    async fn attempt(&self) -> Result<(), Error> {
        let response = self.host.placement(ArchiveRecordRequest::default()).await?;
        *self.known.lock() = response;
        self.problems.lock().clear();
        self.witnesses.lock().clear();
        tokio::select! {
            biased;
            ended = Box::pin(self.execute()) => ended,
            ended = self.report_problems() => ended,
            ended = Box::pin(self.raise_pending_fence()) => ended,
        }
    }

    async fn execute(&self) -> Result<(), Error> {
        if !self.record().is_entered {
            self.enter().await?;
        }
        let record = self.record();
        match (record.role(), record.target) {
            (Role::Primary | Role::SwitchingOver, Some(target)) => {
                Box::pin(self.write_archive(target)).await
            }
            (Role::Standby, _) => tokio::select! {
                biased;
                ended = Box::pin(self.follow()) => ended,
                ended = Box::pin(self.keep_checking()) => ended,
            },
            (Role::Fenced, Some(target)) if !record.fence_secret.is_empty() => loop {
                // All regions have entered the fenced series, so none accepts a write any more.
                let work = async {
                    let fence = self.fence(&target.url, &record.fence_secret)?;
                    fence.acknowledge().await
                };
                let _the_promotion_warns = self.ask_archive(Box::pin(work)).await;
                self.host.sleep(self.timing.cut).await;
            },
            _ => std::future::pending().await,
        }
    }

    /// Raises the fence of a forced promotion as soon as its archive answers. Returns only an error.
    async fn raise_pending_fence(&self) -> Result<(), Error> {
        while let Some(pending) = self.record().pending_fence {
            let work = async {
                let fence = self.fence(&pending.url, &pending.secret)?;
                fence.raise(self.cluster_id(), self.host.random()).await
            };
            match self.ask_archive(Box::pin(work)).await {
                Ok(_) => self.update(&|it| it.pending_fence = None).await?,
                Err(_) => self.host.sleep(self.timing.batch / 2).await,
            }
        }
        std::future::pending().await
    }

    /// Brings all regions into the record's series and mode.
    async fn enter(&self) -> Result<(), Error> {
        let origin = self
            .record()
            .origin
            .and_then(|it| it.cut)
            .unwrap_or_default();
        if self.record().series == 0 {
            let above = if planted(Mutant::PromotionKeepsTime) {
                0
            } else {
                origin.timestamp
            };
            let series = self.timestamp(above).await?.timestamp;
            self.update(&|it| it.series = series).await?;
        }
        let record = self.record();
        let mode = match record.role() {
            Role::Primary if record.target.is_none() || record.is_suspended => Mode::Off,
            Role::Primary => Mode::Recording,
            Role::SwitchingOver => Mode::Sealed,
            Role::Standby => Mode::Standby,
            Role::Fenced => Mode::Detached,
        };
        let enter = Enter {
            mode: mode as u32,
            clears_data: mode == Mode::Standby && record.cut.is_none(),
            watermarks: origin.watermarks,
        };
        let mut request = self.request("", Step::Enter(enter));
        if mode == Mode::Sealed && planted(Mutant::SwitchOverMissesRegion) {
            request.spans[0].end = "\0".into();
        }
        while let Err(error) = self.sweep(Activity::Enter, &request, &mut |_| {}).await {
            self.back_off(Activity::Enter, &error).await;
        }
        self.on_success(Activity::Enter);
        self.update(&|it| it.is_entered = true).await
    }

    /// Keeps the record's problem current. Fails once another process has changed the record.
    async fn report_problems(&self) -> Result<(), Error> {
        // A problem that an earlier attempt has reported stays until this one could have found it.
        let settled_at = self.host.now() + 2 * self.timing.batch;
        loop {
            self.host.sleep(self.timing.cut / 2).await;
            let now = self.host.now();
            let lasting = self
                .problems
                .lock()
                .values()
                .find(|it| it.0 + self.timing.batch <= now)
                .cloned();
            let bytes = lasting.as_ref().map_or(0, |_| *self.journal_bytes.lock());
            let error = lasting.unwrap_or_default().1;
            if !error.is_empty() && self.record().error.is_empty() {
                tracing::warn!("archive: {error}");
            }
            self.update(&|it| {
                if !error.is_empty() || now >= settled_at {
                    (it.error, it.journal_bytes) = (error.clone(), bytes);
                }
            })
            .await?;
        }
    }

    /// Returns the record.
    pub(crate) fn record(&self) -> Record {
        self.known.lock().record.clone().unwrap_or_default()
    }

    /// Changes the record. Fails if another process has changed it, or if the outcome is unknown.
    pub(crate) async fn update(&self, change: &(dyn Fn(&mut Record) + Sync)) -> Result<(), Error> {
        let _turn = self.turn.lock().await;
        let mut next = self.record();
        change(&mut next);
        let is_changed = next != self.record();
        next.revision += u64::from(is_changed);
        let request = ArchiveRecordRequest {
            record: is_changed.then(|| next.clone()),
            ..ArchiveRecordRequest::default()
        };
        let response = self.host.placement(request).await?;
        if response.record != Some(next) {
            return Err(Error::Unavailable("the orders have changed".to_owned()));
        }
        *self.known.lock() = response;
        Ok(())
    }

    /// Makes placement store the users and settings of a standby's primary. If another process has changed
    /// the record, nothing is stored, and the next update fails.
    pub(crate) async fn store_configuration(&self, encoded: Bytes) -> Result<(), Error> {
        let _turn = self.turn.lock().await;
        let request = ArchiveRecordRequest {
            primary_configuration: Some(encoded),
            revision: self.record().revision,
            ..ArchiveRecordRequest::default()
        };
        self.host.placement(request).await.map(drop)
    }

    /// Returns a response with a new timestamp.
    pub(crate) async fn timestamp(&self, above: u64) -> Result<ArchiveRecordResponse, Error> {
        self.host
            .placement(ArchiveRecordRequest {
                timestamp_above: Some(above),
                ..ArchiveRecordRequest::default()
            })
            .await
    }

    /// Returns the request of a step for all keys.
    pub(crate) fn request(&self, url: &str, step: Step) -> ArchiveRequest {
        ArchiveRequest {
            context: None,
            series: self.record().series,
            url: url.to_owned(),
            spans: vec![Span::default()],
            step: Some(step),
        }
    }

    pub(crate) fn cluster_id(&self) -> u64 {
        self.known
            .lock()
            .header
            .as_ref()
            .map_or(0, |it| it.cluster_id)
    }

    pub(crate) fn cluster_version(&self) -> u32 {
        self.known.lock().cluster_version
    }

    /// Opens an archive with the current credentials and keys.
    pub(crate) async fn open(&self, url: &str) -> Result<Archive, Error> {
        self.ask_archive(Box::pin(Archive::open(self.host.open(url)?)))
            .await
    }

    /// Opens the archive that this cluster writes.
    pub(crate) async fn open_target(&self, url: &str) -> Result<Archive, Error> {
        let (opened, batch) = (self.open(url).await, self.record().batch);
        if batch > 0 && matches!(opened, Err(Error::Refused(_))) {
            let place = self.host.open(url)?;
            let _the_next_try_shows_it = Archive { place }
                .restore_marker(self.cluster_id(), batch)
                .await;
        }
        opened
    }

    pub(crate) fn fence(&self, url: &str, secret: &Bytes) -> Result<Fence, Error> {
        let place = self.host.open_without_keys(url)?;
        Ok(Fence::new(place, secret.clone()))
    }

    /// Awaits a few small requests to an archive, for far less time than the storage allows them.
    pub(crate) async fn ask_archive<T>(&self, work: HostFuture<'_, T>) -> Result<T, Error> {
        tokio::select! {
            biased;
            done = work => done,
            () = self.host.sleep(2 * self.timing.batch), if !planted(Mutant::ForcedPromotionWaits) => Err(Error::Outage(
                "the archive does not respond: check its storage, and the way to it".to_owned(),
            )),
        }
    }

    /// Records that an activity has failed, and returns whether it has done so for long.
    pub(crate) fn on_failure(&self, activity: Activity, error: &dyn std::fmt::Display) -> bool {
        let (mut problems, now) = (self.problems.lock(), self.host.now());
        let (since, text) = problems.entry(activity).or_insert((now, String::new()));
        *text = error.to_string().chars().take(ERROR_CHARS_MAX).collect();
        *since + self.timing.batch <= now
    }

    /// Records a failure, and waits before the next try.
    pub(crate) async fn back_off(&self, activity: Activity, error: &Error) {
        let is_lasting = self.on_failure(activity, error);
        self.host
            .sleep(if is_lasting {
                self.timing.batch / 2
            } else {
                self.timing.cut / 2
            })
            .await;
    }

    pub(crate) fn on_success(&self, activity: Activity) {
        self.problems.lock().remove(&activity);
    }
}
