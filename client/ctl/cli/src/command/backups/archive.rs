//! `archive`: starts, stops, shows and verifies the continuous backup.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::json;
use tinykv_archive::{Archive, Findings, orders};
use tinykv_backup::Location;
use tinykv_backup::manifest::{self, format_time};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, format_count};
use tinykv_console::progress::Progress;
use tinykv_placement::archive::ArchiveSummary;
use tinykv_proto::archive::{Inspect, Role, Target};

use super::backup::with_read_protection;
use super::configuration::Parts;
use super::orders::Site;
use super::past;
use crate::status::describe_archive;

/// The shortest history. A base is written at least this often.
const KEEP_MIN: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ArchiveCommand {
    /// Archive every write from now on, or change the options of the archive
    Start {
        /// A directory shared by all stores, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH
        url: String,
        #[command(flatten)]
        retention: Retention,
        #[command(flatten)]
        parts: Parts,
        /// Wait until the archive can be restored
        #[arg(long)]
        wait: bool,
    },
    /// Stop archiving; the files stay
    Stop,
    /// Show the times that can be restored; exit code 1 if something is wrong
    Status {
        /// Read this archive instead of asking the cluster
        url: Option<String>,
    },
    /// Read every file, and rebuild the newest state in a temporary cluster on this machine
    Verify {
        /// The archive
        url: String,
    },
    /// Refuse all clients, archive the last writes, and become a standby
    SwitchOver {
        /// Confirm that this cluster stops serving
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Retention {
    /// Keep at least this much history, such as 36h or 30d
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = humantime::parse_duration, requires = "url")]
    keep: Duration,
}

impl Retention {
    pub(super) fn target(&self, url: &str, parts: &Parts) -> Result<Target, Failure> {
        if self.keep < KEEP_MIN {
            return Err(Failure::Refused(format!(
                "--keep must be at least {KEEP_MIN:?}"
            )));
        }
        Ok(Target {
            url: Location::parse_url(url)?,
            keep_ms: u64::try_from(self.keep.as_millis()).unwrap_or(u64::MAX),
            with_users: parts.with_users,
            with_settings: parts.with_settings,
        })
    }
}

impl ArchiveCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let site = Site::connect(global.link());
        match self {
            ArchiveCommand::Start {
                url,
                retention,
                parts,
                wait,
            } => {
                let (target, site) = (retention.target(&url, &parts)?, site.await?);
                orders::start(&mut site.record().await?, &target)?;
                site.prepare_target(&target.url).await?;
                site.order(&|it| orders::start(it, &target)).await?;
                site.wait_until(global.timeout, &|it| !wait || it.restorable_from > 0)
                    .await?;
                show_status(&site, global).await
            }
            ArchiveCommand::Stop => {
                let site = site.await?;
                if site.record().await?.revision > 0 {
                    site.order(&orders::stop).await?;
                    site.wait_until(global.timeout, &|it| it.is_entered).await?;
                }
                show_status(&site, global).await
            }
            ArchiveCommand::Status { url: None } => show_status(&site.await?, global).await,
            ArchiveCommand::Status { url: Some(url) } => {
                show_periods(&Archive::open(Location::open(&url)?).await?, global).await
            }
            ArchiveCommand::Verify { url } => {
                let archive = Archive::open(Location::open(&url)?).await?;
                with_read_protection(&archive.place, verify(&archive, global)).await
            }
            ArchiveCommand::SwitchOver { yes } => switch_over(&site.await?, yes, global).await,
        }
    }
}

/// Shows the state of the cluster's archive or standby, and fails if it has a problem.
pub(super) async fn show_status(site: &Site, global: &Global) -> Result<(), Failure> {
    let state = site.state().await?;
    let Some(summary) = ArchiveSummary::new(&state.record.unwrap_or_default(), state.time_ms)
    else {
        global.show(
            &json!({"role": "primary", "url": null}),
            "this cluster is a primary without an archive",
        );
        return Ok(());
    };
    global.show(&summary, &describe_archive(&summary));
    summary
        .error
        .map_or(Ok(()), |error| Err(Failure::Refused(error)))
}

async fn show_periods(archive: &Archive, global: &Global) -> Result<(), Failure> {
    let mut periods = Vec::new();
    for window in archive.catalog().await?.windows() {
        periods.push(
            [
                window.bases[0].timestamp,
                archive.last_cut(window.end).await?.timestamp,
            ]
            .map(format_time),
        );
    }
    if periods.is_empty() {
        return Err(Failure::Refused(format!(
            "{} has no complete base",
            archive.place.url()
        )));
    }
    let lines = Vec::from_iter(
        periods
            .iter()
            .map(|[from, to]| format!("restorable from {from} to {to}")),
    );
    let periods = Vec::from_iter(
        periods
            .iter()
            .map(|[from, to]| json!({"from": from, "to": to})),
    );
    global.show(
        &json!({"url": archive.place.url(), "periods": periods}),
        &lines.join("\n"),
    );
    Ok(())
}

async fn verify(archive: &Archive, global: &Global) -> Result<(), Failure> {
    let bar = Mutex::new(Progress::new(None));
    let findings = archive.verify(&|bytes| bar.lock().advance(bytes, 0)).await;
    bar.into_inner().finish();
    let Findings { damage, new_series } = findings?;
    for (cut, reason) in &new_series {
        let time = format_time(cut.timestamp);
        let separator = if reason.is_empty() { "" } else { ": " };
        output::print_note(&format!("a gap ends at {time}{separator}{reason}"));
    }
    damage
        .iter()
        .for_each(|it| output::print_note(&it.to_string()));
    if !damage.is_empty() {
        return Err(Failure::Refused(format!(
            "found {}: `archive status {}` lists the times that remain",
            format_count(damage.len() as u64, "damaged file"),
            archive.place.url()
        )));
    }
    let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let dir = tempfile::Builder::new()
        .prefix("tinykv-verify-")
        .permissions(private)
        .tempdir();
    let dir = dir.map_err(|error| {
        Failure::Refused(format!("cannot create a temporary directory: {error}"))
    })?;
    let place = Location::open(&dir.path().to_string_lossy())?;
    let backup = Box::pin(past::back_up(
        archive,
        archive.find(None).await?,
        Bytes::new(),
        &place,
    ))
    .await?;
    let (time, keys) = (
        format_time(backup.timestamp),
        manifest::files(&backup).map(|it| it.keys).sum(),
    );
    global.show(
        &json!({"time": time, "keys": keys, "gaps": new_series.len()}),
        &format!(
            "all files are whole, and the state of {time} restores with {}",
            format_count(keys, "key")
        ),
    );
    Ok(())
}

async fn switch_over(site: &Site, is_confirmed: bool, global: &Global) -> Result<(), Failure> {
    let mut record = site.record().await?;
    orders::switch_over(&mut record)?;
    if !is_confirmed {
        return Err(Failure::Refused(
            "this cluster would refuse all clients: confirm it with --yes".to_owned(),
        ));
    }
    if let Some(target) = record.target {
        site.inspect(
            &target.url,
            Inspect {
                writes: true,
                ..Inspect::default()
            },
        )
        .await?;
    }
    site.order(&orders::switch_over).await?;
    if site
        .wait_until(global.timeout, &|it| it.role() != Role::SwitchingOver)
        .await?
        .role()
        != Role::Standby
    {
        return Err(Failure::Refused(
            "a cluster was promoted before the last writes were archived".to_owned(),
        ));
    }
    global.show(
        &json!({"role": "standby"}),
        "all writes are archived, and this cluster is a standby: promote the other one",
    );
    Ok(())
}
