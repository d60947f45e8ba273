//! `backup create` and `backup schedule`. The backup itself runs on a store.

use std::time::Duration;

use serde_json::json;
use tinykv_backup::{Cluster, Error, Keys, Location};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, format_count, format_size};
use tinykv_console::progress::Progress;
use tinykv_proto::backup as pb;
use tinykv_proto::backup::StartRequest;
use tinykv_proto::placement::backups_request::Change;
use tinykv_proto::placement::{BackupSchedule, BackupsRequest};
use tinykv_records::text::KeyRange;
use tokio::time::{Instant, sleep};

use super::super::configuration::Parts;
use super::super::encryption::KeyIds;
use super::{Url, describe_missing};
use crate::status::Backups;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub(crate) struct Create {
    #[command(flatten)]
    place: Url,
    /// Capture the raw keys of all regions at a single point in time, by pausing writes for less
    /// than 100 ms
    #[arg(long)]
    one_moment: bool,
    #[command(flatten)]
    parts: Parts,
    /// Leave out the keys whose region has no majority or no good replica, and name them
    #[arg(long, conflicts_with = "one_moment")]
    skip_unavailable: bool,
    /// Wait until the backup is complete and show the progress
    #[arg(long)]
    wait: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Schedule {
    /// Backup location [default: show the schedule]
    #[arg(requires = "change")]
    url: Option<String>,
    /// Interval between backups, such as 30m, 6h or 1d; the first backup starts immediately
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, requires = "url", group = "change")]
    every: Option<Duration>,
    /// Number of backups to keep at the location [default: all]
    #[arg(long, visible_alias = "keep-last", value_name = "N", value_parser = parse_count, requires = "url")]
    keep: Option<u32>,
    /// Capture the raw keys at a single point in time, as in `backup create`
    #[arg(long, requires = "url")]
    one_moment: bool,
    #[command(flatten)]
    parts: Parts,
    /// Turn off the schedule
    #[arg(long, aliases = ["end", "remove"], group = "change", conflicts_with_all = ["keep", "one_moment", "with_users", "with_settings"])]
    off: bool,
}

fn parse_count(text: &str) -> Result<u32, &'static str> {
    let count = text.parse().ok().filter(|it| *it > 0);
    count.ok_or("give a number of backups, such as 7; only an archive is kept for a time")
}

impl Create {
    pub(super) async fn run(self, global: &Global) -> Result<(), Failure> {
        let (cluster, url) = (
            Cluster::new(global.link()),
            Location::parse_url(&self.place.url)?,
        );
        let request = StartRequest {
            url: url.clone(),
            is_one_moment: self.one_moment,
            with_users: self.parts.with_users,
            with_settings: self.parts.with_settings,
            only_checks: false,
            key_id: Keys::load()?.first_id(),
            skips_unavailable: self.skip_unavailable,
            ..StartRequest::default()
        };
        let (store, pb::Progress { id, key_id, .. }) = cluster.start(&request).await?;
        // A store of 0.1.4 names no key.
        let keys = KeyIds::of([key_id, request.key_id]);
        if !self.wait {
            let sentence = format!(
                "store {store} has begun backup {id}, {keys}; `backup list {url}` shows it once it is \
                 complete"
            );
            global.show(
                &json!({"id": id, "url": url, "store_id": store, "key_ids": keys}),
                &sentence,
            );
            return Ok(());
        }
        let bar = Progress::new(Some(0));
        let watched = follow_progress(&cluster, store, &id, &bar, global.timeout).await;
        let (seconds, done) = (bar.finish().as_secs_f64(), watched?);
        let missing: Vec<_> = done
            .missing
            .iter()
            .map(|it| KeyRange::new(&it.start_key, &it.end_key))
            .collect();
        let outcome = json!({
            "missing": missing,
            "id": id, "url": url, "store_id": store, "keys": done.keys, "regions": done.regions,
            "regions_unchanged": done.regions_unchanged, "written_bytes": done.written_bytes,
            "pause_us": done.pause_us, "seconds": seconds, "key_ids": keys,
        });
        let sentence = format!(
            "backup {id} is {}: {} in {} regions, {} of them unchanged; wrote {} in \
             {seconds:.1} s, {keys}{}",
            if missing.is_empty() {
                "complete"
            } else {
                "partial"
            },
            format_count(done.keys, "key"),
            done.regions,
            done.regions_unchanged,
            format_size(done.written_bytes),
            describe_missing(&missing)
        );
        global.show(&outcome, &sentence);
        Ok(())
    }
}

