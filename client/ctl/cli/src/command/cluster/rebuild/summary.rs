//! The plan of a rebuild, as text and as JSON.

use std::fmt;

use serde::Serialize;
use tinykv_backup::manifest::format_time;
use tinykv_console::output::format_count;
use tinykv_placement::rebuild::Plan;
use tinykv_placement::timestamps::LOGICAL_BITS;
use tinykv_records::text::KeyRange;

/// The output of the command.
#[derive(Debug, Serialize)]
pub(super) struct Summary {
    /// Whether the plan was executed.
    pub(super) rebuilt: bool,
    cluster_id: u64,
    generation: u64,
    /// The process with the newest copy of the state.
    source: String,
    member: String,
    invited_members: Vec<String>,
    stores: usize,
    absent_stores: Vec<u64>,
    regions: usize,
    kept_prefixes: usize,
    placement_rules: usize,
    users: usize,
    roles: usize,
    is_authentication_enabled: bool,
    next_id: u64,
    timestamps_from: String,
    safe_point: String,
    not_recovered: Vec<String>,
}

impl Summary {
    pub(super) fn new(plan: &Plan) -> Summary {
        let (state, policy) = (&plan.state, plan.state.policy());
        let others = state
            .members()
            .values()
            .filter(|it| it.id != plan.member.id);
        Summary {
            rebuilt: false,
            cluster_id: state.cluster_id().unwrap_or_default(),
            generation: state.generation(),
            source: plan.source.clone(),
            member: plan.member.name.clone(),
            invited_members: others.map(|it| it.name.clone()).collect(),
            stores: state.present_stores().count(),
            absent_stores: plan.absent_stores.iter().map(|it| it.0).collect(),
            regions: state.routes().len(),
            kept_prefixes: state.kept_prefixes().iter().count(),
            placement_rules: state.placement_rules().resolved().len(),
            users: policy.users.len(),
            roles: policy.roles.len(),
            is_authentication_enabled: policy.is_enabled,
            next_id: state.next_id(),
            timestamps_from: format_time(state.timestamp_bound_ms() << LOGICAL_BITS),
            safe_point: format_time(state.history().safe_point),
            not_recovered: losses(plan),
        }
    }
}

/// Describes everything that the plan cannot recover.
fn losses(plan: &Plan) -> Vec<String> {
    let mut losses = vec![
        format!("changes of users, settings, stores and holds that had not reached {}, normally those of the last second", plan.source),
        "running operators, the history of the scheduler and the dashboard, and the members' audit logs".to_owned(),
        "pins: repeat manual splits and moves within split_merge_interval_ms, during which nothing is merged".to_owned(),
    ];
    for id in &plan.absent_stores {
        losses.push(if plan.state.has_left(*id) {
            format!("store {id}, which had just joined: it can return only with an empty directory")
        } else {
            format!("anything that only store {id} knows; it may return later")
        });
    }
    if let regions @ 1.. = plan.regions_without_majority() {
        losses.push(format!(
            "the majority of {}: start the absent stores, or run `recover` afterwards",
            format_count(regions as u64, "region")
        ));
    }
    for (start, end) in plan.state.routes().gaps() {
        let keys = KeyRange::new(start, end);
        losses.push(format!("the region of {keys}, until a store reports it"));
    }
    if plan.uses_wall_clocks {
        losses.push("the exact time, because all stores have restarted: check that their clocks have not jumped".to_owned());
    }
    losses
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |count: usize, noun| format_count(count as u64, noun);
        writeln!(
            f,
            "cluster {} continues from the state on {}",
            self.cluster_id, self.source
        )?;
        write!(f, "{} starts the new group", self.member)?;
        if !self.invited_members.is_empty() {
            write!(f, "; invited: {}", self.invited_members.join(", "))?;
        }
        writeln!(
            f,
            "\nrecovered: {}, {}, {}, {}, settings, placement rules, kept prefixes and the backup schedule",
            count(self.stores, "store"),
            count(self.regions, "region"),
            count(self.users, "user"),
            count(self.roles, "role")
        )?;
        let switch = if self.is_authentication_enabled {
            "enabled"
        } else {
            "disabled"
        };
        writeln!(f, "authentication stays {switch}")?;
        writeln!(
            f,
            "ids continue at {}, timestamps at {}, the safe point at {}",
            self.next_id, self.timestamps_from, self.safe_point
        )?;
        write!(f, "not recovered:")?;
        self.not_recovered
            .iter()
            .try_for_each(|loss| write!(f, "\n  - {loss}"))
    }
}
