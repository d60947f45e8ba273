//! Detects cluster problems, for both `tinykv-ctl status` and the dashboard.

mod crowding;
mod kind;
mod redundancy;
mod shortages;
mod verdict;

use std::collections::BTreeMap;
use std::fmt::Display;

use serde::Serialize;
use tinykv_process::version::{CLUSTER_VERSION_FIRST, CLUSTER_VERSION_MIN, upgrade_advice};
use tinykv_proto::metapb;
use tinykv_proto::placement::{OverviewResponse, StoreStatus};

use crate::archive::ArchiveSummary;
use crate::integrity::Integrity;
use crate::network::id_of;
use crate::rules::RuleSummary;
use crate::view::StoreState;

pub use crowding::region_memory_problems;
pub use kind::ProblemKind;
pub use redundancy::redundancy_problems;
pub use shortages::{explains_disk_errors, remedy, shortage_problems};
pub use verdict::Verdict;

/// The state and the remedy of a store whose engine cannot free space by itself.
pub const LACKS_ROOM: &str = "has no room to flush or compact: add a store, make its disk larger, remove other files from it, or delete whole ranges with `del --prefix`";

/// Minimum duration of a reported disk stall. A shorter one may be a single slow write, because a
/// store takes five seconds to consider its disk healthy again.
const STALL_REPORTED_MS: u64 = 8_000;

/// Minimum time without progress of a reported operator. Most causes are problems of their own by then.
const STUCK_REPORTED_MS: u64 = 30_000;

/// A link shows that a silent store runs if it is reported this long after the store's last heartbeat.
const LINK_AGE_MS_MAX: u64 = 4_000;

/// The result of asking a process itself whether it is ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// The process is ready.
    Ready,
    /// The process runs, and gives this reason for not being ready.
    NotReady(String),
    /// The process has not answered, with this error.
    Silent(String),
}

/// The probes of stores by id. They are more recent than heartbeats, and take another route.
pub type Probes = BTreeMap<u64, Probe>;

/// A condition that makes a cluster unhealthy.
#[derive(Clone, Debug, Serialize)]
pub struct Problem {
    /// The kind of the problem. JSON has its section of the docs.
    #[serde(rename = "section", serialize_with = "kind::serialize_section")]
    pub kind: ProblemKind,
    /// An identifier that is stable while the problem lasts.
    pub id: String,
    /// A one-sentence description.
    pub text: String,
    /// The suggested command.
    pub command: String,
}

impl Problem {
    /// Creates a problem that suggests running `tinykv-ctl` with `arguments`.
    pub fn new(kind: ProblemKind, text: impl Into<String>, arguments: &str) -> Problem {
        Problem {
            kind,
            id: format!("{kind:?}").to_lowercase(),
            text: text.into(),
            command: format!("tinykv-ctl {arguments}"),
        }
    }

    /// Like [`Problem::new`], for a problem of one store, member or rule.
    fn about(kind: ProblemKind, subject: impl Display, text: String, arguments: &str) -> Problem {
        let mut problem = Problem::new(kind, text, arguments);
        problem.id += &format!(" {subject}");
        problem
    }

    /// Returns whether the problem concerns only stored data or the places of its replicas, and so can
    /// outlast a complete start.
    pub fn is_about_data(&self) -> bool {
        use ProblemKind::{
            Archive, Backup, Copies, Crowded, Damage, Different, Drain, Host, Irreparable, Rule,
            Task,
        };
        matches!(
            self.kind,
            Damage
                | Irreparable
                | Different
                | Task
                | Backup
                | Archive
                | Rule
                | Drain
                | Copies
                | Crowded
                | Host
        )
    }

    /// Creates the problem for a placement member that does not respond.
    pub fn silent_member(name: &str, cause: &str) -> Problem {
        Problem::about(
            ProblemKind::Member,
            name,
            format!("placement member {name} does not answer ({cause})"),
            "member list",
        )
    }
}

