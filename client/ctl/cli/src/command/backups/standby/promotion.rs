//! `standby promote` and `standby cancel`.

use std::time::Duration;

use serde_json::json;
use tinykv_archive::{Archive, orders};
use tinykv_backup::Location;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_placement::archive::began_wall_ms;
use tinykv_proto::archive::{Origin, Promotion, Record, Role};
use tinykv_records::UtcTime;
use tokio::time::timeout;

use super::super::archive::Options;
use super::super::orders::Site;
use super::adoption::Adoption;

/// Maximum wait for the last batches before a promotion is planned.
const REPLAY_WAIT_MAX: Duration = Duration::from_secs(3);

/// Maximum wait for the first batch of a new archive that has reported a problem.
const FIRST_BATCH_WAIT_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub(crate) struct Promote {
    /// Write a new archive from the first write on, which the old primary can follow after a switch-over
    #[arg(long = "archive", value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    options: Options,
    /// Promote even if the archive is lost or has a gap, or the clocks differ; also reopens a former primary
    #[arg(long)]
    force: bool,
    /// Confirm the promotion
    #[arg(long)]
    yes: bool,
}

impl Promote {
    pub(super) async fn run(self, site: &Site, global: &Global) -> Result<(), Failure> {
        if !self.force {
            let _the_promotion_reports_it = timeout(REPLAY_WAIT_MAX, await_replay(site)).await;
        }
        let record = site.record().await?;
        let earlier = record.source.as_ref().and_then(|it| it.options.as_ref());
        let earlier = earlier.or(record.target.as_ref());
        let target = self.url.as_ref().map(|it| self.options.target(it, earlier));
        let target = target.transpose()?;
        let promotion = if self.force {
            Promotion::Forced
        } else {
            Promotion::Requested
        };

        // Nothing changes until every check has passed.
        if record.role() == Role::Standby && !record.error.is_empty() && !self.force {
            return Err(Failure::Refused(format!(
                "{}\n--force promotes the standby with the data that it has",
                record.error
            )));
        }
        orders::promote(&mut record.clone(), promotion, target.as_ref())?;
        let adoption = Adoption::plan(site, &self.options, promotion, global).await?;
        if !self.yes {
            return Err(Failure::Refused(format!(
                "this cluster would serve clients{}: confirm it with --yes",
                describe_effect(&record)
            )));
        }
        if let Some(target) = &target {
            if site.prepare_target(&target.url).await?.1.is_some() {
                let url = &target.url;
                return Err(Failure::Refused(format!(
                    "{url} is in use: give a new directory"
                )));
            }
            site.warn_of_hashes(target).await?;
        }

        // Grants must protect the keys before any client can read them.
        let choices = adoption.apply(site, global).await?;
        site.order(&|it| {
            orders::promote(it, promotion, target.as_ref())?;
            if let Some(source) = &mut it.source {
                source.adoption = Some(choices.clone());
            }
            Ok(())
        })
        .await?;
        show_origin(self.await_outcome(site, global).await?, global);
        if target.is_some() {
            await_first_batch(site).await?;
        }
        Ok(())
    }

    /// Waits until the cluster serves clients. Fails if the promotion ends without that.
    async fn await_outcome(&self, site: &Site, global: &Global) -> Result<Option<Origin>, Failure> {
        let has_lost =
            |it: &Record| !self.force && it.error.starts_with(orders::OTHER_WAS_PROMOTED);
        let is_over = |it: &Record| match &it.source {
            Some(source) => source.promotion() == Promotion::NotRequested || has_lost(it),
            None => it.is_entered && (it.target.is_none() || it.batch > 0 || !it.error.is_empty()),
        };
        let record = site.wait_until(global.timeout, &is_over).await;
        let record = record.map_err(|it| it.with_line("`standby cancel` ends the promotion"))?;
        if has_lost(&record) {
            site.order(&orders::cancel).await?;
            return Err(Failure::Refused(record.error));
        } else if record.role() != Role::Primary {
            return Err(Failure::Refused("the promotion was cancelled".to_owned()));
        }
        site.await_open_stores().await;
        Ok(record.origin)
    }
}

/// Fails unless the new archive of a promoted cluster begins.
async fn await_first_batch(site: &Site) -> Result<(), Failure> {
    let has_begun = |it: &Record| it.batch > 0;
    let begun = site
        .wait_until(Some(FIRST_BATCH_WAIT_MAX), &has_begun)
        .await;
    begun.map(drop).map_err(|it| {
        it.with_line(
            "this cluster is promoted and serves clients, but its new archive has not begun",
        )
    })
}

/// Waits until a standby has the archive's newest batch, whose users and settings the plan is to show.
async fn await_replay(site: &Site) -> Result<(), Failure> {
    let record = site.record().await?;
    let Some(source) = record.source.filter(|it| it.until == 0) else {
        return Ok(());
    };
    let archive = Archive::open(Location::open(&source.url)?).await?;
    let newest = archive.batch_numbers(record.batch).await?.pop();
    let is_done = |it: &Record| newest <= Some(it.batch) || !it.error.is_empty();
    site.wait_until(None, &is_done).await.map(drop)
}

pub(super) async fn cancel(site: &Site, global: &Global) -> Result<(), Failure> {
    site.order(&orders::cancel).await?;
    let source = site.record().await?.source;
    let is_late = source.as_ref().is_some_and(|it| it.is_closing);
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

/// Describes a promotion's effect on the old primary.
fn describe_effect(record: &Record) -> &'static str {
    match &record.source {
        Some(source) if source.has_primary_left => {
            ", and the old cluster, which has left the archive, may still accept writes"
        }
        Some(source) if source.until == 0 => ", and the archive's primary would stop",
        Some(_) => "",
        None => ", beside any cluster that was promoted in its place",
    }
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