pub(crate) async fn follow_progress(
    cluster: &Cluster,
    store: u64,
    id: &str,
    bar: &Progress,
    timeout: Option<Duration>,
) -> Result<pb::Progress, Failure> {
    const RESUME_HINT: &str = "the next `backup create` continues from the files that were written";
    let (begun, mut waits_for) = (Instant::now(), String::new());
    loop {
        let Some(now) = cluster.progress(store).await.ok().filter(|it| it.id == id) else {
            return Err(Failure::Unreachable(format!(
                "store {store} no longer reports on backup {id}: see `backup list`; {RESUME_HINT}"
            )));
        };
        bar.set((now.bytes_done, now.bytes), now.keys);
        if !now.error.is_empty() {
            return Err(Failure::Refused(format!(
                "{}\nthere is no backup {id}; {RESUME_HINT}",
                now.error
            )));
        } else if now.is_over {
            return Ok(now);
        } else if timeout.is_some_and(|timeout| begun.elapsed() > timeout) {
            return Err(Failure::Unreachable(format!(
                "backup {id} is still running in the background: see `backup list`"
            )));
        } else if !now.waits_for.is_empty() && now.waits_for != waits_for {
            waits_for = now.waits_for;
            output::print_note(&format!("trying again: {waits_for}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Schedule {
    pub(super) async fn run(self, global: &Global) -> Result<(), Failure> {
        let (cluster, url) = (Cluster::new(global.link()), self.url.as_deref());
        let url = url.map(Location::parse_url).transpose()?;
        match (&url, self.off) {
            (Some(url), false) => check_writable(&cluster, url).await?,
            (Some(url), true) => check_scheduled(&cluster, url).await?,
            (None, _) => {}
        }
        let schedule = BackupSchedule {
            url: url.filter(|_| !self.off).unwrap_or_default(),
            every_ms: u64::try_from(self.every.unwrap_or_default().as_millis()).unwrap_or(u64::MAX),
            keep: self.keep.unwrap_or(0),
            is_one_moment: self.one_moment,
            with_users: self.parts.with_users,
            with_settings: self.parts.with_settings,
            ..BackupSchedule::default()
        };
        let change = (self.off || self.url.is_some()).then_some(Change::Schedule(schedule));
        let answer = cluster
            .link()
            .call_until_answered(BackupsRequest {
                header: None,
                change,
            })
            .await?;
        let backups = Backups::of(answer.status);
        global.show(&backups, &backups.to_string());
        Ok(())
    }
}

/// Fails if the coordinating store cannot write to `url`. An unreachable store is not an error.
async fn check_writable(cluster: &Cluster, url: &str) -> Result<(), Failure> {
    let request = StartRequest {
        url: url.to_owned(),
        only_checks: true,
        key_id: Keys::load()?.first_id(),
        ..StartRequest::default()
    };
    match cluster.start_once(&request).await {
        Err(error @ Error::Refused(_)) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Fails if the current schedule is for a location other than `url`.
async fn check_scheduled(cluster: &Cluster, url: &str) -> Result<(), Failure> {
    let answer = cluster
        .link()
        .call_until_answered(BackupsRequest::default());
    match answer.await?.status.and_then(|status| status.schedule) {
        Some(schedule) if schedule.url != url => Err(Failure::Refused(format!(
            "the schedule is for {}, not for {url}: `backup schedule --off` ends it",
            schedule.url
        ))),
        _ => Ok(()),
    }
}
