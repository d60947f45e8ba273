//! Checks the shard's changes to regions, leaders and leases against the invariants.

use std::sync::Arc;
use std::time::Duration;

use tinykv_node::hooks::Hooks;
use tinykv_raft::{EntryId, GroupId, PeerId, Term};
use tinykv_replica::{
    Event, LeaseCell, LocalBody, LocalMessage, ObservedEntry, ReadGrant, RegionChange, RegionState,
    Replica, StateMachine, SupportRenewal,
};

use super::super::event::Context;
use super::super::invariants::{Leadership, Progress, ReadStart};
use super::super::observed_machine::ADDED_OBSERVATIONS;
use super::{Host, HostError, ProcessState};

/// An applied log entry.
pub(super) struct AppliedEntry {
    group: GroupId,
    entry: EntryId,
    /// The region's state before the entry, if this store was its leader.
    before: Option<Arc<RegionState>>,
}

impl<S: StateMachine> Host<S> {
    pub(super) fn on_region_change(
        &mut self,
        context: &mut Context,
        change: &RegionChange,
    ) -> Result<(), HostError> {
        let store = self.id;
        if let Some(running) = &self.running {
            running.directory.apply(change);
            running.tails.on_region_changed(change);
        }
        match change {
            RegionChange::Region { peer, state } => {
                context.trace(format_args!("store {store} region {:?}", state.region));
                let seen = self.on_region(context, *peer, state);
                seen.map_err(HostError::Violation)?;
            }
            RegionChange::Machine(state) => {
                if let Some(running) = &mut self.running {
                    running.regions.insert(state.region.id, Arc::clone(state));
                }
            }
            RegionChange::Leader {
                group,
                peer,
                leader,
                term,
                is_here,
            } => {
                context.trace(format_args!(
                    "store {store} group {group} term {term} leader {leader:?}"
                ));
                let Some(running) = &mut self.running else {
                    return Ok(());
                };
                running.leads.remove(group);
                running.changed.push(*group);
                if *is_here {
                    running.leads.insert(*group, *term);
                    self.check_election(context, *group, *term, *peer)
                        .map_err(HostError::Violation)?;
                    context.report.probe("leader_elected");
                    if let Some(archives) = &context.archives {
                        archives.on_leader(*group, context.now());
                    }
                    let seen = context.on_leader(store, *group, *term, *peer);
                    seen.map_err(HostError::Violation)?;
                }
            }
            RegionChange::Gone { group, .. } => {
                context.trace(format_args!("store {store} group {group} gone"));
                context.report.probe("peer_removed");
                if let Some(running) = &mut self.running {
                    running.regions.remove(group);
                    running.supported.remove(group);
                    running.leads.remove(group);
                }
                context.invariants.on_lease_released(store, *group);
            }
        }
        Ok(())
    }

    /// Checks an applied entry, and wakes the reads of its journal.
    pub(super) fn on_observed(
        &self,
        context: &mut Context,
        observed: &ObservedEntry,
    ) -> Result<(), String> {
        let (id, group, entry) = (self.id, observed.group, observed.entry);
        context.detail(format_args!(
            "store {id} group {group} applied {entry:?}: {:?}",
            observed.events
        ));
        context
            .invariants
            .on_applied(context.schedule.now(), id, observed)?;
        if let Some(running) = &self.running {
            running.recordings.on_observed(observed);
        }
        if let Some(archives) = context
            .archives
            .as_ref()
            .filter(|_| self.config.observe_writes)
        {
            archives.ledger().on_applied(context.now(), observed);
        }
        // A standby writes copies of the primary's locks.
        if self.config.observe_writes && context.archives.is_none() {
            context.invariants.raw_locks.on_applied(observed)?;
        }
        if let Some((feeds, running)) = context.feeds.as_ref().zip(self.running.as_ref())
            && self.config.observe_writes
        {
            feeds.on_applied(context.now(), observed, running.leads.get(&group).copied())?;
            // Further wake-ups would hide a lost one.
            if observed.events.len() > ADDED_OBSERVATIONS {
                running.tails.on_observed(observed);
            }
        }
        Ok(())
    }