/// Returns all problems found in an overview.
pub fn find_all(overview: &OverviewResponse, probes: &Probes) -> Vec<Problem> {
    let (mut problems, total) = (Vec::new(), overview.regions_total);
    if overview.leader_member_id == 0 {
        problems.push(Problem::new(
            ProblemKind::Leader,
            "the placement driver has no leader",
            "member list",
        ));
    }
    if overview.stores.is_empty() {
        let command = "tinykv-store --data-dir DIR --placement HOST:PORT".to_owned();
        problems.push(Problem {
            command,
            ..Problem::new(ProblemKind::Stores, "no store has joined", "")
        });
    } else if total == 0 {
        problems.push(Problem::new(
            ProblemKind::Bootstrap,
            "the cluster is not bootstrapped yet",
            "store list",
        ));
    }
    for status in overview
        .stores
        .iter()
        .filter(|it| StoreState::from_name(&it.state) != StoreState::Tombstone)
    {
        if let Some(new) = replacement_of(status, overview) {
            problems.extend(replacement_problem(status, new));
            continue;
        }
        let probe = probes.get(&id_of(status));
        let mut own = store_problems(status, overview, probe);
        if own.is_empty() {
            own.extend(readiness_problem(status, probe));
        }
        problems.extend(own);
        problems.extend(starvation_problem(status));
        problems.extend(drain_problem(status));
    }
    // Dead stores and exhausted resources cause other problems, so they come first.
    problems.splice(..0, shortage_problems(overview));
    problems.sort_by_key(|it| it.kind != ProblemKind::Silent);
    let is_unheard = problems.iter().any(|it| it.kind == ProblemKind::Unheard);
    problems.extend(unserved_problems(overview, probes, is_unheard));
    let health = overview.health.unwrap_or_default();
    let accounted = overview.regions_complete + overview.regions_without_majority + health.moving;
    let count = total.saturating_sub(accounted);
    let silent = overview.stores.iter().filter(|it| is_silent(it));
    if count > silent.map(|it| u64::from(it.regions)).sum() || (count > 0 && problems.is_empty()) {
        let awaited = match health.leaderless {
            0 => "replicas",
            _ => "an election or for replicas",
        };
        let text = format!("{count} of {total} regions are waiting for {awaited}");
        problems.push(Problem::new(
            ProblemKind::Replicas,
            text,
            "region list --incomplete",
        ));
    }
    problems.extend(crowding::repair_problem(overview));
    problems.extend(region_memory_problems(overview));
    problems.extend(data_problems(overview));
    problems.extend(operator_problem(overview));
    problems.extend(redundancy_problems(overview));
    for rule in RuleSummary::all(overview)
        .iter()
        .filter(|it| !it.is_possible)
    {
        let text = format!("{} cannot be met: {}", rule.name, rule.state);
        problems.push(Problem::about(
            ProblemKind::Rule,
            &rule.prefix,
            text,
            "rule list",
        ));
    }
    if let Some(archive) = ArchiveSummary::of(overview)
        && let Some(error) = &archive.error
    {
        let noun = archive.noun();
        problems.push(Problem::new(
            ProblemKind::Archive,
            format!("{noun}: {error}"),
            &format!("{noun} status"),
        ));
    }
    // A manual backup reports its failure to its caller.
    if let Some(backups) = &overview.backups
        && let Some(schedule) = &backups.schedule
        && !backups.error.is_empty()
    {
        let text = format!("the last backup failed: {}", backups.error);
        let arguments = format!("backup create '{}'", schedule.url.replace('\'', r"'\''"));
        problems.push(Problem::new(ProblemKind::Backup, text, &arguments));
    }
    problems
}

/// Returns the problem of the operator that has been stuck for the longest time.
fn operator_problem(overview: &OverviewResponse) -> Option<Problem> {
    let operators = overview.operators.iter();
    let stuck = operators.filter(|it| it.stuck_ms >= Some(STUCK_REPORTED_MS));
    let operator = stuck.clone().max_by_key(|it| it.stuck_ms)?;
    let others = match stuck.count() - 1 {
        0 => String::new(),
        count => format!(" (other stuck operators: {count})"),
    };
    let text = format!(
        "operator {} ({}) of region {} has been stuck for {} s at the step `{}`{others}",
        operator.id,
        operator.kind,
        operator.region_id,
        operator.stuck_ms? / 1000,
        operator.steps.get(operator.step as usize)?,
    );
    let arguments = format!("explain region {}", operator.region_id);
    Some(Problem::new(ProblemKind::Operator, text, &arguments))
}

