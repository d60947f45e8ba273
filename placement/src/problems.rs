//! Detects cluster problems, for both `tinykv-ctl status` and the dashboard.

use serde::Serialize;
use tinykv_proto::placement::{OverviewResponse, StoreStatus};

/// Minimum duration of a reported disk stall. A shorter one may be a single slow write, because a
/// store takes five seconds to consider its disk healthy again.
const STALL_REPORTED_MS: u64 = 8_000;

/// A condition that makes a cluster unhealthy.
#[derive(Clone, Debug, Serialize)]
pub struct Problem {
    /// An identifier that is stable while the problem lasts.
    pub id: String,
    /// A one-sentence description.
    pub text: String,
    /// The suggested command.
    pub command: String,
}

impl Problem {
    /// Creates a problem that suggests running `tinykv-ctl` with `arguments`.
    pub fn new(id: impl Into<String>, text: impl Into<String>, arguments: &str) -> Problem {
        Problem {
            id: id.into(),
            text: text.into(),
            command: format!("tinykv-ctl {arguments}"),
        }
    }

    /// Creates the problem for a placement member that does not respond.
    pub fn silent_member(name: &str, cause: &str) -> Problem {
        Problem::new(
            format!("member {name}"),
            format!("placement member {name} does not answer ({cause})"),
            "member list",
        )
    }
}

/// Returns all problems found in an overview.
pub fn of(overview: &OverviewResponse) -> Vec<Problem> {
    let (mut problems, total) = (Vec::new(), overview.regions_total);
    if overview.leader_member_id == 0 {
        problems.push(Problem::new(
            "leader",
            "the placement driver has no leader",
            "member list",
        ));
    }
    if overview.stores.is_empty() {
        let command = "tinykv-store --data-dir DIR --placement HOST:PORT".to_owned();
        problems.push(Problem {
            command,
            ..Problem::new("stores", "no store has joined", "")
        });
    } else if total == 0 {
        problems.push(Problem::new(
            "bootstrap",
            "the cluster is not bootstrapped yet",
            "store list",
        ));
    }
    let first_of_stores = problems.len();
    problems.extend(overview.stores.iter().flat_map(of_store));
    if let count @ 1.. = overview.regions_without_majority {
        let text = format!(
            "{count} of {total} regions have no majority: start their stores, or recover if those are lost"
        );
        problems.push(Problem::new("majority", text, "recover --help"));
    }
    let incomplete = total.saturating_sub(overview.regions_complete);
    if let count @ 1.. = incomplete.saturating_sub(overview.regions_without_majority) {
        let text = format!("{count} of {total} regions lack a leader or some of their replicas");
        let silent = overview.stores.iter().filter(|it| is_silent(it));
        let is_explained = count <= silent.map(|it| u64::from(it.regions)).sum();
        let mut of_stores = problems[first_of_stores..].iter_mut();
        match of_stores.find(|it| is_explained && it.id.starts_with("silent ")) {
            // Report a dead store and its consequences as one problem.
            Some(cause) => cause.text = format!("{}; {text}", cause.text),
            None => problems.push(Problem::new("replicas", text, "region list --incomplete")),
        }
    }
    // A manual backup reports its failure to its caller.
    if let Some(backups) = &overview.backups
        && let Some(schedule) = &backups.schedule
        && !backups.error.is_empty()
    {
        let text = format!("the last backup failed: {}", backups.error);
        let arguments = format!("backup create {} --wait", schedule.url);
        problems.push(Problem::new("backup", text, &arguments));
    }
    problems
}

fn is_silent(status: &StoreStatus) -> bool {
    !["up", "offline", "tombstone"].contains(&status.state.as_str())
}

fn of_store(status: &StoreStatus) -> Vec<Problem> {
    let store = status.store.clone().unwrap_or_default();
    let (id, address, mut problems) = (store.id, store.address, Vec::new());
    if is_silent(status) {
        let silence = status
            .silent_ms
            .map_or("no heartbeat yet".to_owned(), |ms| {
                format!("silent for {} s", ms / 1000)
            });
        let text = format!("store {id} ({address}) is {}: {silence}", status.state);
        let arguments = match status.is_needed {
            true => format!("explain store {id}  # start it again, or add a store to replace it"),
            false => format!("store drain {id}  # only if it cannot be started again"),
        };
        // The store's last report is stale, so skip the other checks.
        return vec![Problem::new(format!("silent {id}"), text, &arguments)];
    }
    if status.is_out_of_space {
        let text = format!(
            "store {id} ({address}) has no space for writes: add a store, make its disk larger, or delete data"
        );
        problems.push(Problem::new(
            format!("full {id}"),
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
        problems.push(Problem::new(format!("stalled {id}"), text, "doctor"));
    }
    if !status.maintenance_failure.is_empty() {
        let text = format!(
            "store {id} ({address}) cannot flush or compact, and will refuse writes if that lasts: {}",
            status.maintenance_failure
        );
        problems.push(Problem::new(format!("maintenance {id}"), text, "doctor"));
    }
    if !status.unreachable_from.is_empty() {
        let from: Vec<String> = status.unreachable_from.iter().map(u64::to_string).collect();
        let text = format!(
            "store {id} cannot be reached at {address} from store {}: {}; check its --advertise-addr and the network",
            from.join(", "),
            status.unreachable_reason
        );
        problems.push(Problem::new(format!("unreachable {id}"), text, "doctor"));
    }
    problems
}
