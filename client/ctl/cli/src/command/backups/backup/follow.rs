//! Starts a backup, and follows it through lost moments and the loss of its coordinator.

use std::time::Duration;

use bytes::Bytes;
use tinykv_backup::{Cluster, Location, manifest};
use tinykv_console::failure::Failure;
use tinykv_console::output;
use tinykv_console::progress::Progress;
use tinykv_keys::Bounds;
use tinykv_proto::backup::{self as pb, Part, StartRequest};
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A coordinator counts as dead after it has not answered for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The number of coordinators whose loss ends the command.
const COORDINATORS_MAX: usize = 3;

const RESUME_HINT: &str = "the next `backup create` continues from the files that were written";

/// The point up to which a backup is followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    Started,
    /// Its moment is fixed.
    Captured,
    Complete,
}

/// A backup, as its coordinator has last reported it.
#[derive(Debug)]
pub(crate) struct Backup {
    /// The coordinating store.
    pub(super) store: u64,
    pub(super) progress: pb::Progress,
}

impl Backup {
    /// Starts a backup, and waits until it has reached `goal`. After `timeout`, it continues unobserved.
    pub(crate) async fn run(
        cluster: &Cluster,
        request: &StartRequest,
        goal: Goal,
        timeout: Option<Duration>,
    ) -> Result<Backup, Failure> {
        let deadline = timeout.and_then(|it| Instant::now().checked_add(it));
        let mut losses = Vec::new();
        for _ in 0..COORDINATORS_MAX {
            if let Some(loss) = losses.last() {
                output::print_note(&format!("starting again: {loss}"));
            }
            let (store, progress) = cluster.start(request).await?;
            let mut backup = Backup { store, progress };
            let bar = Progress::new(Some(0));
            let has_reached = backup.follow(cluster, goal, &bar, deadline).await;
            bar.finish();
            if has_reached? || backup.read_manifest().await {
                backup.progress.lost_moments.splice(..0, losses);
                return Ok(backup);
            }
            losses.append(&mut backup.progress.lost_moments);
            let id = backup.progress.id;
            losses.push(format!("store {store} no longer reports on backup {id}"));
        }
        Err(Failure::Unreachable(format!(
            "{}\nsee `status` and `backup list`; {RESUME_HINT}",
            losses.join("\n")
        )))
    }

    /// Polls the coordinator. Returns false if it has died, or reports on another backup.
    async fn follow(
        &mut self,
        cluster: &Cluster,
        goal: Goal,
        bar: &Progress,
        deadline: Option<Instant>,
    ) -> Result<bool, Failure> {
        let (first_id, mut heard_at) = (self.progress.id.clone(), Instant::now());
        loop {
            let pb::Progress { id, error, .. } = &self.progress;
            if !error.is_empty() {
                return Err(Failure::Refused(format!(
                    "{error}\nthere is no backup {id}; {RESUME_HINT}"
                )));
            } else if self.has_reached(goal) {
                return Ok(true);
            } else if deadline.is_some_and(|it| Instant::now() > it) {
                return Err(Failure::Unreachable(format!(
                    "backup {id} is still running in the background: see `backup list`"
                )));
            }
            sleep(POLL_INTERVAL).await;
            match cluster.progress(self.store).await {
                Ok(now) if now.id == first_id || now.first_id == first_id => {
                    heard_at = Instant::now();
                    self.on_progress(now, bar);
                }
                Err(_) if heard_at.elapsed() < SILENCE_MAX => {}
                _ => return Ok(false),
            }
        }
    }

    fn has_reached(&self, goal: Goal) -> bool {
        match goal {
            Goal::Started => true,
            Goal::Captured => self.progress.is_captured || self.progress.is_over,
            Goal::Complete => self.progress.is_over,
        }
    }

    fn on_progress(&mut self, now: pb::Progress, bar: &Progress) {
        bar.set(now.bytes_done, now.bytes, now.keys);
        for reason in now
            .lost_moments
            .iter()
            .skip(self.progress.lost_moments.len())
        {
            output::print_note(&format!("starting again: {reason}"));
        }
        if !now.waits_for.is_empty() && now.waits_for != self.progress.waits_for {
            output::print_note(&format!("trying again: {}", now.waits_for));
        }
        self.progress = now;
    }

    /// Takes the outcome from the manifest, and returns whether this process can read one. The backup may have
    /// ended just before its coordinator did, or before the next backup began.
    async fn read_manifest(&mut self) -> bool {
        let progress = &mut self.progress;
        let read = async {
            Location::open(&progress.url)?
                .manifest(Some(&progress.id))
                .await
        };
        let Ok(whole) = read.await else {
            return false;
        };
        let part = |gap: Bounds<'_>| Part {
            start_key: Bytes::copy_from_slice(gap.start),
            end_key: Bytes::copy_from_slice(gap.end),
            ..Part::default()
        };
        progress.missing = manifest::missing(&whole).into_iter().map(part).collect();
        progress.keys = manifest::files(&whole).map(|it| it.keys).sum();
        progress.regions = whole.parts.len() as u64;
        progress.written_bytes = whole.written_bytes;
        true
    }
}
