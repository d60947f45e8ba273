//! The schedule of backups and their latest results.
//!
//! A cluster that refuses clients cannot be backed up. Its schedule is paused until a promotion.

use tinykv_keys::cluster_version::SCHEDULE_OPTIONS_FROM;
use tinykv_proto::pdpb::ErrorType;
use tinykv_proto::placement::backups_request::Change;
use tinykv_proto::placement::{BackupSchedule, BackupStatus, BackupsRequest, BackupsResponse};
use tokio::sync::Mutex;
use tonic::Status;

use super::error_header;
use super::local_member::LocalMember;
use crate::archive::refuses_clients;
use crate::state::{Backups, Command, State};

/// Delay before a failed scheduled backup is retried, unless the schedule's interval is shorter.
const RETRY_MS: u64 = 60_000;

/// Maximum length of a URL in bytes, and of an error message in characters.
const TEXT_MAX: usize = 2048;

/// The handler for the record of backups.
pub(super) struct BackupService {
    member: LocalMember,
    /// Serializes changes to the record, because each builds on the previous one.
    record_lock: Mutex<()>,
}

impl BackupService {
    pub(super) fn new(member: LocalMember) -> BackupService {
        BackupService {
            member,
            record_lock: Mutex::default(),
        }
    }

    pub(super) async fn change_backups(
        &self,
        request: BackupsRequest,
    ) -> Result<BackupsResponse, Status> {
        self.member.require_leadership().await?;
        let mut header = self.member.operator_header(request.header.as_ref())?;
        let now_ms = self.member.group().time_ms();
        if let Some(change) = request.change {
            let _turn = self.record_lock.lock().await;
            let next = apply_change(&self.member.group().state().read(), change, now_ms);
            header = match next {
                Ok(next) => {
                    self.member
                        .change(header, &Command::SetBackups(next))
                        .await?
                }
                Err(sentence) => error_header(header, ErrorType::InvalidValue, sentence),
            };
        }
        let status = status(&self.member.group().state().read(), now_ms);
        Ok(BackupsResponse {
            header: Some(header),
            status: Some(status),
        })
    }
}

pub(super) fn status(state: &State, now_ms: u64) -> BackupStatus {
    let (backups, is_paused) = (state.backups(), refuses_clients(state));
    let [is_one_moment, with_users, with_settings] = contents(backups);
    let schedule = (!backups.url.is_empty()).then(|| BackupSchedule {
        url: backups.url.clone(),
        every_ms: backups.every_ms,
        keep: backups.keep,
        is_one_moment,
        with_users,
        with_settings,
        is_per_region: backups.is_per_region,
        without_users: backups.without_users,
        without_settings: backups.without_settings,
    });
    let age = |at_ms| (at_ms > 0).then(|| now_ms.saturating_sub(at_ms));
    BackupStatus {
        is_due: schedule.is_some() && !is_paused && backups.due_ms <= now_ms,
        schedule,
        completed_age_ms: age(backups.completed_ms),
        verified_age_ms: age(backups.verified_ms),
        error: if is_paused {
            String::new()
        } else {
            backups.error.clone()
        },
    }
}

/// Returns whether scheduled backups are of one moment, have users, and have settings.
fn contents(backups: &Backups) -> [bool; 3] {
    [
        !backups.is_per_region,
        !backups.without_users,
        !backups.without_settings,
    ]
}

fn apply_change(state: &State, change: Change, now_ms: u64) -> Result<Backups, String> {
    let mut next = state.backups().clone();
    match change {
        Change::Schedule(BackupSchedule {
            url,
            every_ms,
            keep,
            is_per_region,
            without_users,
            without_settings,
            ..
        }) => {
            if url.len() > TEXT_MAX || !url.is_empty() && every_ms < 1_000 {
                return Err(format!(
                    "a schedule needs an interval of at least 1s and a URL of at most {TEXT_MAX} bytes"
                ));
            }
            let has_option = is_per_region || without_users || without_settings;
            if has_option && state.cluster_version() < SCHEDULE_OPTIONS_FROM {
                return Err(format!(
                    "a schedule with --per-region, --without-users or --without-settings needs \
                     cluster version {SCHEDULE_OPTIONS_FROM}: run `tinykv-ctl config set \
                     cluster_version {SCHEDULE_OPTIONS_FROM}`"
                ));
            }
            next = Backups {
                url,
                every_ms,
                keep,
                is_per_region,
                without_users,
                without_settings,
                due_ms: 0,
                error: String::new(),
                ..next
            };
            if !next.url.is_empty() {
                next.former_flags = contents(&next);
            }
        }
        // A switch-over has interrupted this backup, which stays due.
        Change::Result(result) if !result.error.is_empty() && refuses_clients(state) => {}
        Change::Result(result) => {
            if result.error.is_empty() {
                next.completed_ms = next.completed_ms.max(result.at_ms);
            }
            if result.url == next.url {
                next.due_ms = if result.error.is_empty() {
                    result.at_ms.saturating_add(next.every_ms)
                } else {
                    now_ms + next.every_ms.min(RETRY_MS)
                };
            }
            next.error = result.error.chars().take(TEXT_MAX).collect();
        }
        Change::Loss(loss) => {
            if loss.lost_ms.contains(&next.completed_ms) {
                next.completed_ms = loss.completed_ms;
            }
            if loss.lost_ms.contains(&next.verified_ms) {
                next.verified_ms = loss.verified_ms;
            }
            // The verified backup may be in another place.
            next.completed_ms = next.completed_ms.max(next.verified_ms);
        }
        Change::VerifiedMs(at_ms) => next.verified_ms = next.verified_ms.max(at_ms.min(now_ms)),
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(version: u32, backups: Backups) -> State {
        let mut state = State::default();
        let raise = Command::RaiseClusterVersion {
            version,
            members: Vec::new(),
            stores: Vec::new(),
        };
        state.apply(raise, &mut Vec::new());
        state.apply(Command::SetBackups(backups), &mut Vec::new());
        state
    }

    #[test]
    fn a_stored_schedule_without_options_includes_everything() {
        let stored = Backups {
            url: "/backups".to_owned(),
            ..Backups::default()
        };
        let schedule = status(&state(9, stored), 0).schedule;
        let contents = schedule.map(|it| [it.is_one_moment, it.with_users, it.with_settings]);
        assert_eq!(contents, Some([true; 3]));
    }

    #[test]
    fn only_the_options_of_a_schedule_need_version_10() {
        let change = |version, is_per_region| {
            let schedule = BackupSchedule {
                url: "/backups".to_owned(),
                every_ms: 1_000,
                is_per_region,
                ..BackupSchedule::default()
            };
            let state = state(version, Backups::default());
            let next = apply_change(&state, Change::Schedule(schedule), 0).ok();
            next.map(|it| (it.is_per_region, it.former_flags))
        };
        assert_eq!(change(9, false), Some((false, [true; 3])));
        assert_eq!(change(9, true), None);
        assert_eq!(change(10, true), Some((true, [false, true, true])));
    }
}