    fn on_region(
        &mut self,
        context: &mut Context,
        peer: PeerId,
        state: &Arc<RegionState>,
    ) -> Result<(), String> {
        let region = &state.region;
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        context.invariants.on_region(self.id, peer, region)?;
        if let Some(feeds) = &context.feeds {
            feeds.on_region(region);
        }
        let before = running.regions.insert(region.id, Arc::clone(state));
        running.changed.push(region.id);
        if region.is_joint() {
            context.report.probe("joint");
        }
        let was_joint = before.as_ref().is_some_and(|it| it.region.is_joint());
        let leads = running.leads.contains_key(&region.id);
        if leads && self.computer.fails_in_joint && region.is_joint() != was_joint {
            // M11: the leader may fail at any point while entering or leaving a joint
            // configuration.
            context.report.fault("crash_in_joint");
            let ios = context.random.between(1, 12);
            self.computer
                .env
                .crash_at(self.computer.env.io_count() + ios);
        }
        let version = region.epoch.version;
        let before = before.filter(|before| before.region.epoch.version < version);
        if let Some(before) = before {
            context.report.probe(change_probe(&before, state));
            let reached = self.versions.entry(region.id).or_default();
            if *reached >= version {
                context.report.probe("split_replayed_after_crash");
            }
            *reached = version.max(*reached);
        }
        Ok(())
    }

    /// Counts merge sources that are destroyed because a snapshot has overtaken their merge.
    pub(super) fn count_overtaken_merges(&self, context: &mut Context, message: &LocalMessage) {
        if let LocalBody::DestroySource { recorded: Some(_) } = message.body {
            context.report.probe("source_overtaken_by_a_snapshot");
        }
    }

    /// Checks the current expiry of a lease.
    fn check_lease(&self, context: &mut Context, lease: &LeaseCell) -> Result<(), String> {
        /// The expiry that stands for the endless lease of a group with one voter.
        const END_OF_RUN: Duration = Duration::from_hours(24);

        let Some(running) = &self.running else {
            return Ok(());
        };
        let Some(state) = running.regions.get(&lease.group) else {
            return Err(format!(
                "store {} has a lease of group {}, which is not in service there",
                self.id, lease.group
            ));
        };
        let replica = running.shards.replica(lease.group);
        let configuration = replica.map(Replica::configuration);
        let applied = running.engine.applied(lease.group);
        let invariants = &mut context.invariants;
        invariants
            .rounds
            .on_lease(self.id, lease, configuration, applied)?;
        let until = invariants.support.on_lease(lease)?.min(END_OF_RUN);
        // A lease outlasts a stop of its clock, so no read may trust it then.
        if !self.computer.clock.stopped_until().is_zero() {
            return Ok(());
        }
        let until = self.computer.clock.true_instant(until);
        invariants.on_lease(context.schedule.now(), self.id, &state.region, until)
    }

    /// Publishes a promise of another store, and checks the leases that it extends.
    pub(super) fn on_renewal(
        &self,
        context: &mut Context,
        renewal: SupportRenewal,
    ) -> Result<(), String> {
        let Some(running) = &self.running else {
            return Ok(());
        };
        context.invariants.support.on_renewal(renewal)?;
        running.directory.renew_support(renewal);
        for lease in running.supported.values() {
            context.report.probe("lease_renewed_by_support");
            self.check_lease(context, lease)?;
        }
        Ok(())
    }

    pub(super) fn on_lease(
        &mut self,
        context: &mut Context,
        lease: LeaseCell,
    ) -> Result<(), HostError> {
        self.check_lease(context, &lease)
            .map_err(HostError::Violation)?;
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        let group = lease.group;
        match lease.supporters {
            Some(_) => running.supported.insert(group, lease.clone()),
            None => running.supported.remove(&group),
        };
        if context.random.chance(self.withholds_one_in) {
            running.directory.revoke_lease(group);
        } else if running.directory.grant_lease(&lease) {
            context.report.probe("read_in_lease");
            self.post(context, Event::ReadInLease(group));
        }
        Ok(())
    }

    fn check_election(
        &self,
        context: &Context,
        group: GroupId,
        term: Term,
        leader: PeerId,
    ) -> Result<(), String> {
        let Some(running) = &self.running else {
            return Ok(());
        };
        let Some(replica) = running.shards.replica(group) else {
            return Ok(());
        };
        let log = running.engine.log_reader();
        let configuration = replica.configuration();
        let term_at = |index| log.term(group, index);
        let invariants = &context.invariants;
        invariants.on_election(group, term, leader, configuration, term_at)
    }