/// Returns the problems of keys that no leader can serve. `is_unheard` says that a silent store
/// still runs. The remedies discard replicas, so placement's view alone is never enough to suggest them.
fn unserved_problems(
    overview: &OverviewResponse,
    probes: &Probes,
    is_unheard: bool,
) -> Vec<Problem> {
    let (total, mut problems) = (overview.regions_total, Vec::new());
    // Only a running store can take an empty region.
    let can_give_up = !is_unheard
        && !probes.is_empty()
        && overview
            .stores
            .iter()
            .any(|it| StoreState::from_name(&it.state) == StoreState::Up);
    let lost = if can_give_up {
        overview.regions_lost
    } else {
        0
    };
    if let count @ 1.. = overview.regions_without_majority.saturating_sub(lost) {
        problems.push(if is_unheard {
            let text = format!("placement hears from at most half of the replicas of {count} of {total} regions");
            Problem::new(ProblemKind::Majority, text, "doctor")
        } else if probes.is_empty() {
            let text = format!("{count} of {total} regions have no majority: start their stores, or restore their links to placement");
            Problem::new(ProblemKind::Majority, text, "status")
        } else {
            let text = format!("{count} of {total} regions have no majority: start their stores, or recover if those are lost; `region give-up ID` replaces one that cannot be recovered");
            Problem::new(ProblemKind::Majority, text, "recover --help")
        });
    }
    let has_damage = (overview.stores.iter()).any(|it| !it.damaged_region_ids.is_empty());
    if lost > 0 && has_damage {
        let text = format!(
            "{lost} of {total} regions have no good replica: start any silent stores. If only logs are damaged, `recover` keeps the earlier writes; otherwise `region give-up` deletes the keys"
        );
        problems.push(Problem::new(ProblemKind::Lost, text, "recover --help"));
    } else if lost > 0 {
        let text = format!(
            "{lost} of {total} regions have no good replica: start their stores, or give up their keys if those are lost"
        );
        problems.push(Problem::new(ProblemKind::Lost, text, "region give-up"));
    }
    if let count @ 1.. = overview.gaps {
        let text = format!(
            "no store has reported a region for {count} of the key ranges: start the silent stores, or give up these keys if those are lost"
        );
        problems.push(Problem::new(
            ProblemKind::Gaps,
            text,
            if can_give_up {
                "region give-up"
            } else {
                "store list"
            },
        ));
    }
    problems
}

/// Returns the problem of a silent store whose address the store `new` has taken.
fn replacement_problem(status: &StoreStatus, new: u64) -> Option<Problem> {
    let (old, left) = (id_of(status), status.regions);
    let mut text = format!(
        "store {old} is being replaced by store {new} at its address (replicas left: {left})"
    );
    if let count @ 1.. = status.regions_without_majority {
        text += &format!(
            "; {count} of its regions have no majority, so start it if its directory still exists, \
             perhaps unmounted or below a mount point"
        );
    }
    (left > 0).then(|| {
        Problem::about(
            ProblemKind::Silent,
            old,
            text,
            &format!("region list --store {old}"),
        )
    })
}

/// Returns the running store that has taken the address of a silent, draining one.
fn replacement_of(status: &StoreStatus, overview: &OverviewResponse) -> Option<u64> {
    let old = status
        .store
        .as_ref()
        .filter(|it| is_silent(status) && it.state() == metapb::StoreState::Offline)?;
    let running = overview
        .stores
        .iter()
        .filter(|it| StoreState::from_name(&it.state) == StoreState::Up);
    Some(
        running
            .flat_map(|it| &it.store)
            .find(|it| it.address == old.address)?
            .id,
    )
}

