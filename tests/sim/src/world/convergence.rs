//! The liveness phase: after all faults are healed, the cluster must converge within bounded time.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_keys::KeyView;
use tinykv_raft::{GroupId, LeaderPriority};
use tinykv_replica::{PeerRole, Region};
use tinykv_store::context::convert::region_to_proto;

use super::super::event::SimEvent;
use super::super::network::Conditions;
use super::super::transactions::Bank;
use super::super::units::find_record_problem;
use super::{SUCCEEDED_MIN, World};

/// Time limit for a healed cluster to accept writes in every region, and for all replicas to agree.
pub(super) const LIVENESS_LIMIT: Duration = Duration::from_secs(15);
/// The interval between convergence checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The progress of the liveness phase.
#[derive(Debug)]
pub(super) struct LivenessPhase {
    until: Duration,
    /// Keys that still need a final write.
    pub(super) unwritten: Vec<String>,
    /// Keys that still need a final read.
    pub(super) unread: Vec<String>,
    /// Whether a scan of all keys has completed.
    pub(super) is_scanned: bool,
    has_converged: bool,
}

impl LivenessPhase {
    pub(super) fn has_converged(&self) -> bool {
        self.has_converged
    }
}

impl World {
    /// Heals all faults and starts the liveness phase.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        self.context.trace(format_args!("healed"));
        self.context.network.heal(Some(Conditions::HEALTHY));
        self.distribute_contacts();
        let addresses = self.addresses();
        for at in &addresses {
            self.host(*at).computer().clear_faults();
            let (host, context) = self.host_and_context(*at);
            host.set_leader_priority(context, LeaderPriority::Normal);
        }
        // The clients of units read their keys themselves.
        let keys = if self.clients.is_empty() {
            &[]
        } else {
            &self.keys[..]
        };
        self.healed = Some(LivenessPhase {
            until: self.context.now() + LIVENESS_LIMIT,
            // Write only every other key, so that the rest are compared as the faults left them.
            unwritten: keys.iter().step_by(2).cloned().collect(),
            unread: keys.to_vec(),
            is_scanned: keys.is_empty(),
            has_converged: false,
        });
        for at in addresses {
            if !self.host(at).is_running() {
                self.start(at)?;
            }
        }
        for client in 0..self.clients.len() {
            let begin = SimEvent::Begin { client };
            self.context.schedule.after(Duration::ZERO, begin);
        }
        self.maybe_close_bank();
        self.context
            .schedule
            .after(POLL_INTERVAL, SimEvent::CheckConvergence);
        Ok(())
    }

    /// Checks whether the cluster has converged. If not, schedules another check, or fails once the
    /// time limit has passed.
    pub(super) fn check_convergence(&mut self) -> Result<(), String> {
        let now = self.context.now();
        if self.bank.as_ref().is_some_and(Bank::has_open_program) {
            self.maybe_close_bank();
        }
        let problem = self.convergence_problem();
        let Some(healed) = &mut self.healed else {
            return Ok(());
        };
        match problem {
            None => {
                healed.has_converged = true;
                Ok(())
            }
            Some(problem) if now >= healed.until => Err(format!(
                "liveness: {LIVENESS_LIMIT:?} after everything was mended {problem}"
            )),
            Some(_) => {
                self.finish_moves();
                self.notify_lost_peers();
                for client in 0..self.clients.len() {
                    self.begin_task(client);
                }
                self.context
                    .schedule
                    .after(POLL_INTERVAL, SimEvent::CheckConvergence);
                Ok(())
            }
        }
    }

    /// Closes the bank, unless faults have kept its program from doing enough. Unlike other clients,
    /// a program makes few final calls.
    fn maybe_close_bank(&mut self) {
        if self.context.report.succeeded >= SUCCEEDED_MIN
            || !self.bank.as_ref().is_some_and(Bank::has_open_program)
        {
            self.with_bank(|bank| bank.close());
        }
    }

    /// Returns the first reason that the cluster has not converged, if any.
    fn convergence_problem(&self) -> Option<String> {
        let healed = self.healed.as_ref()?;
        if let Some(key) = healed.unwritten.first() {
            return Some(format!("key {key} cannot be written"));
        }
        if let Some(key) = healed.unread.first() {
            return Some(format!("key {key} cannot be read"));
        }
        if self.clients.iter().any(|client| !client.is_idle()) {
            return Some("an operation has no end".to_owned());
        }
        if let Some(problem) = self.bank.as_ref().and_then(Bank::pending_work) {
            return Some(problem);
        }
        if !healed.is_scanned {
            return Some("a scan has no end".to_owned());
        }
        let regions = self.newest_regions();
        let torn = gap_or_overlap(&regions).or_else(|| self.find_stale_peer(&regions));
        let torn = torn.or_else(|| {
            let regions: Vec<Region> = regions.values().cloned().collect();
            if self.members.is_empty() {
                None
            } else {
                self.placement_problem(&regions)
            }
        });
        let torn = torn.or_else(|| self.context.feeds.as_ref()?.pending_work());
        torn.or_else(|| {
            regions
                .keys()
                .find_map(|group| self.replica_difference(*group))
        })
    }

    /// Advances the peer moves that are still in progress.
    fn finish_moves(&mut self) {
        if !self.members.is_empty() {
            // Placement completes the moves itself.
            return;
        }
        let is_learner = |region: &Region| {
            let mut roles = region.peers.iter().map(|peer| peer.role);
            roles.any(|role| role == PeerRole::Learner)
        };
        let newest = self.newest_regions().into_keys();
        let unfinished: Vec<(usize, Region)> = newest
            .filter_map(|group| {
                let index = self.leader(group)?;
                let region = &self.stores[index].host.region(group)?.region;
                let mut stores = region.peers.iter().map(|peer| peer.store);
                let is_damaged = stores.any(|store| self.is_damaged(group, store));
                (is_damaged || is_learner(region)).then(|| (index, region.clone()))
            })
            .collect();
        for (index, region) in unfinished {
            if self.context.random.chance(3) {
                self.move_a_peer_of(index, &region);
            }
        }
    }

    /// Reports the current region to each damaged, uninitialized peer, in clusters without
    /// placement. Such a peer knows no other peer that could confirm its membership, and would
    /// normally ask placement.
    fn notify_lost_peers(&mut self) {
        if !self.members.is_empty() {
            return;
        }
        let newest = self.newest_regions();
        for store in &mut self.stores {
            let Some(running) = &store.host.running else {
                continue;
            };
            let groups = running.shards.groups();
            let statuses = groups.filter_map(|it| Some((it, running.shards.status(it)?)));
            let lost = statuses.filter(|(_, it)| it.damaged && it.state.is_none());
            let told = lost.filter_map(|(group, status)| {
                let successor = || newest.values().find(|it| it.contains(&status.start));
                let region = newest.get(&group).or_else(successor)?;
                Some((group, region_to_proto(region, KeyView::Stored)?))
            });
            let told: Vec<_> = told.collect();
            for (group, known) in told {
                store.on_orphan(&mut self.context, group, &known);
            }
        }
    }

    /// Reports a peer that still exists although it is not a member of the newest region (M7).
    fn find_stale_peer(&self, regions: &BTreeMap<GroupId, Region>) -> Option<String> {
        for store in &self.stores {
            let Some(running) = &store.host.running else {
                if store.has_left {
                    continue;
                }
                return Some(format!("store {} does not run", store.host.id));
            };
            for group in running.shards.groups() {
                let Some(region) = regions.get(&group) else {
                    return Some(format!(
                        "M7: store {} has a peer of group {group}, which is in service nowhere",
                        store.host.id
                    ));
                };
                if region.peer_on(store.host.id).is_none() {
                    return Some(format!(
                        "M7: store {} still has a peer of {region:?}",
                        store.host.id
                    ));
                }
            }
        }
        None
    }

    /// Describes a difference between the replicas of a group, or a record that units or feeds left behind.
    fn replica_difference(&self, group: GroupId) -> Option<String> {
        let Some(leader) = self.leader(group) else {
            return Some(format!("group {group} has no leader"));
        };
        let leader = &self.stores[leader].host;
        let region = &leader.region(group)?.region;
        let wanted = leader.content(group)?;
        for peer in &region.peers {
            let host = &self.stores[super::index_of(peer.store)].host;
            match host.content(group) {
                Some(content) if content == wanted => {}
                Some(content) if content.applied == wanted.applied => {
                    return Some(format!(
                        "R4: group {group} has other data on store {} than on store {} at index \
                         {}: {:?} and {:?}",
                        host.id, leader.id, content.applied, content.pairs, wanted.pairs
                    ));
                }
                other => {
                    return Some(format!(
                        "group {group} is at {:?} on store {} and at {} on store {}",
                        other.map(|content| content.applied.0),
                        host.id,
                        wanted.applied,
                        leader.id
                    ));
                }
            }
        }
        let of_units = (self.context.units.is_some()
            || self.context.archives.iter().any(|it| it.is_standby()))
        .then(|| find_record_problem(&wanted.pairs))
        .flatten();
        of_units.or_else(|| self.context.feeds.as_ref()?.leftover_record(&wanted.pairs))
    }
}

/// Reports a key range that the newest regions do not cover exactly once (M1).
fn gap_or_overlap(regions: &BTreeMap<GroupId, Region>) -> Option<String> {
    let mut sorted: Vec<&Region> = regions.values().collect();
    sorted.sort_by_key(|region| region.start.clone());
    let mut reached = Some(bytes::Bytes::new());
    for region in sorted {
        if reached.as_ref() != Some(&region.start) {
            return Some(format!(
                "M1: after {reached:?} comes region {region:?}: {regions:?}"
            ));
        }
        reached = (!region.end.is_empty()).then(|| region.end.clone());
    }
    reached.map(|reached| format!("M1: from {reached:?} on there is no region"))
}
