//! `archive`: starts, stops, shows and verifies the continuous backup.

mod lifecycle;
mod options;

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::json;
use tinykv_archive::periods::wall_ms;
use tinykv_archive::{Archive, Findings, Moment};
use tinykv_backup::Location;
use tinykv_backup::manifest::{self, format_ms};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, format_count};
use tinykv_console::progress::Progress;
use tinykv_placement::archive::ArchiveSummary;

use super::backup::with_read_protection;
use super::encryption::KeyIds;
use super::orders::Site;
use super::past;
use crate::status::describe_archive;

pub(super) use options::Options;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ArchiveCommand {
    /// Archive every write from now on, or change the options of the archive
    Start(lifecycle::Start),
    /// Archive the last writes, and stop archiving; the files stay
    Stop {
        /// Stop even if the last writes cannot be archived, as when the archive is lost
        #[arg(long)]
        force: bool,
    },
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
    /// Refuse all clients, archive the last writes, and become a standby; `standby promote` at the other site follows
    SwitchOver {
        /// Confirm that this cluster stops serving
        #[arg(long)]
        yes: bool,
    },
}

impl ArchiveCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let site = Site::new(global.link());
        match self {
            ArchiveCommand::Start(start) => start.run(global).await,
            ArchiveCommand::Stop { force } => lifecycle::stop(&site, force, global).await,
            ArchiveCommand::Status { url: None } => show_status(&site, global).await,
            ArchiveCommand::Status { url: Some(url) } => {
                show_periods(&Archive::open(Location::open(&url)?).await?, global).await
            }
            ArchiveCommand::Verify { url } => {
                let archive = Archive::open(Location::open(&url)?).await?;
                with_read_protection(&archive.place, verify(&archive, global)).await
            }
            ArchiveCommand::SwitchOver { yes } => lifecycle::switch_over(&site, yes, global).await,
        }
    }
}

/// Shows the state of the cluster's archive or standby, and fails if it has a problem.
pub(super) async fn show_status(site: &Site, global: &Global) -> Result<(), Failure> {
    let state = site.state().await?;
    let (record, wall_ms) = (state.record.unwrap_or_default(), state.wall_ms);
    let Some(summary) = ArchiveSummary::new(&record, state.time_ms, wall_ms) else {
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
    let (mut lines, mut restorable, mut without_cuts) = (Vec::new(), Vec::new(), Vec::new());
    let offers = archive.offers().await?;
    let keys = KeyIds::of(offers.iter().flat_map(|it| it.key_ids.clone()));
    lines.push(keys.to_string());
    for offer in &offers {
        let mut previous_ms = None;
        for period in &offer.periods {
            let [from, to] = [period.from_ms, period.to_ms].map(format_ms);
            match previous_ms.replace(period.to_ms) {
                Some(ms) if ms <= period.from_ms => {
                    lines.push(format!("no cuts between {} and {from}", format_ms(ms)));
                    without_cuts.push(json!({"from": format_ms(ms), "to": from}));
                }
                Some(_) => lines.push(
                    "the clock was set back; times that repeat need cut:N, which `restore` names"
                        .to_owned(),
                ),
                None => {}
            }
            lines.push(format!("restorable from {from} to {to}"));
            restorable.push(json!({"from": from, "to": to}));
        }
    }
    let url = archive.place.url();
    let problem = offers.into_iter().rev().find_map(|it| it.problem);
    if restorable.is_empty() {
        return Err(problem.map_or_else(
            || Failure::Refused(format!("{url} has no complete base")),
            Failure::from,
        ));
    }
    let outcome = json!({"url": url, "periods": restorable, "periods_without_cuts": without_cuts, "key_ids": keys});
    global.show(&outcome, &lines.join("\n"));
    problem.map_or(Ok(()), |it| Err(it.into()))
}

async fn verify(archive: &Archive, global: &Global) -> Result<(), Failure> {
    let bar = Mutex::new(Progress::new(None));
    let findings = archive.verify(&|bytes| bar.lock().advance(bytes, 0)).await;
    bar.into_inner().finish();
    let Findings { damage, new_series } = findings?;
    for (cut, reason) in &new_series {
        let time = format_ms(wall_ms(cut));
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
    let point = past::find(archive, Moment::Latest).await?;
    let backup = Box::pin(past::back_up(archive, point, Bytes::new(), BTreeSet::new())).await;
    let backup =
        backup.map_err(|it| it.with_line("all files are whole, but no state was rebuilt"))?;
    let (time, keys) = (
        format_ms(wall_ms(&point.cut)),
        manifest::files(&backup.manifest).map(|it| it.keys).sum(),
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