/// Returns the problems of regions whose data needs an operator's decision.
fn data_problems(overview: &OverviewResponse) -> impl Iterator<Item = Problem> {
    let stores = overview.stores.iter();
    let irreparable = stores.flat_map(|it| &it.irreparable_region_ids).min();
    let irreparable = irreparable.map(|id| {
        let text = format!("every replica of region {id} is damaged: overwrite or delete the keys that fail; if that does not end it, they need a backup");
        let arguments = format!("region give-up {id}  # export its readable keys first");
        Problem::new(ProblemKind::Irreparable, text, &arguments)
    });
    let different = Integrity::of(overview).different_regions.first().map(|id| {
        let arguments = format!("check {id}  # then `region remove-peer` for the one that differs");
        Problem::new(
            ProblemKind::Different,
            format!("the replicas of region {id} differ"),
            &arguments,
        )
    });
    irreparable.into_iter().chain(different)
}

fn starvation_problem(status: &StoreStatus) -> Option<Problem> {
    let (id, ms) = (id_of(status), status.starved_us? / 1000);
    let text = format!(
        "store {id} has waited {ms} ms at a time for a processor, and gives up its leaders: check its machine's load and its CPU limit"
    );
    Some(Problem::about(
        ProblemKind::Starved,
        id,
        text,
        &format!("explain store {id}"),
    ))
}

fn drain_problem(status: &StoreStatus) -> Option<Problem> {
    let (id, obstacle) = (id_of(status), &status.drain_obstacle);
    (!obstacle.is_empty()).then(|| {
        let text = format!("the drain of store {id} cannot finish: {obstacle}");
        Problem::about(
            ProblemKind::Drain,
            id,
            text,
            &format!("store cancel-drain {id}  # or add a store, and it continues"),
        )
    })
}

fn damage_problem(status: &StoreStatus, address: &str) -> Option<Problem> {
    let (id, regions) = (id_of(status), &status.damaged_region_ids);
    let damage = status
        .integrity
        .as_ref()
        .map(|it| it.damage.as_str())
        .filter(|it| !it.is_empty());
    let (state, arguments) = match regions.first() {
        Some(first) => (
            format!(
                "waits for {} of its replicas to be rebuilt: {}",
                regions.len(),
                damage.unwrap_or("they are damaged")
            ),
            format!("explain region {first}"),
        ),
        None => (
            format!("is replacing a file: {}", damage?),
            format!("explain store {id}"),
        ),
    };
    let text = format!("store {id} ({address}) {state}");
    Some(Problem::about(ProblemKind::Damage, id, text, &arguments))
}

fn is_silent(status: &StoreStatus) -> bool {
    let state = StoreState::from_name(&status.state);
    !state.is_running() && state != StoreState::Tombstone
}

/// Returns whether a probe or another store has reached the store well after its last heartbeat.
fn is_running(status: &StoreStatus, overview: &OverviewResponse, probe: Option<&Probe>) -> bool {
    let silent_ms = status.silent_ms.unwrap_or(0);
    let later = overview.stores.iter().filter(|it| {
        it.silent_ms
            .is_some_and(|ms| ms + LINK_AGE_MS_MAX <= silent_ms)
    });
    let mut links = later.flat_map(|it| &it.network).flat_map(|it| &it.links);
    matches!(probe, Some(Probe::Ready | Probe::NotReady(_)))
        || links.any(|it| it.store_id == id_of(status))
}

fn readiness_problem(status: &StoreStatus, probe: Option<&Probe>) -> Option<Problem> {
    let state = match probe {
        Some(Probe::Ready) => return None,
        Some(Probe::Silent(error)) => format!("does not answer ({error})"),
        Some(Probe::NotReady(reason)) => format!("is not ready: {reason}"),
        None => format!(
            "is not ready: {}",
            status
                .network
                .as_ref()
                .filter(|it| !it.not_ready.is_empty())?
                .not_ready
        ),
    };
    let store = status.store.as_ref()?;
    let text = format!("store {} ({}) {state}", store.id, store.address);
    Some(Problem::about(
        ProblemKind::Unready,
        store.id,
        text,
        &format!("explain store {}", store.id),
    ))
}

