//! Rebuilds placement after a majority of its directories is lost.
//!
//! Every store keeps a copy of the replicated state without the routes, and its replicas describe
//! the regions. A surviving member has both. A rebuild has three steps:
//!
//! 1. A [`Survey`] collects the reports of these processes, and yields a [`Plan`].
//! 2. Each store is *fenced*: it durably refuses all generations before the plan's. It responds with
//!    its final report, and the plan is computed again.
//! 3. After [`GRACE_PERIOD`], the state is written into the [`EmptyDirectory`] of one member. That
//!    member starts as a group of one, in which the other members are invited.
//!
//! An interrupted rebuild is repeated from the start, with a later generation.
//!
//! # Invariants
//!
//! * Ids exceed all ids of earlier generations, which have lower ranges (M13).
//! * Timestamps exceed all earlier ones (M13). This assumes that the lost group's timestamps gained
//!   less than [`GRACE_PERIOD`] on the stores' clocks after its last response to a heartbeat.
//! * The safe point is at least each one that a store has received, and each one that `gc_life_ms`
//!   and the known holds allowed (M13).
//! * The new member enforces the newest policy of any report from its start (M13).
//! * No member of an earlier generation serves a fenced store or votes in the new group. It exits
//!   once it reaches such a store (M14, `crate::succession`).

mod directory;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_access::Policy;
use tinykv_proto::pdpb::{StateCopy, StateMark};
use tinykv_proto::rebuild::Report;
use tinykv_replica::{PeerRole, StoreId};

use crate::convert::{region_from_proto, state_from_rows};
use crate::group::to_millis;
use crate::state::{MemberRecord, State, Successor};

pub use directory::EmptyDirectory;

/// The margin on the timestamp bound. The rebuild waits this long after the fences, so that the
/// margin makes no key expire early, and so that old members have exited.
pub const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The reports of the processes that remain of one cluster.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The reports, by the address of their process.
    pub reports: BTreeMap<String, Report>,
}

/// The outcome of a rebuild.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The first state of the new group.
    pub state: State,
    /// The member that starts the new group.
    pub member: MemberRecord,
    /// The process with the newest copy of the state.
    pub source: String,
    /// The stores that have not reported.
    pub absent_stores: BTreeSet<StoreId>,
    /// Whether all stores have restarted, so that the timestamp bound relies on their wall clocks.
    pub uses_wall_clocks: bool,
}

/// The reason why there is no plan.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the sentences explain variants and fields")]
pub enum PlanError {
    #[error(
        "placement is working, according to {process}: only a group without a majority is rebuilt"
    )]
    PlacementIsUp { process: String },
    #[error("the processes belong to different clusters, {0} and {1}")]
    SeveralClusters(u64, u64),
    #[error("no store answers: start the stores, which need no placement for that")]
    NoStore,
    #[error(
        "no process has a copy of placement's state, which clusters keep from cluster version 7: \
             save the data with `export --data-dir`"
    )]
    NoCopy,
    #[error(
        "the report of {process} cannot be read ({cause}): use the cluster's release of tinykv-ctl"
    )]
    Unreadable { process: String, cause: String },
    #[error("the group had no member {name}: its members were {}", members.join(", "))]
    UnknownMember { name: String, members: Vec<String> },
}

impl Survey {
    /// Returns the last known addresses of the stores and members that have not reported.
    pub fn missing_addresses(&self) -> Result<Vec<String>, PlanError> {
        let (_, state) = self.newest_state()?;
        let stores = state.present_stores().filter(|id| !self.has_store(*id));
        let stores = stores.map(|id| state.stores()[&id].address.as_str());
        let members = state.members().values();
        let members = members.map(|it| it.url.trim_start_matches("http://"));
        let missing = stores
            .chain(members)
            .filter(|it| !self.reports.contains_key(*it));
        Ok(missing.map(str::to_owned).collect())
    }

