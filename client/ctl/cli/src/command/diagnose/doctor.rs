//! `doctor`: checks the cluster for conditions that may cause problems later.

mod network;
mod resources;

use std::collections::BTreeSet;

use futures::future::join_all;
use serde::Serialize;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, format_count, format_duration};
use tinykv_placement::network::host_named;
use tinykv_placement::problems::{
    LACKS_ROOM, Problem, ProblemKind, explains_disk_errors, redundancy_problems,
    region_memory_problems, shortage_problems,
};
use tinykv_placement::view::StoreState;
use tinykv_proto::explain::Vitals;
use tinykv_proto::placement::{OverviewRequest, OverviewResponse, StoreStatus};
use tokio::time::Instant;

use crate::processes::{self, Process};
use crate::protection;
use crate::status::Overview;

const CLOCK_DIFFERENCE_MS_MAX: i64 = 500;
const SYNC_US_MAX: u64 = 1 << 16;
const DISK_FULL_IN_MS_MIN: u64 = 7 * 86_400_000;
const USED_PERCENT_MAX: u64 = 80;

#[derive(Debug, Serialize)]
struct Finding {
    check: &'static str,
    is_ok: bool,
    text: String,
}

/// The health data of a process that responded.
#[derive(Debug, Default)]
struct ProcessHealth {
    name: String,
    vitals: Vitals,
    /// Lower and upper bounds on the process's wall clock at the start of the examination.
    clock_ms: (i64, i64),
}

pub(crate) async fn run(global: &Global) -> Result<(), Failure> {
    let request = OverviewRequest {
        with_losses: true,
        ..OverviewRequest::default()
    };
    let answer = global.link().call_until_answered(request).await?;
    let (overview, began) = (Overview::of(&answer), Instant::now());
    let examine = async |process: Process| {
        // The first call only establishes the connection, so that the second can be timed.
        process.fetch_vitals("").await?;
        let (asked, vitals, answered) = (
            began.elapsed(),
            process.fetch_vitals("").await?,
            began.elapsed(),
        );
        let clock_ms = [answered, asked]
            .map(|time| vitals.wall_clock_ms.cast_signed() - time.as_millis() as i64)
            .into();
        Ok::<_, Failure>(ProcessHealth {
            name: process.name,
            vitals,
            clock_ms,
        })
    };
    let answers = join_all(
        processes::list_all(&overview, &global.credentials, global.call_timeout())
            .into_iter()
            .map(examine),
    )
    .await;
    let silent = answers
        .iter()
        .filter_map(|it| it.as_ref().err())
        .map(Failure::to_string)
        .collect();
    let mut findings = warning_findings("processes", silent, "all answer");
    let processes = Vec::from_iter(answers.into_iter().flatten());
    findings.extend(process_findings(&processes).into_iter().flatten());
    findings.extend(processes.iter().filter_map(permission_finding));
    let shortages = shortage_problems(&answer);
    findings.extend(resources::findings(&shortages, &processes));
    findings.extend(disk_findings(&answer, &overview, &shortages));
    findings.extend(cluster_findings(&overview));
    findings.extend(room_findings(&answer));
    findings.extend(host_findings(&answer, &overview));
    findings.extend(network::findings(&overview));
    let open = protection::warnings(&overview, &global.credentials).await;
    findings.extend(warning_findings(
        "ports",
        open,
        "all are on loopback or need an identity",
    ));
    overview.warn_before(global.output());
    output::list(
        global.output(),
        &findings,
        &["check", "result", "finding"],
        |it| {
            vec![
                it.check.to_owned(),
                if it.is_ok { "ok" } else { "WARNING" }.to_owned(),
                it.text.clone(),
            ]
        },
    );
    if findings.iter().all(|it| it.is_ok) {
        Ok(())
    } else {
        Err(Failure::Quiet)
    }
}

