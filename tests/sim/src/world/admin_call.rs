//! Administrators' requests to placement.

use bytes::Bytes;
use tinykv_env::Prng;
use tinykv_placement::state::{State, StoreLifecycle};
use tinykv_proto::placement::change_rule_request::Change;
use tinykv_proto::placement::{
    ChangeRuleRequest, ConfigureRequest, DrainRequest, EvictLeadersRequest, Eviction, Leaving,
    PlacementRule, ScatterRequest,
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
            AdminCall::SetReplicas => replica_count(self.context.random.between(1, 4)),
            AdminCall::ChangeRule => change_rule(&self.keys, &mut self.context.random),
            AdminCall::GiveUp => return self.plan_give_up(None),
        };
        self.context
            .send_to_placement(Caller::Operator, to, 0, question);
        true
    }

    /// Sets the replica count, and returns whether it has that value.
    pub(super) fn set_replica_count(&mut self, count: u64) -> bool {
        self.request_unless(replica_count(count), |state| {
            u64::from(state.settings().replica_count) == count
        })
    }

    /// Drains a store, and returns whether placement has removed it.
    pub(super) fn remove_store(&mut self, store: StoreId) -> bool {
        let has_left = self.request_unless(drain_request(store, Leaving::Begin), |state| {
            state.has_left(store)
        });
        if has_left {
            self.context.addresses.removed.insert(store);
        }
        has_left
    }

    /// Sends a request to placement's leader, unless its state shows the effect. Returns whether it does.
    fn request_unless(&mut self, question: Question, is_done: impl Fn(&State) -> bool) -> bool {
        let Some(index) = self.serving_member().and_then(|id| self.member_index(id)) else {
            return false;
        };
        let is_done = is_done(&self.members[index].state.read());
        if !is_done {
            self.context.send_to_placement(
                Caller::Operator,
                self.members[index].host.id,
                0,
                question,
            );
        }
        is_done
    }
}

fn replica_count(count: u64) -> Question {
    Question::Configure(ConfigureRequest {
        name: "replica_count".to_owned(),
        value: count.to_string(),
        ..ConfigureRequest::default()
    })
}

/// Builds a request that sets or removes the replica count of some key's first letter.
fn change_rule(keys: &[String], random: &mut Prng) -> Question {
    let prefix = Bytes::copy_from_slice(random.pick(keys).map_or(b"", |it| &it.as_bytes()[..1]));
    let change = match random.below(4) as u32 {
        0 => Change::Remove(prefix),
        replicas => Change::Set(PlacementRule {
            prefix,
            replicas,
            ..PlacementRule::default()
        }),
    };
    Question::ChangeRule(ChangeRuleRequest {
        change: Some(change),
        ..ChangeRuleRequest::default()
    })
}

/// Builds a request that drains `store`, or that cancels the drain in progress if there is one.
fn drain(state: &State, store: StoreId) -> Question {
    let mut stores = state.stores().values();
    let leaving = stores.find(|store| store.life == StoreLifecycle::Leaving);
    match leaving {
        Some(leaving) => drain_request(leaving.id, Leaving::End),
        None => drain_request(store, Leaving::Begin),
    }
}

fn drain_request(store: StoreId, leaving: Leaving) -> Question {
    Question::Drain(DrainRequest {
        store_id: store.0,
        leaving: leaving.into(),
        ..DrainRequest::default()
    })
}

/// Builds a request that toggles leader eviction for `store`.
fn evict_leaders(state: &State, store: StoreId) -> Question {
    let eviction = if state.evicted_stores().contains(&store) {
        Eviction::End
    } else {
        Eviction::Begin
    };
    Question::EvictLeaders(EvictLeadersRequest {
        store_id: store.0,
        eviction: eviction.into(),
        ..EvictLeadersRequest::default()
    })
}
