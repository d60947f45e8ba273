//! The backup schedule and the latest backup results.

use std::fmt;

use serde::Serialize;
use tinykv_console::output::format_duration;
use tinykv_proto::placement::{BackupSchedule, BackupStatus};

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Backups {
    schedule: Option<Schedule>,
    completed_age_ms: Option<u64>,
    verified_age_ms: Option<u64>,
    /// The error of the last backup, if it failed.
    pub(crate) error: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
struct Schedule {
    url: String,
    every_ms: u64,
    keep: Option<u32>,
    is_one_moment: bool,
    with_users: bool,
    with_settings: bool,
}

impl Backups {
    pub(crate) fn of(status: Option<BackupStatus>) -> Backups {
        let status = status.unwrap_or_default();
        let schedule = |BackupSchedule {
                            url,
                            every_ms,
                            keep,
                            is_one_moment,
                            with_users,
                            with_settings,
                            ..
                        }| Schedule {
            url,
            every_ms,
            keep: (keep > 0).then_some(keep),
            is_one_moment,
            with_users,
            with_settings,
        };
        Backups {
            schedule: status.schedule.map(schedule),
            completed_age_ms: status.completed_age_ms,
            verified_age_ms: status.verified_age_ms,
            error: Some(status.error).filter(|error| !error.is_empty()),
        }
    }
}

/// Names the parts that a backup has besides its keys.
pub(crate) fn describe_parts(users: bool, settings: bool) -> Option<&'static str> {
    match (users, settings) {
        (true, true) => Some("users and settings"),
        (true, false) => Some("users"),
        (false, true) => Some("settings"),
        (false, false) => None,
    }
}

impl fmt::Display for Backups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (
            self.completed_age_ms.map(format_duration),
            self.verified_age_ms.map(format_duration),
        ) {
            (None, _) => write!(f, "backups: none")?,
            (Some(newest), None) => {
                write!(f, "backups: the newest is {newest} old, none is verified")?
            }
            (Some(newest), Some(verified)) => write!(
                f,
                "backups: the newest is {newest} old, the newest verified one {verified}"
            )?,
        }
        match &self.schedule {
            None => write!(f, "; no schedule")?,
            Some(Schedule {
                url,
                every_ms,
                keep,
                is_one_moment,
                with_users,
                with_settings,
            }) => {
                let keep = keep.map_or("all".to_owned(), |keep| keep.to_string());
                write!(
                    f,
                    "; every {} to {url}, keeping {keep}",
                    format_duration(*every_ms)
                )?;
                if !is_one_moment {
                    write!(f, ", per region")?;
                }
                if let Some(parts) = describe_parts(*with_users, *with_settings) {
                    write!(f, ", with {parts}")?;
                }
            }
        }
        self.error
            .iter()
            .try_for_each(|error| write!(f, "\n  ! the last backup failed: {error}"))
    }
}
