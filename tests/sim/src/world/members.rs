//! Changes placement's membership concurrently with the workload and faults. An administrator adds
//! a member and starts its process, or removes a member, whose process then exits by itself.

use std::time::Duration;

use tinykv_env::CrashMode;
use tinykv_placement::config::InitialCluster;
use tinykv_placement::state::State;
use tinykv_proto::placement::change_members_request::Change;
use tinykv_proto::placement::{self, ChangeMembersRequest, JoinRequest};
use tinykv_raft::PeerId;
use tinykv_replica::{PeerRole, Region, StoreId};

use super::super::event::{Caller, SimEvent};
use super::super::host::Host;
use super::super::placement::{GROUP, Member, Question, url_of};
use super::rebuild::generation_of;
use super::{World, index_of};

/// The retry interval for a new process's join request, and for the administrator's request to add
/// it.
const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// A process that is joining the placement group and has no id yet.
#[derive(Debug)]
pub(super) struct Newcomer {
    name: String,
    /// Whether placement has acknowledged the request to add this process.
    is_invited: bool,
    /// Whether the process has become a member or was permanently rejected.
    is_done: bool,
}

impl World {
    /// Returns the members whose processes have not exited permanently.
    pub(super) fn living_members(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.has_left)
    }

    pub(super) fn member_index(&self, id: StoreId) -> Option<usize> {
        self.members.iter().position(|it| it.host.id == id)
    }

    /// Gives all stores and clients the current member list, as their settings would. Some of them
    /// may have missed every membership change.
    pub(super) fn distribute_contacts(&mut self) {
        let members: Vec<StoreId> = self.living_members().map(|it| it.host.id).collect();
        for store in &mut self.stores {
            store.set_contacts(members.clone());
        }
        for contacts in &mut self.contacts {
            contacts.set_members(members.clone());
        }
    }

    /// Starts adding a member, unless one is being added or the group is full.
    pub(super) fn add_member(&mut self) -> bool {
        let is_busy = self.newcomers.iter().any(|it| !it.is_done);
        let is_full = self.living_members().count() >= self.size.members_max;
        if self.members.is_empty() || is_busy || is_full {
            return false;
        }
        let newcomer = self.newcomers.len();
        self.newcomers.push(Newcomer {
            name: format!("newcomer-{newcomer}"),
            is_invited: false,
            is_done: false,
        });
        let knock = SimEvent::RequestJoin { newcomer };
        self.context.schedule.after(Duration::ZERO, knock);
        true
    }

    /// Starts the process of a member that needs no `member add`.
    pub(super) fn start_invited(&mut self, name: String) {
        let newcomer = self.newcomers.len();
        self.newcomers.push(Newcomer {
            name,
            is_invited: true,
            is_done: false,
        });
        self.request_join(newcomer);
    }

    /// Stops the processes that are joining the group.
    pub(super) fn forget_newcomers(&mut self) {
        for newcomer in &mut self.newcomers {
            newcomer.is_done = true;
        }
    }

    /// Sends a new process's join request. Also resends the administrator's request to add the
    /// process, until placement acknowledges it.
    pub(super) fn request_join(&mut self, newcomer: usize) {
        let known = &self.newcomers[newcomer];
        if known.is_done {
            return;
        }
        let (name, url) = (known.name.clone(), url_of(&known.name));
        let again = SimEvent::RequestJoin { newcomer };
        self.context.schedule.after(JOIN_RETRY_INTERVAL, again);
        if !known.is_invited
            && let Some(member) = self.serving_member()
        {
            let (name, url) = (name.clone(), url.clone());
            let add = Change::Add(placement::NewMember { name, url });
            let call = newcomer as u64 + 1;
            self.context
                .send_to_placement(Caller::Operator, member, call, request(add));
        }
        let members: Vec<StoreId> = self.living_members().map(|it| it.host.id).collect();
        if let Some(member) = self.context.random.pick(&members).copied() {
            let question = Question::Join(JoinRequest {
                name,
                url,
                ..JoinRequest::default()
            });
            let caller = Caller::Newcomer(newcomer);
            self.context.send_to_placement(caller, member, 0, question);
        }
    }

    /// Handles placement's response to a request to add a member.
    pub(super) fn on_members_changed(
        &mut self,
        call: u64,
        response: placement::ChangeMembersResponse,
    ) {
        let header = response.header.unwrap_or_default();
        if call > 0 && header.error.is_none() {
            self.newcomers[call as usize - 1].is_invited = true;
        }
    }

    /// Handles a join response, and starts the process as a member if it was accepted.
    pub(super) fn on_joined(
        &mut self,
        newcomer: usize,
        response: placement::JoinResponse,
    ) -> Result<(), String> {
        let known = &mut self.newcomers[newcomer];
        if known.is_done {
            return Ok(());
        }
        if !response.refusal.is_empty() {
            // If the member had been added, it was removed again before it could join.
            known.is_done = known.is_invited;
            return Ok(());
        }
        known.is_done = true;
        let name = known.name.clone();
        self.start_joined(&name, None, response)
    }

    /// Starts a process that has been admitted as a member. `listed` is its `--initial-cluster`.
    pub(super) fn start_joined(
        &mut self,
        name: &str,
        listed: Option<InitialCluster>,
        response: placement::JoinResponse,
    ) -> Result<(), String> {
        let id = StoreId(response.member_id);
        self.context
            .trace(format_args!("{name} joins as member {id}"));
        self.context.report.probe("member_joins");
        let host = Host::new(id, &mut self.context.random).restricted_to(&self.setup);
        self.members
            .push(Member::joining(host, name, listed, response));
        self.start(id)
    }

    /// Requests the removal of a member. Chooses a member with a damaged disk if there is one,
    /// because the group then cannot spare any other.
    pub(super) fn remove_member(&mut self) -> bool {
        let Some(leader) = self.serving_member() else {
            return false;
        };
        let living: Vec<StoreId> = self.living_members().map(|it| it.host.id).collect();
        let broken = self.living_members().find(|it| it.host.has_data_loss());
        let leaves = match (broken.map(|it| it.host.id), self.context.random.below(3)) {
            (Some(broken), _) => broken,
            (None, 0) => leader,
            (None, _) => *self.context.random.pick(&living).unwrap_or(&leader),
        };
        self.removals_of_members.push(PeerId(leaves.0));
        self.context
            .trace(format_args!("member {leaves} is to leave"));
        let remove = request(Change::Remove(leaves.0));
        self.context
            .send_to_placement(Caller::Operator, leader, 0, remove);
        // R11: a member may restart after the removal is recorded but before the Raft group
        // changes.
        for member in [leader, leaves] {
            if self.setup.allows("crash_at_io") && self.context.random.chance(2) {
                let ios = self.context.random.between(1, 8);
                let computer = self.host(member).computer();
                computer.crash_at_io(ios, CrashMode::KeepAll);
            }
        }
        true
    }

    /// Stops a process that has learned that it may not participate.
    pub(super) fn stop_permanently(&mut self, at: StoreId) {
        let has_left = match self.member_index(at) {
            Some(index) => self.members[index].has_left,
            None => self.stores[index_of(at)].has_left,
        };
        if has_left && self.host(at).is_running() {
            self.stop(at, CrashMode::KeepAll);
        }
    }

    /// Ends a store that another one has refused permanently.
    pub(super) fn expel(&mut self, at: StoreId, life: u64) {
        if self.host(at).life() == life {
            self.context.trace(format_args!("store {at} is expelled"));
            self.stores[index_of(at)].has_left = true;
            self.stop_permanently(at);
        }
    }

    /// Returns whether the Raft group's peers are exactly the intended members.
    fn is_membership_stable(&self, state: &State, region: &Region) -> bool {
        let voters = region.peers.iter();
        let votes = |peer: &tinykv_replica::Peer| peer.role == PeerRole::Voter;
        let are_in = voters
            .clone()
            .all(|it| votes(it) && !state.has_removed_member(it.id));
        let registered = state.members().values().filter(|it| !it.is_invited());
        let mut registered = registered.map(|it| region.peer(it.id));
        are_in && registered.all(|peer| peer.is_some_and(|peer| votes(&peer)))
    }

    /// Returns whether a member's disk may lose acknowledged data. The other members must form a
    /// quorum without it, and none of them may be about to leave.
    pub(super) fn may_member_lose_data(&self, at: StoreId) -> bool {
        let Some(serving) = self.placement_leader() else {
            return false;
        };
        let Some(region) = serving.host.region(GROUP).map(|state| &state.region) else {
            return false;
        };
        let state = serving.state.read();
        let is_gone = |id: &PeerId| state.has_removed_member(*id) && region.peer(*id).is_none();
        let is_voter = region.peer_on(at).is_some();
        let is_busy = self.newcomers.iter().any(|it| !it.is_done);
        is_voter
            && region.peers.len() > 2
            && !is_busy
            && self.is_membership_stable(&state, region)
            && self.removals_of_members.iter().all(is_gone)
            && !self.living_members().any(|it| it.host.is_down_or_damaged())
    }

    /// Returns a reason that the membership has not converged, if any.
    pub(super) fn membership_problem(&self) -> Option<String> {
        let serving = self.placement_leader()?;
        let region = &serving.host.region(GROUP)?.region;
        let state = serving.state.read();
        if !self.is_membership_stable(&state, region) {
            let members = state.members();
            return Some(format!(
                "placement consists of {:?}, but its members are {members:?}",
                region.peers
            ));
        }
        if let Some(newcomer) = self.newcomers.iter().find(|it| !it.is_done) {
            return Some(format!("{} has not joined placement", newcomer.name));
        }
        let stores = self.stores.iter();
        let wrong = stores.map(|store| (store.host.id, store.has_left));
        let mut wrong = wrong.filter(|(id, has_left)| *has_left != state.has_left(*id));
        if let Some((store, has_left)) = wrong.next() {
            return Some(format!(
                "D9: whether store {store} was removed: {}; whether its process has ended: {has_left}",
                !has_left
            ));
        }
        self.members.iter().find_map(|member| {
            let id = PeerId(member.host.id.0);
            // The copy from which placement was rebuilt may lack a member that registered late.
            let is_lost = generation_of(member.host.id) < state.generation();
            let is_removed = is_lost || state.has_removed_member(id);
            (member.has_left != is_removed).then(|| {
                if is_removed {
                    format!("member {id} was removed, and its process goes on")
                } else {
                    format!("D9: member {id} was not removed, and its process has ended")
                }
            })
        })
    }
}

fn request(change: Change) -> Question {
    Question::ChangeMembers(ChangeMembersRequest {
        change: Some(change),
        ..ChangeMembersRequest::default()
    })
}
