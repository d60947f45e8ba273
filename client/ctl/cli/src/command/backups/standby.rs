//! `standby`: makes a cluster follow an archive, and promotes it.

mod adoption;
mod promotion;

use tinykv_archive::{Archive, Moment, orders};
use tinykv_backup::{Error, Location};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output, format_count, format_size};
use tinykv_placement::archive::ArchiveSummary;
use tinykv_proto::archive::{Adoption, Inspect, Record, Source};

use super::archive::show_status;
use super::encryption::warn_if_plain;
use super::orders::Site;
use super::past::{self, PastTime};
use crate::status::describe_archive;
use promotion::{Promote, cancel};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum StandbyCommand {
    /// Make a new cluster, or a standby, replay an archive
    Follow(Follow),
    /// Show the age of the standby's data, and whether a promotion would work; exit code 1 if something is wrong
    Status,
    /// Remove the standby's data, and load the archive's newest base
    Reload {
        /// Confirm that the standby cannot be promoted until it is loaded
        #[arg(long)]
        yes: bool,
        /// Return while the standby is still loading
        #[arg(long)]
        no_wait: bool,
    },
    /// Replay the rest of the archive, apply its users and settings, stop the old primary, and serve clients;
    /// a planned move begins with `archive switch-over` at the primary
    Promote(Promote),
    /// Cancel a promotion that is still pending
    Cancel,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Follow {
    /// The archive
    url: String,
    /// Stop at this time, such as 2027-01-02T09:00:14Z, 10m-ago or latest;
    /// a promotion then leaves the primary running
    #[arg(long, value_name = "TIME")]
    until: Option<PastTime>,
    /// Wait until the standby has all that is archived by now (the default)
    #[arg(long)]
    wait: bool,
    /// Return while the standby is still loading
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
}

impl StandbyCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let site = Site::new(global.link());
        match self {
            StandbyCommand::Follow(follow) => follow.run(&site, global).await?,
            StandbyCommand::Status => {}
            StandbyCommand::Reload { yes, no_wait } => {
                reload(&site, yes).await?;
                let is_loaded = |it: &Record| no_wait || it.cut.is_some();
                site.wait_until(global.timeout, &is_loaded).await?;
            }
            StandbyCommand::Cancel => return cancel(&site, global).await,
            StandbyCommand::Promote(promote) => return promote.run(&site, global).await,
        }
        show_readiness(&site, global).await
    }
}

/// Shows the standby's state, and whether this caller could promote it.
async fn show_readiness(site: &Site, global: &Global) -> Result<(), Failure> {
    let state = site.plan(Adoption::default()).await?;
    let mut record = state.record.unwrap_or_default();
    let (Some(source), Some(plan)) = (&mut record.source, state.plan) else {
        return show_status(site, global).await;
    };
    source.obstacle.clone_from(&plan.obstacle);
    let summary = ArchiveSummary::new(&record, state.time_ms, state.wall_ms);
    let summary = summary.expect("a standby has an archive");
    let obstacle = match &record.error {
        error if !error.is_empty() => Some("needs --force"),
        _ if !plan.obstacle.is_empty() => Some("would be refused"),
        _ if record.cut.is_none() => Some("would have to wait for the base"),
        _ => None,
    };
    let mut lines = vec![describe_archive(&summary)];
    lines.push(format!("a promotion {}", obstacle.unwrap_or("would work")));
    if !plan.changes.is_empty() {
        lines.push(format!(
            "it would make {} to users and settings, which `standby promote` lists without --yes",
            format_count(plan.changes.len() as u64, "change")
        ));
    }
    lines.extend(plan.warnings.iter().cloned());
    if global.output() == Output::Json {
        let mut outcome = serde_json::json!(summary);
        outcome["can_promote"] =
            (record.error.is_empty() && plan.obstacle.is_empty() && record.cut.is_some()).into();
        outcome["changes"] = plan.changes.into();
        outcome["warnings"] = plan.warnings.into();
        output::print_json(&outcome);
    } else {
        output::print_line(&lines.join("\n"));
    }
    summary.error.map_or(Ok(()), |it| Err(Failure::Refused(it)))
}

