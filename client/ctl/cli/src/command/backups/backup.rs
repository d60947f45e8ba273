//! `backup`: defines the subcommands and implements those that only list, show or delete backups.

mod contents;
mod create;
mod follow;
mod schedule;
mod verify;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use serde::Serialize;
use serde_json::json;
use tinykv_backup::{Location, Removal, manifest};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output, format_count, format_size};
use tinykv_proto::backup::{File, Manifest};
use tinykv_records::text::{KeyRange, escaped, truncate_key};

use super::encryption::{KeyIds, warn_if_plain};
use crate::status::describe_parts;

pub(super) use follow::{Backup, Goal};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum BackupCommand {
    /// Create a backup of all keys, users and settings; the files of unchanged regions are reused
    Create(create::Create),
    /// List the backups at a location, oldest first
    List(Url),
    /// Show a backup and its files
    Show(BackupSelector),
    /// Restore a backup into a temporary cluster on this machine, and compare every key
    Verify(BackupSelector),
    /// Delete backups, and the files that no remaining backup references
    Delete {
        #[command(flatten)]
        removing: RemoveArgs,
        /// Backup ids, as shown by `backup list`
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
    /// Delete all but the newest backups, and the files that no remaining backup references
    #[command(visible_alias = "prune")]
    Keep {
        #[command(flatten)]
        removing: RemoveArgs,
        /// Number of backups to keep
        #[arg(long, value_name = "N")]
        last: NonZeroUsize,
    },
    /// Show, set or turn off the backup schedule; an option that is not given keeps its value
    Schedule(schedule::Schedule),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Url {
    /// Backup location: a directory shared by all stores, s3://BUCKET/PATH, gs://BUCKET/PATH or
    /// az://CONTAINER/PATH
    url: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct BackupSelector {
    #[command(flatten)]
    place: Url,
    /// Backup id, as shown by `backup list` [default: the newest]
    id: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    place: Url,
    /// Confirm the removal
    #[arg(long)]
    yes: bool,
    /// Only show what would be removed
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Serialize)]
struct Summary {
    id: String,
    time: String,
    cluster_id: u64,
    regions: usize,
    keys: u64,
    /// Total size of the keys and values.
    bytes: u64,
    stored_bytes: u64,
    written_bytes: u64,
    is_one_moment: bool,
    with_users: bool,
    with_settings: bool,
    is_encrypted: bool,
    /// The keys that a restore needs.
    key_ids: KeyIds,
    is_verified: bool,
    /// Whether one of the backup's files was found damaged and has not been rewritten since.
    is_damaged: bool,
    /// The ranges that a partial backup lacks.
    missing: Vec<KeyRange>,
}

impl BackupCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            BackupCommand::Create(create) => create.run(global).await,
            BackupCommand::Schedule(schedule) => schedule.run(global).await,
            BackupCommand::List(place) => list(&Location::open(&place.url)?, global).await,
            BackupCommand::Show(chosen) => show(&chosen, global).await,
            BackupCommand::Verify(chosen) => verify::run(&chosen, global).await,
            BackupCommand::Delete { removing, ids } => {
                removing.run(Removal::Named(ids), global).await
            }
            BackupCommand::Keep { removing, last } => {
                removing.run(Removal::AllBut(last), global).await
            }
        }
    }
}

impl BackupSelector {
    pub(super) fn url(&self) -> &str {
        &self.place.url
    }

    pub(crate) async fn open(&self) -> Result<(Location, Manifest), Failure> {
        let place = Location::open(&self.place.url)?;
        let manifest = place.manifest(self.id.as_deref()).await?;
        Ok((place, manifest))
    }
}

/// Runs `work` while the backups in `place` are protected from removal. Warns and continues if they
/// cannot be protected.
pub(crate) async fn with_read_protection(
    place: &Location,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    warn_if_plain(place).await?;
    let unprotected = |error| {
        output::print_note(&format!(
            "this backup is not protected from removal while it is read: {error}"
        ));
    };
    place.while_reading(unprotected, Box::pin(work)).await?
}

impl RemoveArgs {
    async fn run(self, removal: Removal, global: &Global) -> Result<(), Failure> {
        let place = Location::open(&self.place.url)?;
        let (verb, pruned) = if self.yes && !self.dry_run {
            ("removed", place.remove(&removal).await?)
        } else {
            ("would remove", place.plan_removal(&removal).await?)
        };
        let (backups, files) = (
            format_count(pruned.backups.len() as u64, "backup"),
            pruned.files.len() as u64,
        );
        let sentence = format!(
            "{verb} {backups} and {} of {}",
            format_count(files, "file"),
            format_size(pruned.bytes)
        );
        if !self.yes && !self.dry_run {
            return Err(Failure::Refused(format!(
                "this {sentence}: confirm it with --yes"
            )));
        }
        if !self.dry_run
            && let Err(error) = place.report_loss(&pruned.backups, &global.link()).await
        {
            output::print_note(&format!("`status` may still count these backups: {error}"));
        }
        let outcome = json!({"backups": pruned.backups, "files": files, "bytes": pruned.bytes, "dry_run": self.dry_run});
        global.show(&outcome, &sentence);
        Ok(())
    }
}