fn process_findings(all: &[ProcessHealth]) -> Option<[Finding; 4]> {
    let (ahead, behind) = (
        all.iter().max_by_key(|it| it.clock_ms.0)?,
        all.iter().min_by_key(|it| it.clock_ms.1)?,
    );
    let apart_ms = (ahead.clock_ms.0 - behind.clock_ms.1).max(0);
    let slowest = all.iter().max_by_key(|it| it.vitals.sync_p99_us)?;
    let percent =
        |it: &&ProcessHealth| 100 * it.vitals.open_files / it.vitals.open_files_max.max(1);
    let fullest = all.iter().max_by_key(percent)?;
    let versions: BTreeSet<&str> = all.iter().map(|it| it.vitals.version.as_str()).collect();
    let (
        sync_us,
        Vitals {
            open_files,
            open_files_max,
            ..
        },
    ) = (slowest.vitals.sync_p99_us, &fullest.vitals);
    Some([
        new_finding(
            "clocks",
            apart_ms <= CLOCK_DIFFERENCE_MS_MAX,
            format!("{apart_ms} ms apart"),
            &format!(
                "{} is ahead of {}; run NTP on both",
                ahead.name, behind.name
            ),
        ),
        new_finding(
            "fsync",
            sync_us <= SYNC_US_MAX,
            format!(
                "p99 up to {:.1} ms on {}",
                sync_us as f64 / 1e3,
                slowest.name
            ),
            "writes wait for it; use a faster disk",
        ),
        new_finding(
            "descriptors",
            percent(&fullest) < USED_PERCENT_MAX,
            format!("{open_files} of {open_files_max} on {}", fullest.name),
            "raise its limit of open files",
        ),
        new_finding(
            "versions",
            versions.len() == 1,
            Vec::from_iter(versions).join(", "),
            "finish the upgrade",
        ),
    ])
}

fn permission_finding(process: &ProcessHealth) -> Option<Finding> {
    let (name, dir) = (&process.name, &process.vitals.open_data_dir);
    let text = format!("every account on the host of {name} can enter its data directory");
    let remedy = format!("run `chmod o= {dir}` there");
    (!dir.is_empty()).then(|| new_finding("permissions", false, text, &remedy))
}

fn disk_findings(
    answer: &OverviewResponse,
    overview: &Overview,
    shortages: &[Problem],
) -> Vec<Finding> {
    let exhausted = shortages.iter().filter(|it| it.kind == ProblemKind::Full);
    let exhausted = exhausted.map(|it| it.text.clone());
    let stores = || {
        let all = overview.stores.iter();
        all.filter(|it| !explains_disk_errors(answer, &it.address))
    };
    let filling = stores()
        .filter(|it| StoreState::from_name(&it.state) != StoreState::Tombstone)
        .filter_map(|store| {
            if store.lacks_room {
                return Some(format!("store {} {LACKS_ROOM}", store.id));
            }
            let when = if store.is_out_of_space {
                "now".to_owned()
            } else {
                format!(
                    "in {}",
                    format_duration(store.full_in_ms.filter(|ms| *ms < DISK_FULL_IN_MS_MIN)?)
                )
            };
            Some(format!(
                "store {} is full {when}: add a store, or make its disk larger",
                store.id
            ))
        });
    let stalled = stores().filter(|it| it.stalled_ms.is_some());
    let stalled = stalled.map(|it| {
        format!(
            "the disk of store {} hangs or crawls: check it, or replace the store",
            it.id
        )
    });
    let failing = stores().filter(|it| !it.maintenance_failure.is_empty());
    let failing = failing.map(|it| {
        format!(
            "store {} cannot flush or compact ({}): check its disk and the permissions of its directory",
            it.id, it.maintenance_failure
        )
    });
    warning_findings(
        "disks",
        exhausted
            .chain(filling)
            .chain(stalled)
            .chain(failing)
            .collect(),
        "none fills within a week at the recent rate",
    )
}

fn cluster_findings(overview: &Overview) -> Vec<Finding> {
    let (mut findings, lacking) = (data_findings(overview), overview.regions_without_majority);
    let failed = overview.backups.error.iter();
    let failed = failed.map(|error| format!("the last one failed: {error}"));
    let failed = failed.chain(
        overview
            .archive
            .iter()
            .filter_map(|it| Some(format!("{}: {}", it.noun(), it.error.as_ref()?))),
    );
    findings.extend(warning_findings(
        "backups",
        failed.collect(),
        "none has failed since the last complete one",
    ));
    findings.push(new_finding(
        "majorities",
        lacking == 0,
        format!(
            "{} without a majority that reports to placement",
            format_count(lacking, "region")
        ),
        "see the stores that `status` names",
    ));
    findings
}