impl Follow {
    async fn run(self, site: &Site, global: &Global) -> Result<(), Failure> {
        let archive = Archive::open(Location::open(&self.url)?).await?;
        warn_if_plain(&archive.place).await?;
        let (url, state) = (archive.place.url(), site.state().await?);
        let record = state.record.unwrap_or_default();
        let newest = archive
            .batch_numbers(0)
            .await?
            .pop()
            .ok_or_else(|| refusal(&format!("{url} has no batch yet")))?;
        let mut goal = archive.last_cut(newest).await?;
        let (stores, absence) = site
            .inspect(
                url,
                Inspect {
                    key_id: archive.key_id(newest).await?,
                    ..Inspect::default()
                },
            )
            .await?;
        if let Some(PastTime(moment)) = self.until {
            goal = past::find(&archive, moment).await?.cut;
        }
        let until = self.until.map_or(0, |_| goal.timestamp);
        match &record.source {
            Some(source) if source.url == url => site.order(&|it| set_until(it, until)).await?,
            Some(_) => {
                let first = archive.find_batch(1).await?.unwrap_or_default();
                site.order(&|it| orders::continue_in(it, url, &first, until))
                    .await?;
            }
            None => {
                absence.map_or(Ok(()), Err)?;
                // An earlier safe point would let the cluster drop the outcomes of the archive's transactions.
                if stores.iter().any(|it| it.has_data)
                    || state.safe_point > 0
                    || record.target.is_some()
                {
                    return Err(refusal(
                        "this cluster has been used: a standby begins with empty data directories",
                    )
                    .into());
                }
                let base = past::find(&archive, end_of_replay(until)).await?.base;
                site.order(&|it| {
                    orders::load(it, url, base, until, &[]);
                    Ok(())
                })
                .await?;
            }
        }
        let is_done = |it: &Record| {
            it.is_entered
                && (self.no_wait || it.cut.is_some_and(|cut| cut.timestamp >= goal.timestamp))
        };
        site.wait_until(global.timeout, &is_done).await.map(drop)
    }
}

fn end_of_replay(until: u64) -> Moment {
    match until {
        0 => Moment::Latest,
        timestamp => Moment::Cut(timestamp),
    }
}

/// Changes the end of a standby's replay, and cancels a promotion that has not happened.
fn set_until(record: &mut Record, until: u64) -> Result<(), Error> {
    let source = record.source.as_mut().ok_or_else(not_a_standby)?;
    if until != 0
        && source
            .needed
            .iter()
            .chain(&record.cut)
            .any(|it| it.timestamp > until)
    {
        return Err(refusal("this standby is past that time: use a new cluster"));
    }
    source.until = until;
    let _none_may_be_pending = orders::cancel(record);
    Ok(())
}

async fn reload(site: &Site, is_confirmed: bool) -> Result<(), Error> {
    let Source { url, until, .. } = site.record().await?.source.ok_or_else(not_a_standby)?;
    let archive = Archive::open(Location::open(&url)?).await?;
    let base = past::find(&archive, end_of_replay(until)).await?.base;
    let effect = format!(
        "the standby's data, so that it cannot be promoted until it has loaded {}",
        format_size(base.bytes)
    );
    if !is_confirmed {
        return Err(refusal(&format!(
            "this would remove {effect}; a new cluster can follow instead: confirm it with --yes"
        )));
    }
    output::print_note(&format!("this removes {effect}"));
    site.order(&|it| {
        it.source
            .as_ref()
            .filter(|it| it.url == url)
            .ok_or_else(not_a_standby)?;
        orders::load(it, &url, base, until, &[]);
        Ok(())
    })
    .await
}

fn not_a_standby() -> Error {
    refusal("this cluster is not a standby")
}

fn refusal(sentence: &str) -> Error {
    Error::Refused(sentence.to_owned())
}
