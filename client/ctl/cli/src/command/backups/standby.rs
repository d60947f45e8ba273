//! `standby`: makes a cluster follow an archive, and promotes it.

use serde_json::json;
use tinykv_archive::{Archive, Moment, orders};
use tinykv_backup::{Error, Location};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, format_size};
use tinykv_keys::cluster_version::FENCES_FROM;
use tinykv_placement::archive::began_wall_ms;
use tinykv_proto::archive::{Inspect, Origin, Promotion, Record, Role, Source};
use tinykv_proto::backup::Manifest;
use tinykv_records::UtcTime;

use super::archive::{Options, show_status};
use super::configuration::{ConfigurationPlan, Parts};
use super::orders::Site;
use super::past::{self, PastTime};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum StandbyCommand {
    /// Make a new cluster, or a standby, replay an archive
    Follow(Follow),
    /// Show the age of the standby's data; exit code 1 if something is wrong
    Status,
    /// Remove the standby's data, and load the archive's newest base
    Reload {
        /// Confirm that the standby cannot be promoted until it is loaded
        #[arg(long)]
        yes: bool,
    },
    /// Replay the rest of the archive, stop the old primary, and serve clients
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
    /// Wait until the standby has all that is archived by now
    #[arg(long)]
    wait: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Promote {
    /// Write a new archive from the first write on, which the old primary can follow after a switch-over
    #[arg(long = "archive", value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    options: Options,
    /// Promote even if the archive is lost or has a gap; also reopens a former primary
    #[arg(long)]
    force: bool,
    /// Confirm the promotion
    #[arg(long)]
    yes: bool,
}

impl StandbyCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let site = Site::connect(global.link()).await?;
        match self {
            StandbyCommand::Follow(follow) => follow.run(&site, global).await?,
            StandbyCommand::Status => {}
            StandbyCommand::Reload { yes } => reload(&site, yes).await?,
            StandbyCommand::Cancel => return cancel(&site, global).await,
            StandbyCommand::Promote(promote) => return promote.run(&site, global).await,
        }
        show_status(&site, global).await
    }
}

impl Follow {
    async fn run(self, site: &Site, global: &Global) -> Result<(), Failure> {
        let archive = Archive::open(Location::open(&self.url)?).await?;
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
                && (!self.wait || it.cut.is_some_and(|cut| cut.timestamp >= goal.timestamp))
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
    source.set_promotion(Promotion::NotRequested);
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

async fn cancel(site: &Site, global: &Global) -> Result<(), Failure> {
    site.order(&orders::cancel).await?;
    let state = site.state().await?;
    let source = state.record.unwrap_or_default().source;
    // An older cluster version does not record how far the promotion has come.
    let is_late = source
        .as_ref()
        .is_some_and(|it| it.is_closing || state.cluster_version < FENCES_FROM);
    let sentence = match source {
        None => "this cluster no longer tries to stop the old primary",
        Some(_) if is_late => {
            "the promotion is cancelled, but may have stopped the old primary: see its `status`"
        }
        Some(_) => "the promotion is cancelled, and has not touched the old primary",
    };
    global.show(&json!({"may_have_fenced": is_late}), sentence);
    Ok(())
}

impl Promote {
    async fn run(self, site: &Site, global: &Global) -> Result<(), Failure> {
        let parts = Parts {
            with_users: self.options.with_users,
            with_settings: self.options.with_settings,
        };
        let mut record = site.record().await?;
        let earlier = record.source.as_ref().and_then(|it| it.options.as_ref());
        let earlier = earlier.or(record.target.as_ref());
        let target = self
            .url
            .as_ref()
            .map(|url| self.options.target(url, earlier));
        let target = target.transpose()?;
        let promotion = if self.force {
            Promotion::Forced
        } else {
            Promotion::Requested
        };
        if record.role() == Role::Standby && !record.error.is_empty() && !self.force {
            return Err(refusal(&format!(
                "{}\n--force promotes the standby with the data that it has",
                record.error
            ))
            .into());
        }
        orders::promote(&mut record, promotion, target.as_ref())?;
        let configuration = plan_configuration(&record, &parts, global).await?;
        configuration
            .changes
            .iter()
            .for_each(|it| output::print_note(it));
        if !self.yes {
            let effect = match record.source {
                Some(source) if source.has_primary_left => {
                    ", and the old cluster, which has left the archive, may still accept writes"
                }
                Some(source) if source.until == 0 => ", and the archive's primary would stop",
                Some(_) => "",
                None => ", beside any cluster that was promoted in its place",
            };
            return Err(refusal(&format!(
                "this cluster would serve clients{effect}: confirm it with --yes"
            ))
            .into());
        }
        if let Some(target) = &target
            && site.prepare_target(&target.url).await?.1.is_some()
        {
            return Err(refusal(&format!("{} is in use: give a new directory", target.url)).into());
        }
        // Grants must protect the keys before any client can read them.
        configuration.apply(true, global).await?;
        site.order(&|it| orders::promote(it, promotion, target.as_ref()))
            .await?;
        let is_done = |it: &Record| {
            it.role() == Role::Primary
                && it.is_entered
                && (it.target.is_none() || it.batch > 0 || !it.error.is_empty())
        };
        let record = site.wait_until(global.timeout, &is_done).await;
        let record = record.map_err(|it| it.with_line("`standby cancel` ends the promotion"))?;
        site.await_open_stores().await;
        show_origin(record.origin, global);
        Ok(())
    }
}

async fn plan_configuration(
    record: &Record,
    parts: &Parts,
    global: &Global,
) -> Result<ConfigurationPlan, Failure> {
    let Some(source) = record
        .source
        .as_ref()
        .filter(|_| parts.with_users || parts.with_settings)
    else {
        return Ok(ConfigurationPlan::default());
    };
    let archive = Archive::open(Location::open(&source.url)?).await?;
    let batch = match source.until {
        0 => archive
            .batch_numbers(record.batch)
            .await?
            .pop()
            .unwrap_or(record.batch),
        until => past::find(&archive, Moment::Cut(until)).await?.batch,
    };
    let saved = Manifest {
        configuration: past::configuration(&archive, batch).await?,
        ..Manifest::default()
    };
    parts.plan(&saved, global).await
}

fn show_origin(origin: Option<Origin>, global: &Global) {
    let Some((origin, cut)) = origin.and_then(|it| Some((it, it.cut?))) else {
        return global.show(
            &json!({"role": "primary"}),
            "this cluster serves clients again",
        );
    };
    let (time, is_complete) = (
        UtcTime::new(began_wall_ms(&cut)).to_string(),
        cut.is_sealed && origin.has_fenced && !origin.is_torn,
    );
    let loss = match (origin.is_torn, is_complete) {
        (true, _) => "some regions lack earlier writes, so transactions may be incomplete",
        (_, true) => "no write is missing",
        _ => "later writes of the old cluster are missing",
    };
    let primary = if origin.has_fenced {
        ""
    } else {
        "; the old cluster may still accept writes"
    };
    let outcome = json!({
        "role": "primary", "time": time, "time_ms": began_wall_ms(&cut), "is_complete": is_complete,
        "is_torn": origin.is_torn, "has_fenced": origin.has_fenced,
    });
    global.show(&outcome, &format!("promoted at {time}; {loss}{primary}"));
}

fn not_a_standby() -> Error {
    refusal("this cluster is not a standby")
}

fn refusal(sentence: &str) -> Error {
    Error::Refused(sentence.to_owned())
}
