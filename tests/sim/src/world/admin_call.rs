//! Administrators' requests to placement: drain a store, evict its leaders, or scatter the regions.

use tinykv_placement::state::{State, StoreLifecycle};
use tinykv_proto::placement::{
    DrainRequest, EvictLeadersRequest, Eviction, Leaving, ScatterRequest,
};
use tinykv_replica::StoreId;

use super::super::event::Caller;
use super::super::faults::AdminCall;
use super::super::placement::Question;
use super::World;

impl World {
    /// Sends the request to placement's leader. Returns `false` if there is no leader.
    pub(super) fn call_as_admin(&mut self, call: AdminCall, store: usize) -> bool {
        let serving = self.serving_member().and_then(|id| self.member_index(id));
        let Some(member) = serving.map(|index| &self.members[index]) else {
            return false;
        };
        let to = member.host.id;
        let store = self.stores[store % self.stores.len()].host.id;
        let question = match call {
            AdminCall::Drain => drain(&member.state.read(), store),
            AdminCall::EvictLeaders => evict_leaders(&member.state.read(), store),
            AdminCall::Scatter => Question::Scatter(ScatterRequest {
                begin: true,
                ..ScatterRequest::default()
            }),
        };
        self.context
            .send_to_placement(Caller::Operator, to, 0, question);
        true
    }
}

/// Builds a request that drains `store`, or that cancels the drain in progress if there is one.
fn drain(state: &State, store: StoreId) -> Question {
    let mut stores = state.stores().values();
    let leaving = stores.find(|store| store.life == StoreLifecycle::Leaving);
    let (store, leaving) = match leaving {
        Some(leaving) => (leaving.id, Leaving::End),
        None => (store, Leaving::Begin),
    };
    Question::Drain(DrainRequest {
        store_id: store.0,
        leaving: leaving.into(),
        ..DrainRequest::default()
    })
}

/// Builds a request that toggles leader eviction for `store`.
fn evict_leaders(state: &State, store: StoreId) -> Question {
    let eviction = match state.evicted_stores().contains(&store) {
        true => Eviction::End,
        false => Eviction::Begin,
    };
    Question::EvictLeaders(EvictLeadersRequest {
        store_id: store.0,
        eviction: eviction.into(),
        ..EvictLeadersRequest::default()
    })
}
