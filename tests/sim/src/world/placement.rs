//! Delivers all requests to placement, and its responses.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tinykv_placement::schedule::ManualRequest;
use tinykv_placement::timestamps::Timestamp;
use tinykv_proto::pdpb;
use tinykv_raft::GroupId;
use tinykv_replica::{Region, StoreId};

use super::super::client::Completion;
use super::super::event::{Caller, PlacementCall, PlacementResponse, SimEvent};
use super::super::placement::{Member, Question, Reply, request};
use super::{World, index_of};

impl World {
    /// Returns placement's leader. A deposed or paused one may still believe that it leads, and is left out.
    pub(super) fn placement_leader(&self) -> Option<&Member> {
        let now = self.context.now();
        let active = self
            .living_members()
            .filter(|it| it.host.computer.paused_until <= now);
        let leaders = active.filter_map(|it| Some((it.led_term(&self.context)?, it)));
        Some(leaders.max_by_key(|(term, _)| *term)?.1)
    }

    pub(super) fn serving_member(&self) -> Option<StoreId> {
        self.placement_leader().map(|it| it.host.id)
    }

    pub(super) fn on_placement_call(&mut self, asked: PlacementCall) -> Result<(), String> {
        let now = self.context.now();
        let to = asked.to;
        let Some(index) = self.member_index(to) else {
            return Ok(());
        };
        let member = &mut self.members[index];
        let paused_until = member.host.computer.paused_until;
        if paused_until > now {
            let again = SimEvent::PlacementCall(Box::new(asked));
            self.context.schedule.after(paused_until - now, again);
            return Ok(());
        }
        if member.host.running.is_none() && member.search.is_none() {
            // The machine refuses the connection immediately, so the caller switches to another
            // member.
            let was_locating = matches!(asked.question, Question::Locate(_));
            let refused = Reply::Failed { was_locating };
            self.context
                .send_from_placement(to, asked.from, asked.call, refused);
            return Ok(());
        }
        let outcome = member.on_request(&mut self.context, asked);
        self.on_work_result(to, outcome)
    }

    pub(super) fn on_placement_response(&mut self, told: PlacementResponse) -> Result<(), String> {
        if let Caller::Store { id, life } | Caller::Member { id, life } = told.to {
            let is_searching = |it: &Member| it.search.is_some() && it.host.life == life;
            if let Some(index) = self
                .member_index(id)
                .filter(|it| is_searching(&self.members[*it]))
            {
                return self.on_search_reply(index, told);
            }
            let now = self.context.now();
            let host = self.host(id);
            if host.life() != life || !host.is_running() {
                return Ok(());
            }
            let paused_until = host.computer().paused_until;
            if paused_until > now {
                let again = SimEvent::PlacementResponse(Box::new(told));
                self.context.schedule.after(paused_until - now, again);
                return Ok(());
            }
        }
        let PlacementResponse {
            to,
            by,
            call,
            reply,
        } = told;
        match to {
            Caller::Store { id, .. } => {
                let store = &mut self.stores[index_of(id)];
                let outcome = store.on_placement_response(&mut self.context, by, call, reply);
                self.on_work_result(id, outcome)
            }
            Caller::Client(client) => self.on_response_to_client(client, by, call, reply),
            Caller::Member { id, .. } => {
                let Some(index) = self.member_index(id) else {
                    return Ok(());
                };
                let outcome = self.members[index].on_reply(&mut self.context, call, reply);
                self.on_work_result(id, outcome)
            }
            Caller::Newcomer(newcomer) => match reply {
                Reply::Joined(response) => self.on_joined(newcomer, response),
                _ => Ok(()),
            },
            Caller::Operator => match reply {
                Reply::MembersChanged(response) => {
                    self.on_members_changed(call, response);
                    Ok(())
                }
                Reply::GivenUp(plan) => {
                    self.on_give_up_plan(call, plan);
                    Ok(())
                }
                Reply::Command(applied) if !self.bootstrap.is_done() => {
                    self.on_bootstrap_reply(&applied)
                }
                _ => Ok(()),
            },
        }
    }

