//! `backup schedule`. An option that is not given keeps its value.

use std::num::NonZeroUsize;
use std::time::Duration;

use clap::ArgGroup;
use tinykv_backup::{Cluster, Error, Keys, Location, Removal};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::format_count;
use tinykv_keys::cluster_version::SCHEDULE_OPTIONS_FROM;
use tinykv_proto::backup::StartRequest;
use tinykv_proto::placement::backups_request::Change;
use tinykv_proto::placement::{BackupSchedule, BackupStatus, BackupsRequest};

use super::contents::{Choices, Contents};
use crate::status::Backups;

#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("change").multiple(true).args(["every", "keep", "off"]).args(Contents::FLAGS))]
pub(crate) struct Schedule {
    /// Backup location [default: as before]
    #[arg(requires = "change")]
    url: Option<String>,
    /// Interval between backups, such as 30m, 6h or 1d; each change starts a backup [default: as before]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    every: Option<Duration>,
    /// Number of backups to keep at the location, scheduled or not, or `all` [default: as before, at first all]
    #[arg(long, visible_alias = "keep-last", value_name = "N", value_parser = parse_count)]
    keep: Option<u32>,
    #[command(flatten)]
    contents: Contents,
    /// Confirm that --keep removes existing backups
    #[arg(long)]
    yes: bool,
    /// Turn off the schedule
    #[arg(long, aliases = ["end", "remove"], conflicts_with_all = ["every", "keep"], conflicts_with_all = Contents::FLAGS)]
    off: bool,
}

/// Parses a number of backups. All are 0.
fn parse_count(text: &str) -> Result<u32, &'static str> {
    if text == "all" {
        return Ok(0);
    }
    let count = text.parse().ok().filter(|it| *it > 0);
    count.ok_or("give a number of backups, such as 7; only an archive is kept for a time")
}

impl Schedule {
    pub(super) async fn run(self, global: &Global) -> Result<(), Failure> {
        let url = self.url.as_deref().map(Location::parse_url).transpose()?;
        let cluster = Cluster::new(global.link());
        let mut status = call(&cluster, None).await?;
        let earlier = status.schedule.clone().unwrap_or_default();
        if self.off {
            check_scheduled(&earlier, url.as_deref())?;
            status = call(&cluster, Some(BackupSchedule::default())).await?;
        } else if self.every.is_some() || self.keep.is_some() || self.contents.is_given() {
            let next = self.next(&cluster, url, &earlier).await?;
            check_writable(&cluster, &next.url).await?;
            if !self.yes && keeps_fewer(&next, &earlier) {
                check_removes_nothing(&next).await?;
            }
            status = call(&cluster, Some(next)).await?;
        }
        let backups = Backups::of(Some(status));
        global.show(&backups, &backups.to_string());
        Ok(())
    }

    /// Returns the schedule with the given options. `earlier` is empty if there is none.
    async fn next(
        &self,
        cluster: &Cluster,
        url: Option<String>,
        earlier: &BackupSchedule,
    ) -> Result<BackupSchedule, Failure> {
        if earlier.url.is_empty() && (url.is_none() || self.every.is_none()) {
            return Err(Failure::Refused(
                "there is no schedule yet: give a URL and --every".to_owned(),
            ));
        }
        let choices = self.contents.choices(earlier.into());
        if choices != Choices::default() {
            // Placement of 0.1.5 would ignore them.
            let subject = "schedules with --per-region, --without-users or --without-settings";
            cluster
                .require_version(SCHEDULE_OPTIONS_FROM, subject)
                .await?;
        }
        let to_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Ok(BackupSchedule {
            url: url.unwrap_or_else(|| earlier.url.clone()),
            every_ms: self.every.map_or(earlier.every_ms, to_ms),
            keep: self.keep.unwrap_or(earlier.keep),
            is_per_region: choices.is_per_region,
            without_users: choices.without_users,
            without_settings: choices.without_settings,
            // Placement of 0.1.5 stores these instead.
            is_one_moment: !choices.is_per_region,
            with_users: !choices.without_users,
            with_settings: !choices.without_settings,
        })
    }
}

/// Sets the schedule if one is given, and returns the status.
async fn call(cluster: &Cluster, next: Option<BackupSchedule>) -> Result<BackupStatus, Failure> {
    let request = BackupsRequest {
        header: None,
        change: next.map(Change::Schedule),
    };
    let answer = cluster.link().call_until_answered(request).await?;
    Ok(answer.status.unwrap_or_default())
}

/// Returns whether `next` can remove a backup that `earlier` would have kept.
fn keeps_fewer(next: &BackupSchedule, earlier: &BackupSchedule) -> bool {
    let is_covered = next.url == earlier.url && (1..=next.keep).contains(&earlier.keep);
    next.keep > 0 && !is_covered
}

/// Fails unless the schedule's first backup leaves all existing ones.
async fn check_removes_nothing(schedule: &BackupSchedule) -> Result<(), Failure> {
    let BackupSchedule { url, keep, .. } = schedule;
    let removed = async {
        let place = Location::open(url)?;
        // The new backup is one of those that are kept.
        match NonZeroUsize::new(*keep as usize - 1) {
            Some(others) => Ok(place.plan_removal(&Removal::AllBut(others)).await?.backups),
            None => place.backup_ids().await,
        }
    };
    let problem = match removed.await {
        Ok(ids) if ids.is_empty() => return Ok(()),
        Ok(ids) => format!(
            "would remove {}",
            format_count(ids.len() as u64, "existing backup")
        ),
        Err(error) => format!("may remove existing backups, which cannot be listed ({error})"),
    };
    Err(Failure::Refused(format!(
        "keeping {keep} at {url} {problem}: confirm it with --yes"
    )))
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

/// Fails if a URL is given, and there is a schedule for another location.
fn check_scheduled(schedule: &BackupSchedule, url: Option<&str>) -> Result<(), Failure> {
    match url {
        Some(url) if !schedule.url.is_empty() && schedule.url != url => {
            Err(Failure::Refused(format!(
                "the schedule is for {}, not for {url}: `backup schedule --off` ends it",
                schedule.url
            )))
        }
        _ => Ok(()),
    }
}