    /// Checks a granted read index against the state at the time of its request (R10).
    pub(super) fn check_read(
        &self,
        context: &Context,
        group: GroupId,
        grant: &ReadGrant,
        asked: &ReadStart,
    ) -> Result<(), HostError> {
        let Some(running) = &self.running else {
            return Ok(());
        };
        let replica = running.shards.replica(group);
        let leader = replica.filter(|replica| replica.is_leader());
        let leading = leader.map(|leader| Leadership {
            term: leader.hard_state().term,
            configuration: leader.configuration(),
        });
        let applied = running.engine.applied(group);
        let term_at = running.engine.log_reader().term(group, grant.index);
        let read = context
            .invariants
            .on_read(group, grant, asked, applied, leading, term_at);
        read.map_err(HostError::Violation)
    }

    /// Returns the region's published state, if this store is its leader.
    fn region_led(&self, group: GroupId) -> Option<&Arc<RegionState>> {
        let running = self.running.as_ref()?;
        let leads = running.leads.contains_key(&group);
        leads.then(|| running.regions.get(&group)).flatten()
    }

    /// Returns the applied entries, each with its region's state before the resulting changes are
    /// published. The state is present only on the leader.
    pub(super) fn applied_as_leader(&self, observed: &[ObservedEntry]) -> Vec<AppliedEntry> {
        let applied = |observed: &ObservedEntry| AppliedEntry {
            group: observed.group,
            entry: observed.entry,
            before: self.region_led(observed.group).cloned(),
        };
        observed.iter().map(applied).collect()
    }

    /// Checks that the entries that a leader acknowledges are durable on a majority (R6).
    pub(super) fn check_acknowledged(
        &self,
        context: &Context,
        applied: &[AppliedEntry],
    ) -> Result<(), HostError> {
        for AppliedEntry {
            group,
            entry,
            before,
        } in applied
        {
            let Some(after) = self.region_led(*group) else {
                continue;
            };
            let before = before.as_ref().map(|before| &before.region);
            let regions = [before, Some(&after.region)];
            let invariants = &context.invariants;
            let acknowledged = invariants.on_acknowledged(*group, *entry, regions);
            acknowledged.map_err(HostError::Violation)?;
        }
        Ok(())
    }

    pub(super) fn check_progress(
        &self,
        context: &mut Context,
        number: usize,
    ) -> Result<(), HostError> {
        let Some(running) = &self.running else {
            return Ok(());
        };
        for (group, replica) in running.shards.threads[number].shard.replicas() {
            self.check_progress_of(context, running, group, replica)
                .map_err(HostError::Violation)?;
        }
        Ok(())
    }

    fn check_progress_of(
        &self,
        context: &mut Context,
        running: &ProcessState<S>,
        group: GroupId,
        replica: &Replica<S>,
    ) -> Result<(), String> {
        let region = replica.region();
        let hard_state = replica.hard_state();
        let now = Progress {
            term: hard_state.term,
            commit: hard_state.commit,
            leads: replica.is_leader(),
            conf_ver: region.map_or(0, |region| region.epoch.conf_ver),
        };
        let invariants = &mut context.invariants;
        let before = invariants.on_progress(self.id, group, replica.peer().id, now)?;
        // Check only commits that the peer counted itself, as leader of an unchanged membership.
        let counted = before.is_some_and(|before| {
            let same =
                (before.term, before.leads, before.conf_ver) == (now.term, now.leads, now.conf_ver);
            same && now.leads && now.commit > before.commit
        });
        match region {
            Some(region) if counted => {
                let term_at = running.engine.log_reader().term(group, now.commit);
                invariants.on_commit(region, now, term_at)
            }
            _ => Ok(()),
        }
    }
}

/// Returns the name of the probe for the change that increased a region's version.
fn change_probe(before: &RegionState, after: &RegionState) -> &'static str {
    let is_frozen = |state: &RegionState| state.merges.freeze().is_some();
    if is_frozen(after) && !is_frozen(before) {
        "merge_frozen"
    } else if is_frozen(before) && !is_frozen(after) {
        "merge_rolled_back"
    } else if before.merges.absorbed != after.merges.absorbed {
        "merge_applied"
    } else if before.region.range() == after.region.range() {
        "merge_declined"
    } else {
        "split_applied"
    }
}