    fn on_response_to_client(
        &mut self,
        client: usize,
        by: StoreId,
        call: u64,
        reply: Reply,
    ) -> Result<(), String> {
        let now = self.context.now();
        match reply {
            Reply::Region(response) => {
                let leader = response.leader.map(|peer| peer.store_id);
                let region = response.region.as_ref().map(|region| region.id);
                self.context.detail(format_args!(
                    "member {by} tells client {client}: region {region:?}, leader {leader:?}"
                ));
                if response.region.is_some() {
                    self.context.report.probe("route_from_placement");
                }
                self.complete(client, call, Completion::Route(Box::new(response)));
            }
            Reply::Failed { was_locating } => {
                if self.contacts[client].presumed_leader() == Some(by) {
                    self.contacts[client].switch_to(None);
                }
                if was_locating {
                    let nobody = pdpb::GetRegionResponse::default();
                    self.complete(client, call, Completion::Route(Box::new(nobody)));
                }
            }
            Reply::Timestamps(response) => {
                self.context.report.probe("timestamps_drawn");
                let last = response.timestamp.unwrap_or_default();
                let last = Timestamp {
                    physical_ms: last.physical as u64,
                    logical: last.logical as u32,
                };
                let now = now.as_nanos() as u64;
                let placement = &mut self.context.invariants.placement;
                placement.on_received(call, now, last, response.count)?;
                if self.is_bank(client) {
                    self.with_bank(|bank| bank.on_timestamp(call, last.version()));
                }
            }
            Reply::Archive(response) => {
                self.with_bank(|bank| bank.on_answer(call, Ok(response.encode_to_vec().into())))
            }
            Reply::Members(response) => self.contacts[client].on_response(&response),
            _ => {}
        }
        Ok(())
    }

    /// Sends a client's region lookup to placement. The response may never arrive.
    pub(super) fn request_route(&mut self, client: usize, attempt: u64, key: Bytes) {
        let request = pdpb::GetRegionRequest {
            region_key: key,
            ..pdpb::GetRegionRequest::default()
        };
        self.call_placement(client, attempt, Question::Locate(request));
    }

    /// Requests timestamps for a client, and schedules its next request.
    pub(super) fn request_timestamps(&mut self, client: usize) {
        let count = self.context.random.between(1, 50) as u32;
        let asked = self.context.now().as_nanos() as u64;
        let request = pdpb::TsoRequest {
            count,
            ..pdpb::TsoRequest::default()
        };
        self.call_placement(client, asked, Question::Timestamps(request));
        let wait = Duration::from_millis(self.context.random.between(20, 300));
        let draw = SimEvent::RequestTimestamps { client };
        self.context.schedule.after(wait, draw);
    }

    pub(super) fn call_placement(&mut self, client: usize, call: u64, question: Question) {
        // Switch members occasionally, so that a client does not keep calling an unresponsive one.
        // After healing it stays with the leader, as a real client does. So does that of a site, whose
        // only faults are those of its row.
        let is_site = self
            .context
            .archives
            .as_ref()
            .is_some_and(|it| it.is_site());
        if self.context.random.chance(8)
            && (self.healed.is_none() && !is_site
                || self.contacts[client].presumed_leader() != self.serving_member())
        {
            self.contacts[client].switch_to(None);
        }
        let caller = Caller::Client(client);
        if let Some(member) = self.contacts[client].presumed_leader() {
            if let Question::Locate(_) = question {
                self.context.detail(format_args!(
                    "client {client} asks member {member} for a region"
                ));
            }
            if self.context.random.chance(8) {
                let who = Question::Members(pdpb::GetMembersRequest::default());
                self.context.send_to_placement(caller, member, call, who);
            }
            self.context
                .send_to_placement(caller, member, call, question);
        }
    }

    /// Sends an administrator's request for an operator on a region to placement's leader.
    pub(super) fn request_operator(&mut self, region: GroupId, wanted: ManualRequest) -> bool {
        let Some(member) = self.serving_member() else {
            return false;
        };
        self.context
            .trace(format_args!("request for group {region}: {wanted:?}"));
        let question = Question::Operate(request(region, wanted));
        self.context
            .send_to_placement(Caller::Operator, member, 0, question);
        true
    }

    /// Notifies process `at` that its connection to `gone` broke.
    pub(super) fn on_unreachable(&mut self, at: StoreId, gone: StoreId) -> Result<(), String> {
        let (host, context) = self.host_and_context(at);
        host.on_unreachable(context, gone);
        match (self.member_index(at), self.member_index(gone)) {
            (Some(index), None) => {
                let outcome = self.members[index].on_stream_ended(&mut self.context, gone);
                return self.on_work_result(at, outcome);
            }
            (None, Some(_)) => {
                let store = &mut self.stores[index_of(at)];
                let outcome = store.on_member_gone(&mut self.context, gone);
                return self.on_work_result(at, outcome);
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns a reason that placement has not converged, if any.
    pub(super) fn placement_problem(&self, regions: &[Region]) -> Option<String> {
        let Some(routes) = self.placement_leader().map(Member::routes) else {
            return Some("nobody leads placement".to_owned());
        };
        let is_outdated = routes != regions;
        let outdated = is_outdated.then(|| {
            format!("M1: placement knows the regions {routes:?}, but they are {regions:?}")
        });
        outdated.or_else(|| self.membership_problem())
    }
}