fn host_findings(answer: &OverviewResponse, overview: &Overview) -> Vec<Finding> {
    let problems = redundancy_problems(answer).into_iter();
    let present = overview
        .stores
        .iter()
        .filter(|it| StoreState::from_name(&it.state) != StoreState::Tombstone);
    let labels = present.flat_map(|it| &it.labels);
    let hosts = BTreeSet::from_iter(labels.filter_map(|it| host_named(it)));
    let well = if overview.replica_count == 1 {
        "replica_count is 1, so every store is needed"
    } else if hosts.len() < 2 {
        "there are enough stores; they count as one host, which must not fail"
    } else {
        "there are enough stores, and no replicated region has its majority on one host"
    };
    warning_findings("hosts", problems.map(|it| it.text).collect(), well)
}

fn room_findings(answer: &OverviewResponse) -> Vec<Finding> {
    let stores = &answer.stores;
    let crowded = region_memory_problems(answer);
    let crowded = crowded.into_iter().map(|it| it.text);
    let id = |status: &StoreStatus| status.store.as_ref().map_or(0, |it| it.id);
    let drains = stores.iter().filter(|it| !it.drain_obstacle.is_empty());
    let drains = drains.map(|it| {
        format!(
            "the drain of store {} cannot finish: {}",
            id(it),
            it.drain_obstacle
        )
    });
    let largest = stores
        .iter()
        .filter(|it| !it.loss_obstacle.is_empty())
        .max_by_key(|it| it.used_bytes);
    let loss = largest.map(|it| {
        format!(
            "if store {} is lost, {}: add a store",
            id(it),
            it.loss_obstacle
        )
    });
    let well = match stores.iter().filter(|it| it.is_needed).count() {
        0 => "the other stores can take the replicas of any lost store".to_owned(),
        count => format!(
            "{} could be replaced only by a new store",
            format_count(count as u64, "store")
        ),
    };
    warning_findings("room", crowded.chain(drains).chain(loss).collect(), &well)
}

fn data_findings(overview: &Overview) -> Vec<Finding> {
    let integrity = &overview.integrity;
    let mut warnings = integrity.warnings.clone();
    for (count, what) in [
        (integrity.damaged_replicas, "damaged replica"),
        (
            integrity.different_regions.len() as u64,
            "inconsistent region",
        ),
    ] {
        warnings
            .extend((count > 0).then(|| format!("{}: see `status`", format_count(count, what))));
    }
    let failing = overview.stores.iter().filter(|it| {
        StoreState::from_name(&it.state) == StoreState::Up && !it.task_failure.is_empty()
    });
    warnings.extend(failing.map(|it| format!("store {} {}", it.id, it.task_failure)));
    warning_findings(
        "data",
        warnings,
        "no damage is known, and no clean-up fails",
    )
}

fn new_finding(check: &'static str, is_ok: bool, found: String, remedy: &str) -> Finding {
    Finding {
        check,
        is_ok,
        text: if is_ok {
            found
        } else {
            format!("{found}: {remedy}")
        },
    }
}

/// Returns one finding per warning, or a single passing finding if there are no warnings.
fn warning_findings(check: &'static str, warnings: Vec<String>, well: &str) -> Vec<Finding> {
    let is_ok = warnings.is_empty();
    warnings
        .into_iter()
        .chain(is_ok.then(|| well.to_owned()))
        .map(|text| Finding { check, is_ok, text })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_raises_its_own_warning() {
        let warnings = |ail: fn(&mut ProcessHealth)| {
            let mut both = [ProcessHealth::default(), ProcessHealth::default()];
            ail(&mut both[1]);
            process_findings(&both)
                .into_iter()
                .flatten()
                .filter(|it| !it.is_ok)
                .map(|it| it.check)
                .collect::<String>()
        };
        assert_eq!(
            warnings(|it| it.clock_ms = (-900, 900)),
            "",
            "a slow answer is no wrong clock"
        );
        assert_eq!(warnings(|it| it.clock_ms = (-900, -800)), "clocks");
        assert_eq!(warnings(|it| it.vitals.sync_p99_us = 200_000), "fsync");
        assert_eq!(
            warnings(|it| (it.vitals.open_files, it.vitals.open_files_max) = (900, 1024)),
            "descriptors"
        );
        assert_eq!(warnings(|it| it.vitals.version.push('2')), "versions");
    }
}
