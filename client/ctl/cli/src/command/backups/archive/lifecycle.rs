//! `archive start`, `archive stop` and `archive switch-over`.

use std::time::Duration;

use serde_json::json;
use tinykv_archive::orders;
use tinykv_client::Timestamp;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, format_duration};
use tinykv_placement::archive::began_wall_ms;
use tinykv_proto::archive::{Inspect, Record, Role};
use tinykv_records::UtcTime;
use tokio::time::{Instant, sleep, timeout};

use super::super::orders::{POLL_INTERVAL, Site};
use super::{Options, show_status};

/// The time for which `archive stop` waits for a batch while the archive has a problem.
const PROBLEM_WAIT_MAX: Duration = Duration::from_secs(10);

/// The time for which it waits for a batch otherwise.
const BATCH_WAIT_MAX: Duration = Duration::from_secs(180);

#[derive(Debug, clap::Args)]
pub(crate) struct Start {
    /// A directory shared by all stores, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH
    url: String,
    #[command(flatten)]
    options: Options,
    /// Wait until the archive can be restored (the default)
    #[arg(long)]
    wait: bool,
    /// Return while the first base is still being written
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
    /// Confirm a shorter history
    #[arg(long)]
    yes: bool,
}

impl Start {
    pub(super) async fn run(self, global: &Global) -> Result<(), Failure> {
        let given = self.options.target(&self.url, None)?;
        let site = Site::new(global.link());
        let state = site.state().await?;
        let record = state.record.unwrap_or_default();
        orders::start(&mut record.clone(), &given)?;

        // An archive that was stopped has its options in its last batch.
        let (archive, newest) = site.prepare_target(&given.url).await?;
        let earlier = record.target.or(newest.and_then(|it| it.options));
        let target = self.options.target(&self.url, earlier.as_ref())?;
        let history_ms = match &earlier {
            Some(earlier) => earlier.keep_ms,
            None => archive.catalog().await?.bases.first().map_or(0, |it| {
                state
                    .time_ms
                    .saturating_sub(Timestamp(it.timestamp).unix_ms())
            }),
        };
        if target.keep_ms < history_ms && !self.yes {
            return Err(Failure::Refused(format!(
                "this would shorten the history from {} to {}, and remove what is older: confirm it with --yes",
                format_duration(history_ms),
                format_duration(target.keep_ms)
            )));
        }
        site.order(&|it| orders::start(it, &target)).await?;
        site.warn_of_hashes(&target).await?;
        site.wait_until(global.timeout, &|it| self.no_wait || it.restorable_from > 0)
            .await?;
        show_status(&site, global).await
    }
}

pub(super) async fn stop(site: &Site, is_forced: bool, global: &Global) -> Result<(), Failure> {
    let state = site.state().await?;
    let record = state.record.unwrap_or_default();
    orders::stop(&mut record.clone())?;
    let Some(target) = record.target else {
        return show_status(site, global).await;
    };
    let (last, problem) = await_last_writes(site, state.time_ms, global).await?;
    if let Some(problem) = problem.as_ref().filter(|_| !is_forced) {
        return Err(Failure::Refused(format!(
            "the last writes cannot be archived ({problem})\nthe archive continues, and the stores keep \
             those writes: try again when it works, or give them up with --force"
        )));
    }
    site.order(&orders::stop).await?;

    // A standby can then warn that its promotion stops no primary.
    let mark = Inspect {
        writes: true,
        left_series: last.series,
        ..Inspect::default()
    };
    let marking = timeout(PROBLEM_WAIT_MAX, site.inspect(&target.url, mark));
    let _no_promotion_claims_a_fence_anyway = marking.await;

    // A region that is unavailable drops its journal once it is back.
    if problem.is_none() {
        site.wait_until(global.timeout, &|it| it.is_entered).await?;
    }
    let time = last.cut.map(|it| UtcTime::new(began_wall_ms(&it)));
    let sentence = match (&problem, time) {
        (None, Some(time)) => format!("all writes up to {time} are archived"),
        (Some(problem), Some(time)) if last.restorable_from > 0 => {
            format!("could not archive the writes after {time} ({problem})")
        }
        (problem, _) => format!(
            "could not archive the last writes ({})",
            problem.as_deref().unwrap_or_default()
        ),
    };
    let outcome = json!({
        "role": "primary", "url": null, "is_complete": problem.is_none(), "error": problem,
        "time": time.map(|it| it.to_string()),
    });
    if problem.is_some() && global.output() == output::Output::Json {
        output::print_note(&sentence);
    }
    global.show(
        &outcome,
        &format!("{sentence}; this cluster is a primary without an archive"),
    );
    Ok(())
}

/// Waits until the archive has all writes before placement's time `time_ms`. Returns the last record, and
/// the reason if the archive cannot restore those writes.
async fn await_last_writes(
    site: &Site,
    time_ms: u64,
    global: &Global,
) -> Result<(Record, Option<String>), Failure> {
    // An order that changes nothing makes the coordinator write a batch.
    site.order(&|_| Ok(())).await?;
    let began = Instant::now();
    let (mut batch, mut advanced_at) = (0, began);
    loop {
        let record = site.record().await?;
        if batch < record.batch {
            (batch, advanced_at) = (record.batch, Instant::now());
        }
        let waited = advanced_at.elapsed();
        let has_writes = orders::has_archived(&record, time_ms);
        let problem = match &record.error[..] {
            _ if has_writes && record.restorable_from > 0 => return Ok((record, None)),
            _ if has_writes && began.elapsed() > PROBLEM_WAIT_MAX => "its base is not complete",
            "" if waited > BATCH_WAIT_MAX => "no batch was written for three minutes",
            error if !error.is_empty() && waited > PROBLEM_WAIT_MAX => error,
            _ if record.role() != Role::Primary => "this cluster is no longer a primary",
            _ if global.timeout.is_some_and(|it| began.elapsed() > it) => {
                return Err(Failure::Unreachable(
                    "the last writes are not archived yet, so the archive continues".to_owned(),
                ));
            }
            _ => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
        };
        let problem = Some(problem.to_owned());
        return Ok((record, problem));
    }
}

pub(super) async fn switch_over(
    site: &Site,
    is_confirmed: bool,
    global: &Global,
) -> Result<(), Failure> {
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