impl Summary {
    fn of(backup: &Manifest, verified: &[String], damaged: &BTreeSet<String>) -> Summary {
        let is_damaged = manifest::files(backup).any(|file| damaged.contains(&file.sha256));
        let (id, sum) = (manifest::id(backup.timestamp), |of: fn(&File) -> u64| {
            manifest::files(backup).map(of).sum()
        });
        Summary {
            time: manifest::format_time(backup.timestamp),
            cluster_id: backup.cluster_id,
            regions: backup.parts.len(),
            keys: sum(|file| file.keys),
            bytes: sum(|file| file.bytes),
            stored_bytes: sum(|file| file.size),
            written_bytes: backup.written_bytes,
            is_one_moment: backup.is_one_moment,
            with_users: backup.configuration.iter().any(|it| !it.users.is_empty()),
            with_settings: backup
                .configuration
                .iter()
                .any(|it| !it.settings.is_empty()),
            is_encrypted: backup.key_id != 0,
            key_ids: KeyIds::of(
                manifest::files(backup)
                    .map(|it| it.key_id)
                    .chain([backup.key_id]),
            ),
            is_verified: verified.contains(&id) && !is_damaged,
            is_damaged,
            missing: missing_ranges(backup),
            id,
        }
    }
}

/// Returns the ranges that a partial backup lacks.
pub(super) fn missing_ranges(backup: &Manifest) -> Vec<KeyRange> {
    manifest::missing(backup)
        .iter()
        .map(|it| KeyRange::new(it.start, it.end))
        .collect()
}

/// Returns a line for each missing range, each after a line break.
pub(super) fn describe_missing(missing: &[KeyRange]) -> String {
    missing
        .iter()
        .map(|keys| format!("\nit lacks the {keys}"))
        .collect::<Vec<_>>()
        .concat()
}

async fn list(place: &Location, global: &Global) -> Result<(), Failure> {
    let (ids, verified) = (place.backup_ids().await?, place.verified_ids().await?);
    let damaged = place.damaged_files().await?;
    let (mut summaries, mut outcome) = (Vec::new(), Ok(()));
    for id in ids {
        match place.manifest(Some(&id)).await {
            Ok(backup) => summaries.push(Summary::of(&backup, &verified, &damaged)),
            Err(error) => outcome = Err(error.into()),
        }
    }
    print(global.output(), &summaries);
    outcome
}

async fn show(chosen: &BackupSelector, global: &Global) -> Result<(), Failure> {
    let (place, backup) = chosen.open().await?;
    let summary = Summary::of(
        &backup,
        &place.verified_ids().await?,
        &place.damaged_files().await?,
    );
    let files = manifest::files(&backup).map(|file| FileRow {
        id: file.sha256.clone(),
        family: file.family().as_str_name().to_lowercase(),
        first_key: escaped(&file.first_key),
        last_key: escaped(&file.last_key),
        keys: file.keys,
        stored_bytes: file.size,
    });
    let files: Vec<_> = files.collect();
    if global.output() == Output::Json {
        output::print_json(&json!({"backup": summary, "files": files}));
        return Ok(());
    }
    print(Output::Table, &[summary]);
    output::print_line("");
    output::list(
        Output::Table,
        &files,
        &["file", "family", "first key", "last key", "keys", "stored"],
        |it| {
            vec![
                format!("{:.12}", it.id),
                it.family.clone(),
                truncate_key(&it.first_key),
                truncate_key(&it.last_key),
                it.keys.to_string(),
                format_size(it.stored_bytes),
            ]
        },
    );
    Ok(())
}

#[derive(Debug, Serialize)]
struct FileRow {
    id: String,
    family: String,
    first_key: String,
    last_key: String,
    keys: u64,
    stored_bytes: u64,
}

fn print(output: Output, summaries: &[Summary]) {
    let word = |is: bool| if is { "yes" } else { "no" }.to_owned();
    output::list(
        output,
        summaries,
        &[
            "id",
            "keys",
            "data",
            "stored",
            "written",
            "includes",
            "one moment",
            "encryption key",
            "verified",
        ],
        |it| {
            vec![
                it.id.clone(),
                it.keys.to_string(),
                format_size(it.bytes),
                format_size(it.stored_bytes),
                format_size(it.written_bytes),
                describe_parts(it.with_users, it.with_settings)
                    .unwrap_or("-")
                    .to_owned(),
                word(it.is_one_moment),
                if it.is_encrypted {
                    it.key_ids.list()
                } else {
                    "none".to_owned()
                },
                if it.is_damaged {
                    "DAMAGED".to_owned()
                } else {
                    word(it.is_verified)
                },
            ]
        },
    );
    for it in summaries
        .iter()
        .filter(|it| output == Output::Table && !it.missing.is_empty())
    {
        output::print_line(&format!(
            "backup {} is partial:{}",
            it.id,
            describe_missing(&it.missing)
        ));
    }
}
