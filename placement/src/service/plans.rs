//! Refuses drains, rules and replica counts for which the stores lack the labels or the room.
//!
//! Free space is not replicated, so the leader checks a command before it proposes it.

use std::time::Duration;

use crate::leader_loop::LeaderLoop;
use crate::schedule::{Cluster, ClusterModel};
use crate::state::{Command, Refusal, Reply, State, StoreLifecycle};
use crate::view::{Purpose, StoreState};

/// Returns the refusal of a command that would leave more replicas without a store.
pub(super) fn plan_refusal(leader_loop: &LeaderLoop, command: &Command) -> Option<Refusal> {
    subject(command)?;
    let leadership = leader_loop.presumed_leadership()?;
    let group = leader_loop.group();
    let mut state = group.state().read().clone();
    let mut view = leadership.coordinator().view().clone();
    try_command(command, &mut state, &mut view, group.now()).err()
}

/// Like [`try_command`], but a refusal leaves the state and the view unchanged.
pub(super) fn try_or_skip(
    command: &Command,
    state: &mut State,
    view: &mut ClusterModel,
    now: Duration,
) -> Result<(), Refusal> {
    if subject(command).is_none() {
        return match state.apply(command.clone(), &mut Vec::new()) {
            Reply::Refused(refusal) => Err(refusal),
            _ => Ok(()),
        };
    }
    let (mut next_state, mut next_view) = (state.clone(), view.clone());
    try_command(command, &mut next_state, &mut next_view, now)?;
    (*state, *view) = (next_state, next_view);
    Ok(())
}

/// Applies a command to copies of the state and the view.
pub(super) fn try_command(
    command: &Command,
    state: &mut State,
    view: &mut ClusterModel,
    now: Duration,
) -> Result<(), Refusal> {
    let shortfall = |state: &State, view: &ClusterModel| {
        Cluster::new(view, state.settings(), now).shortfall(
            view.regions.values(),
            None,
            Purpose::Planned,
        )
    };
    // The replicas of a dead store need new stores whether it is drained or not.
    let is_dead = matches!(command, Command::SetStoreLife { store, .. }
        if matches!(view.store_state(*store, state.settings(), now), StoreState::Disconnected | StoreState::Down));
    let before = shortfall(state, view);
    if let Reply::Refused(refusal) = state.apply(command.clone(), &mut Vec::new()) {
        return Err(refusal);
    }
    view.sync_stores(state, now);
    let after = shortfall(state, view);
    match subject(command) {
        Some(subject) if !is_dead && after.replicas() > before.replicas() => {
            Err(Refusal::BadSettings {
                what: format!("{subject}: {after}; add a store first"),
            })
        }
        _ => Ok(()),
    }
}

/// Returns the start of a refusal, if the command can require new replicas.
fn subject(command: &Command) -> Option<String> {
    let of_count = || "the replica count could not be met".to_owned();
    match command {
        Command::SetStoreLife {
            store,
            life: StoreLifecycle::Leaving,
        } => Some(format!("store {store} cannot be drained")),
        Command::SetRule(_) | Command::RemoveRule { .. } => {
            Some("the rules could not be met".to_owned())
        }
        Command::ChangeSetting { name, .. } => (name == "replica_count").then(of_count),
        Command::ChangeSettings(_) => Some(of_count()),
        _ => None,
    }
}
