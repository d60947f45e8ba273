//! `status`: prints a one-screen summary of the cluster.

use std::time::Duration;

use futures::future::join_all;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};
use tinykv_proto::explain::OldLocksRequest;
use tinykv_proto::explain::activity_client::ActivityClient;
use tokio::time::{Instant, sleep};

use crate::probes::overview_with_probes;
use crate::processes;
use crate::protection;
use crate::status::{Overview, describe_archive};

/// Maximum number of operators to list, so that the output fits on one screen.
const OPERATORS_MAX: usize = 5;

/// A disk that is projected to fill up within this time gets a note.
const DISK_FULL_IN_MS_MIN: u64 = 86_400_000;

/// Maximum time to wait for incomplete regions on healthy stores, and the polling interval.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(2);
const SETTLE_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(global: &Global) -> Result<(), Failure> {
    let mut overview = settled_overview(global).await?;
    let (warnings, old_locks) = tokio::join!(
        protection::warnings(&overview, &global.credentials),
        count_old_locks(&overview, global)
    );
    overview.notes.extend(warnings);
    if old_locks > 0 {
        let locks = output::format_count(old_locks, "lock");
        overview.notes.push(format!(
            "transactions have held {locks} for over a minute: see `tinykv-ctl txn locks`"
        ));
    }
    for store in &overview.stores {
        if let Some(time) = store
            .full_in_ms
            .filter(|ms| *ms < DISK_FULL_IN_MS_MIN)
            .map(output::format_duration)
        {
            overview.notes.push(format!(
                "the disk of store {} will be full in {time} at the recent rate",
                store.id
            ));
        }
    }
    match global.output() {
        Output::Json => output::print_json(&overview),
        Output::Table => print(&overview),
    }
    if overview.is_healthy() {
        Ok(())
    } else {
        Err(Failure::Quiet)
    }
}

async fn count_old_locks(overview: &Overview, global: &Global) -> u64 {
    let stores = processes::list_all(overview, &global.credentials, Duration::from_secs(2))
        .into_iter()
        .filter(|it| it.store.is_some());
    let answers = join_all(stores.map(async |it| {
        ActivityClient::new(it.channel)
            .old_locks(OldLocksRequest {})
            .await
    }))
    .await;
    answers
        .into_iter()
        .flatten()
        .map(|it| it.get_ref().count)
        .sum()
}

fn print(overview: &Overview) {
    let health = if overview.healthy {
        "healthy"
    } else {
        "NOT HEALTHY"
    };
    output::print_line(&overview.availability.text);
    output::print_line(&format!("cluster {} is {health}", overview.cluster_id));
    for (problem, command) in overview.problems.iter().zip(&overview.commands) {
        output::print_line(&format!("  ! {problem}\n    $ {command}"));
    }
    for note in &overview.notes {
        output::print_line(&format!("  - {note}"));
    }
    let replicas = if overview.replica_count == overview.replicas_wanted {
        format!("{}", overview.replicas_wanted)
    } else {
        format!(
            "{} (of {}: limited by the number of stores)",
            overview.replicas_wanted, overview.replica_count
        )
    };
    output::print_line(&format!(
        "regions: {}; replicas: {replicas}",
        overview.regions
    ));
    output::print_line(&overview.backups.to_string());
    if let Some(archive) = &overview.archive {
        output::print_line(&describe_archive(archive));
    }
    output::print_line(&crate::status::integrity::describe(&overview.integrity));
    output::print_line("");
    crate::command::cluster::member::print(Output::Table, &overview.members);
    output::print_line("");
    crate::command::cluster::store::print(Output::Table, &overview.stores);
    if overview.network.stores.len() > 1 {
        output::print_line("");
        crate::status::network::print(&overview.network);
    }
    if let Some(feeds) = &overview.feeds {
        output::print_line("");
        crate::status::feeds::print(feeds);
    }
    if !overview.operators.is_empty() {
        output::print_line("");
        let (shown, rest) = overview
            .operators
            .split_at(overview.operators.len().min(OPERATORS_MAX));
        crate::command::cluster::operator::print(Output::Table, shown);
        if !rest.is_empty() {
            output::print_line(&format!(" and {} more: see `operator list`", rest.len()));
        }
    }
}

/// Returns the overview, after a short wait for elections, or if incomplete regions are the only problem.
/// A new leader reports its followers as pending until they have answered, which is no reason for an alarm.
async fn settled_overview(global: &Global) -> Result<Overview, Failure> {
    let (link, until) = (global.link(), Instant::now() + SETTLE_TIME_MAX);
    loop {
        let overview = overview_with_probes(&link).await?;
        let may_settle = overview.problems.len() <= 1
            && overview.regions_complete < overview.regions
            && overview.stores_up() == overview.stores.len();
        if !(may_settle || overview.availability.is_electing) || Instant::now() >= until {
            return Ok(overview);
        }
        sleep(SETTLE_INTERVAL).await;
    }
}