fn store_problems(
    status: &StoreStatus,
    overview: &OverviewResponse,
    probe: Option<&Probe>,
) -> Vec<Problem> {
    let store = status.store.clone().unwrap_or_default();
    let (id, address, mut problems) = (store.id, store.address, Vec::new());
    if is_silent(status) {
        let silence = status
            .silent_ms
            .map_or("no heartbeat yet".to_owned(), |ms| {
                format!("silent for {} s", ms / 1000)
            });
        if is_running(status, overview, probe) {
            let version = overview.cluster_version;
            let advice = if (CLUSTER_VERSION_FIRST..CLUSTER_VERSION_MIN).contains(&version) {
                &upgrade_advice(version)
            } else if shortages::may_block_leader(overview) {
                "first end the shortage of placement's leader"
            } else {
                "check its --placement and the network"
            };
            let text = format!(
                "store {id} ({address}) runs, but does not reach placement: {silence}; {advice}"
            );
            return vec![Problem::about(ProblemKind::Unheard, id, text, "doctor")];
        }
        let text = format!("store {id} ({address}) is {}: {silence}", status.state);
        let arguments = if status.regions_without_majority > 0 {
            format!("explain store {id}  # start it again")
        } else if status.is_needed {
            format!("explain store {id}  # start it again, or add a store to replace it")
        } else {
            format!("store drain {id}  # only if it cannot be started again")
        };
        // The store's last report is stale, so skip the other checks.
        return vec![Problem::about(ProblemKind::Silent, id, text, &arguments)];
    }
    let is_explained = explains_disk_errors(overview, &address);
    if !is_explained {
        problems.extend(disk_problems(status, &address));
    }
    problems.extend(damage_problem(status, &address));
    // A full, stalled or damaged disk already explains a failing task.
    if problems.is_empty() && !is_explained && !status.task_failure.is_empty() {
        let text = format!("store {id} ({address}) {}", status.task_failure);
        problems.push(Problem::about(ProblemKind::Task, id, text, "doctor"));
    }
    if !status.unreachable_from.is_empty() {
        let from: Vec<String> = status.unreachable_from.iter().map(u64::to_string).collect();
        let text = format!(
            "store {id} cannot be reached at {address} from store {}: {}; check its --advertise-addr and the network",
            from.join(", "),
            status.unreachable_reason
        );
        problems.push(Problem::about(ProblemKind::Unreachable, id, text, "doctor"));
    }
    problems
}

/// Returns the problems of a running store whose disk is full, stalls or fails.
fn disk_problems(status: &StoreStatus, address: &str) -> Vec<Problem> {
    let (id, mut problems) = (id_of(status), Vec::new());
    if status.space.is_some_and(|it| it.lacks_room) {
        let text = format!("store {id} ({address}) {LACKS_ROOM}");
        problems.push(Problem::about(ProblemKind::Full, id, text, "store list"));
    } else if status.is_out_of_space {
        let text = format!(
            "store {id} ({address}) has no space for writes: add a store, make its disk larger, or delete data"
        );
        problems.push(Problem::about(
            ProblemKind::Full,
            id,
            text,
            "simulate add-store",
        ));
    }
    // A full disk also stalls, and is already reported.
    if let Some(ms @ STALL_REPORTED_MS..) = status.stalled_ms.filter(|_| problems.is_empty()) {
        let text = format!(
            "the disk of store {id} ({address}) has been stalled for {} s: check the disk, and replace the store if it stays so",
            ms / 1000
        );
        problems.push(Problem::about(ProblemKind::Stalled, id, text, "doctor"));
    }
    if !status.maintenance_failure.is_empty() {
        let text = format!(
            "store {id} ({address}) cannot flush or compact, and will refuse writes if that lasts: {}",
            status.maintenance_failure
        );
        problems.push(Problem::about(ProblemKind::Maintenance, id, text, "doctor"));
    }
    problems
}