    /// Plans a group that the member `name` starts.
    pub fn plan(&self, name: &str) -> Result<Plan, PlanError> {
        let (source, mut state) = self.newest_state()?;
        let (mut policy, mut regions) = (Policy::clone(&state.policy()), Vec::new());
        let mut generation = state.generation();
        for report in self.reports.values() {
            if report.cluster_id != source.cluster_id {
                return Err(PlanError::SeveralClusters(
                    source.cluster_id,
                    report.cluster_id,
                ));
            }
            if report.is_placement_up {
                return Err(PlanError::PlacementIsUp {
                    process: process_name(report),
                });
            }
            generation = generation.max(report.generation);
            for region in &report.regions {
                regions.push(region_from_proto(region).map_err(|it| unreadable(report, &it))?);
            }
            match Policy::decode(&report.policy) {
                Some(enforced) if enforced.revision > policy.revision => policy = enforced,
                None if !report.policy.is_empty() => {
                    return Err(unreadable(report, &"unknown kind of policy"));
                }
                _ => {}
            }
        }
        state.adopt_routes(regions);
        let absent_stores = self.absent_stores(&state);
        let unknown = absent_stores
            .iter()
            .filter(|id| !state.stores().contains_key(id));
        let (bound_ms, uses_wall_clocks) = self.timestamp_bound_ms()?;
        let successor = Successor {
            generation: generation + 1,
            timestamp_bound_ms: bound_ms + to_millis(GRACE_PERIOD),
            policy,
            unknown_stores: unknown.copied().collect(),
        };
        state.begin_generation(successor);
        Ok(Plan {
            member: find_member(&state, name)?,
            state,
            source: process_name(source),
            absent_stores,
            uses_wall_clocks,
        })
    }

    fn newest_state(&self) -> Result<(&Report, State), PlanError> {
        let mut copies = Vec::new();
        for report in self.reports.values() {
            let Some(copy) = &report.copy else {
                continue;
            };
            if report.store_id != 0 || !self.has_diverged(report, copy)? {
                copies.push((report, copy));
            }
        }
        let newest = copies
            .into_iter()
            .max_by_key(|(report, copy)| (copy.revision, report.store_id == 0));
        let (report, copy) = newest.ok_or(PlanError::NoCopy)?;
        let state = state_from_rows(&copy.rows).map_err(|it| unreadable(report, &it))?;
        Ok((report, state))
    }

    /// Returns whether a member continues from an older copy of its directory than a store has seen.
    fn has_diverged(&self, member: &Report, copy: &StateCopy) -> Result<bool, PlanError> {
        let state = state_from_rows(&copy.rows).map_err(|it| unreadable(member, &it))?;
        let stores = self.reports.values().filter(|it| it.store_id != 0);
        let mut marks = stores.flat_map(|it| &it.copy).map(|it| StateMark {
            revision: it.revision,
            leadership: it.leadership,
            ..StateMark::default()
        });
        Ok(marks.any(|mark| state.check_mark(&mark, false).is_err()))
    }

    fn has_store(&self, store: StoreId) -> bool {
        self.reports.values().any(|it| it.store_id == store.0)
    }

    fn absent_stores(&self, state: &State) -> BTreeSet<StoreId> {
        let peers = state.routes().regions().flat_map(|it| &it.peers);
        let stores = state.present_stores().chain(peers.map(|it| it.store));
        stores
            .filter(|id| !state.has_left(*id) && !self.has_store(*id))
            .collect()
    }

    /// Returns the highest bound, and whether it relies on wall clocks. Those count only if no store
    /// kept running, because one that is ahead would make keys expire.
    fn timestamp_bound_ms(&self) -> Result<(u64, bool), PlanError> {
        let stores = self.reports.values().filter(|it| it.store_id != 0);
        let uses_wall_clocks = stores
            .map(|it| it.uses_wall_clock)
            .min()
            .ok_or(PlanError::NoStore)?;
        let trusted = self
            .reports
            .values()
            .filter(|it| uses_wall_clocks || !it.uses_wall_clock);
        let bound_ms = trusted.map(|it| it.timestamp_bound_ms).fold(0, u64::max);
        Ok((bound_ms, uses_wall_clocks))
    }
}

impl Plan {
    /// Returns the number of regions that lack a majority without the absent stores.
    pub fn regions_without_majority(&self) -> usize {
        let is_gone = |store| self.absent_stores.contains(&store) || self.state.has_left(store);
        let regions = self.state.routes().regions();
        regions
            .filter(|region| {
                let voters = region
                    .peers
                    .iter()
                    .filter(|it| it.role != PeerRole::Learner);
                2 * voters.clone().filter(|it| is_gone(it.store)).count() >= voters.count()
            })
            .count()
    }
}

fn find_member(state: &State, name: &str) -> Result<MemberRecord, PlanError> {
    let members = || state.members().values();
    members()
        .find(|it| it.name == name)
        .cloned()
        .ok_or_else(|| PlanError::UnknownMember {
            name: name.to_owned(),
            members: members().map(|it| it.name.clone()).collect(),
        })
}

fn process_name(report: &Report) -> String {
    match report.store_id {
        0 => format!("member {}", report.member_name),
        store => format!("store {store}"),
    }
}

fn unreadable(report: &Report, cause: &dyn std::fmt::Display) -> PlanError {
    PlanError::Unreadable {
        process: process_name(report),
        cause: cause.to_string(),
    }
}
