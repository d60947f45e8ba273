//! The users and settings that a promotion applies.

use std::time::Duration;

use tinykv_archive::{Archive, Moment};
use tinykv_backup::Location;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;
use tinykv_proto::archive::{self as pb, Promotion, Record, Source};
use tinykv_proto::backup::Manifest;
use tinykv_proto::placement::{ArchiveRecordRequest, Configuration};

use super::super::archive::Options;
use super::super::configuration::{ConfigurationPlan, Parts};
use super::super::orders::Site;
use super::super::past;
use crate::command::security::auth::{await_revision, check_all_have_tls};
use crate::status::fetch_overview;

/// Maximum wait for the users and settings in an archive.
const READ_TIME_MAX: Duration = Duration::from_secs(10);

/// The changes of a promotion, which placement has checked.
#[derive(Debug, Default)]
pub(super) struct Adoption {
    choices: pb::Adoption,
    /// Whether the standby stores its primary's configuration.
    is_stored: bool,
    /// Otherwise, as after a primary of 0.1.4, the archive's is restored like a backup's.
    restoration: ConfigurationPlan,
}

impl Adoption {
    /// Prints the changes, and fails if the promotion has an obstacle. Changes nothing.
    pub(super) async fn plan(
        site: &Site,
        options: &Options,
        promotion: Promotion,
        global: &Global,
    ) -> Result<Adoption, Failure> {
        let choices = pb::Adoption {
            keeps_users: options.without_users,
            keeps_settings: options.without_settings,
            is_forced: promotion == Promotion::Forced,
            caller: String::new(),
        };
        let state = site.plan(choices.clone()).await?;
        let (record, plan) = (
            state.record.unwrap_or_default(),
            state.plan.unwrap_or_default(),
        );
        let Some(source) = &record.source else {
            return Ok(Adoption::default());
        };
        if !plan.obstacle.is_empty() {
            return Err(Failure::Refused(plan.obstacle));
        }
        let mut restoration = ConfigurationPlan::default();
        if !source.has_configuration {
            restoration = plan_restoration(&record, source, options, global).await?;
        } else if options.with_users && !plan.has_users {
            return Err(lacks("users"));
        } else if options.with_settings && !plan.has_settings {
            return Err(lacks("settings"));
        } else if plan.enables_authentication {
            check_all_have_tls(global).await?;
        }
        let lines = plan.changes.iter().chain(&restoration.changes);
        lines
            .chain(&plan.warnings)
            .for_each(|it| output::print_note(it));
        Ok(Adoption {
            choices: pb::Adoption {
                caller: plan.caller,
                ..choices
            },
            is_stored: source.has_configuration,
            restoration,
        })
    }

    /// Applies the changes, and waits until the processes enforce the grants. Returns the choices with which
    /// the coordinator applies those of later batches.
    pub(super) async fn apply(self, site: &Site, global: &Global) -> Result<pb::Adoption, Failure> {
        self.restoration.apply(true, global).await?;
        if self.is_stored {
            let request = ArchiveRecordRequest {
                adoption: Some(self.choices.clone()),
                adopts: true,
                ..ArchiveRecordRequest::default()
            };
            let plan = site.cluster.archive_record(request).await?.plan;
            let revision = plan.unwrap_or_default().policy_revision;
            await_revision(&fetch_overview(&global.link()).await?, revision, global).await;
        }
        Ok(self.choices)
    }
}

/// Plans to add the users and settings that the archive has.
async fn plan_restoration(
    record: &Record,
    source: &Source,
    options: &Options,
    global: &Global,
) -> Result<ConfigurationPlan, Failure> {
    let read = tokio::time::timeout(READ_TIME_MAX, read_configuration(record, source)).await;
    let saved = read.ok().and_then(Result::ok).flatten().unwrap_or_default();
    let parts = Parts {
        with_users: options.with_users || !options.without_users && !saved.users.is_empty(),
        with_settings: options.with_settings
            || !options.without_settings && !saved.settings.is_empty(),
    };
    if !parts.with_users && !options.without_users {
        if saved.requires_authentication {
            return Err(lacks("users").with_line(
                "its primary requires authentication: --without-users keeps this cluster's own users",
            ));
        }
        output::print_note(
            "no users of the primary are available, so this cluster keeps its own, and its own choice of authentication",
        );
    }
    let saved = Manifest {
        configuration: Some(saved),
        ..Manifest::default()
    };
    let plan = parts.plan(&saved, global).await;
    plan.map_err(|it| {
        it.with_line("--without-users and --without-settings keep this cluster's own")
    })
}

async fn read_configuration(
    record: &Record,
    source: &Source,
) -> Result<Option<Configuration>, Failure> {
    let archive = Archive::open(Location::open(&source.url)?).await?;
    let batch = match source.until {
        0 => archive.batch_numbers(record.batch).await?.pop(),
        until => Some(past::find(&archive, Moment::Cut(until)).await?.batch),
    };
    past::configuration(&archive, batch.unwrap_or(record.batch)).await
}

fn lacks(part: &str) -> Failure {
    Failure::Refused(format!(
        "the archive has no {part}: it was written without them"
    ))
}
