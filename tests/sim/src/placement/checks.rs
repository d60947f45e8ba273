//! Checks a member's state and responses against the invariants.

use tinykv_placement::convert::region_from_proto;
use tinykv_placement::schedule::Rule;
use tinykv_placement::timestamps::Timestamp;
use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_proto::{pdpb, placement};
use tinykv_raft::{GroupId, Term};

use super::super::event::Context;
use super::super::invariants::Floor;
use super::member::Member;
use super::{GROUP, Reply};

impl Member {
    /// Records that this member has become leader, once per term.
    pub(super) fn record_leadership(&mut self, context: &mut Context) {
        let id = self.host.id;
        let Some(life) = &mut self.life else {
            return;
        };
        let term = life.service.leadership().map(|leadership| leadership.term);
        if term.is_some() && term != life.last_led_term {
            life.last_led_term = term;
            life.ended = 0;
            context.trace(format_args!("member {id} leads placement in {term:?}"));
            if context.invariants.placement.on_leadership(id) {
                context.report.probe("placement_failover");
            }
        }
    }

    /// Checks a leader's routes, peer addresses and cluster version. Called on every tick.
    pub(super) fn check_leadership(&mut self, context: &mut Context) -> Result<(), String> {
        let Some(life) = &mut self.life else {
            return Ok(());
        };
        let Some(leadership) = life.service.leadership() else {
            return Ok(());
        };
        if life.service.clock_ahead_ms() != 0 {
            context.report.probe("time_beside_a_wrong_wall_clock");
        }
        let coordinator = leadership.coordinator();
        for ended in coordinator.ended_operators().skip(life.ended) {
            life.ended += 1;
            let (action, ending) = (ended.operator.action.name(), ended.ending.to_string());
            context.trace(format_args!("operator ended: {action} {ending}"));
            if ending == "success" {
                context.report.probe("operator_finished");
                if action == "replace-replica" {
                    context.report.probe("peer_moved");
                }
            }
        }
        self.check_peers_are_known()?;
        let state = self.state.read();
        // Every simulated cluster is new, and no fault during its founding may lower its version.
        let version = state.cluster_version();
        if version != CLUSTER_VERSION_MAX {
            return Err(format!(
                "member {} leads a new cluster at version {version}",
                self.host.id
            ));
        }
        context.invariants.placement.on_routes(&state, self.host.id)
    }

    /// Returns whether this member leads, and neither runs a repair nor knows a reason for one.
    pub(crate) fn has_finished_repairs(&self) -> bool {
        let Some(leadership) = self.life.as_ref().and_then(|it| it.service.leadership()) else {
            return false;
        };
        let coordinator = leadership.coordinator();
        let view = coordinator.view();
        let mut reports = view.stores.values().flat_map(|it| &it.stats.integrity);
        let mut rules = view.operators.values().map(|it| it.reason.rule);
        reports.all(|it| it.unreadable.is_empty()) && rules.all(|it| it != Rule::DamagedReplica)
    }

    /// Returns whether this member leads, and runs no operator.
    pub(crate) fn is_idle(&self) -> bool {
        let leadership = self.life.as_ref().and_then(|it| it.service.leadership());
        leadership.is_some_and(|it| it.coordinator().view().operators.is_empty())
    }

    /// Checks that a leader knows the address of each peer in the group, including one that is
    /// being removed (R11).
    fn check_peers_are_known(&self) -> Result<(), String> {
        let state = self.host.region(GROUP);
        let mut peers = state.iter().flat_map(|it| &it.region.peers);
        match peers.find(|peer| self.host.destination(peer.store).is_none()) {
            None => Ok(()),
            Some(peer) => Err(format!(
                "R11: member {} leads and does not know where peer {} is",
                self.host.id, peer.id
            )),
        }
    }

    /// Checks a response before it is sent. `arrival` is the history when its call arrived.
    pub(super) fn check(
        &self,
        context: &mut Context,
        reply: &Reply,
        arrival: Floor,
    ) -> Result<(), String> {
        let floor = context
            .invariants
            .placement
            .floor_for(self.host.id, arrival);
        match reply {
            Reply::Order(order) => self.check_order(context, order),
            Reply::SplitIds(response) => {
                let ids = response.ids.iter();
                let ids =
                    ids.flat_map(|it| it.new_peer_ids.iter().copied().chain([it.new_region_id]));
                let (first, last) = (ids.clone().min(), ids.max());
                match first.zip(last) {
                    Some((first, last)) => {
                        context.invariants.placement.on_ids(first..last + 1, floor)
                    }
                    None => Ok(()),
                }
            }
            Reply::FreshId(response) => context
                .invariants
                .placement
                .on_ids(response.id..response.id + 1, floor),
            Reply::Region(response) => match &response.region {
                Some(region) => context
                    .invariants
                    .placement
                    .on_region_served(&region_from_proto(region)?, floor),
                None => Ok(()),
            },
            Reply::GivenUp(response) => {
                for id in &response.new_region_ids {
                    context.report.probe("region_given_up");
                    context
                        .invariants
                        .replacements
                        .entry(GroupId(*id))
                        .or_insert(true);
                }
                Ok(())
            }
            Reply::MembersChanged(response) => {
                record_refusal(context, response);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn check_order(
        &self,
        context: &mut Context,
        order: &pdpb::RegionHeartbeatResponse,
    ) -> Result<(), String> {
        let error = order.header.as_ref().and_then(|it| it.error.as_ref());
        if let Some(error) = error {
            context.trace(format_args!("heartbeat refused: {}", error.message));
            context
                .report
                .probe(if error.message.contains("was heard in term") {
                    "heartbeat_of_a_deposed_leader_refused"
                } else {
                    "outdated_heartbeat_refused"
                });
            return Ok(());
        }
        context.trace(format_args!("{order:?}"));
        context
            .invariants
            .placement
            .on_order(&self.state.read(), order)
    }

    pub(super) fn check_timestamps(
        &self,
        context: &mut Context,
        response: &pdpb::TsoResponse,
        term: Option<Term>,
        knows_time: bool,
        arrival: Floor,
    ) -> Result<(), String> {
        let last = response.timestamp.unwrap_or_default();
        let last = Timestamp {
            physical_ms: last.physical as u64,
            logical: last.logical as u32,
        };
        let term = term.or(self.life.as_ref().and_then(|it| it.last_led_term));
        let term = term.ok_or("M9: a member that never led serves timestamps")?;
        let now = knows_time.then(|| self.host.local_time(context));
        context
            .invariants
            .placement
            .check_timestamp_rate(term, last, now)?;
        let placement = &mut context.invariants.placement;
        let floor = placement.floor_for(self.host.id, arrival);
        if placement.on_timestamps(term, last, response.count, floor)? {
            context.report.probe("timestamp_after_failover");
        }
        Ok(())
    }
}

fn record_refusal(context: &mut Context, response: &placement::ChangeMembersResponse) {
    let header = response.header.as_ref();
    if header.is_some_and(|header| header.error.is_some()) {
        context.report.probe("change_of_members_refused");
    }
}
