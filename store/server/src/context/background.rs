//! Reads and writes of local regions for the store's own tasks, which serve no client.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::value::PlacementTime;
use tinykv_command::{Command, Operation, Reply};
use tinykv_keys::engine::{self, Kind};
use tinykv_lsm::Lsm;
use tinykv_machine::apply::MachineState;
use tinykv_mutants::{Mutant, planted};
use tinykv_node::handle::RequestTarget;
use tinykv_node::regions::directory::RegionEntry;
use tinykv_raft::GroupId;
use tinykv_replica::{Answer, Outcome, Refusal, Region};

use super::platform::Platform;
use super::task_failures::{RegionStep, Step, Task};
use super::{StoreContext, log_entry};

/// Time limit for one command.
const TIME_MAX: Duration = Duration::from_secs(10);

/// Returns a region's machine state as published by its shard, which publishes it after writing the
/// data and before sending any reply.
pub(crate) fn published_state(entry: &RegionEntry) -> MachineState {
    entry
        .with_machine_state(MachineState::decode)
        .expect("a replica with a malformed state is not published")
}

/// Returns whether this store leads the first region, which singles out one store in the cluster.
pub(crate) fn leads_first_region(platform: &dyn Platform) -> bool {
    let first = platform.directory().find(b"");
    first.is_some_and(|entry| entry.view().leads)
}

/// Removes a task's notes on regions that this store does not lead, once it certainly has some.
pub(crate) fn forget_unled<T>(platform: &dyn Platform, notes: &mut BTreeMap<GroupId, T>) {
    let directory = platform.directory();
    if notes.len() > directory.leader_count() {
        notes.retain(|group, _| directory.group(*group).is_some_and(|it| it.view().leads));
    }
}

/// Returns the local regions that may have records of one kind between two engine keys.
pub(crate) fn regions_between(
    platform: &dyn Platform,
    kind: Kind,
    bounds: &[Bytes; 2],
) -> Vec<Arc<RegionEntry>> {
    let [first, last] = bounds.each_ref().map(|key| {
        Some(
            engine::boundary_before(key)
                .filter(|_| Kind::of(key) == Some(kind))?
                .into_bytes(),
        )
    });
    platform
        .directory()
        .between(first.unwrap_or_default().into(), last.as_deref())
}

/// Reads a region's data on a thread that may block on disk I/O. Returns `None` if the read fails,
/// or if the region is closed, because a standby may hold half of a batch.
pub(crate) async fn read_region<T: Send + 'static, E: Display>(
    context: &StoreContext,
    task: Task,
    region: &Region,
    look: impl FnOnce(&Lsm, &Region) -> Result<T, E> + Send + 'static,
) -> Option<T> {
    let platform = &context.platform;
    let id = region.id;
    if platform
        .directory()
        .group(region.id)
        .is_some_and(|it| published_state(&it).is_closed())
    {
        return None;
    }
    let (lsm, region) = (platform.lsm().clone(), region.clone());
    let found = platform.on_pool(move || look(&lsm, &region).map_err(|error| error.to_string()));
    let found = found.await.ok()?;
    record(context, id, task, Step::Read, found.as_ref().err().cloned());
    found.ok()
}

/// Proposes one of the store's own commands, and returns whether it was applied.
pub(crate) async fn propose(
    context: &StoreContext,
    task: Task,
    region: &Region,
    operation: Operation,
) -> bool {
    let command = Command {
        now: PlacementTime(0),
        operation,
    };
    let envelope = log_entry::encode(region.epoch, &command);
    let platform = &context.platform;
    if !planted(Mutant::UpkeepIgnoresPause) {
        context
            .pauses
            .wait(&command.operation, platform.as_ref())
            .await;
    }
    let deadline = platform.env().now() + TIME_MAX;
    let target = RequestTarget {
        group: region.id,
        peer: None,
        term: None,
        deadline,
        answer_by: deadline,
    };
    let error = match platform.propose(target, envelope).await {
        Outcome::Ok(Answer::Applied {
            reply: Reply::Closed,
            ..
        }) => return false,
        Outcome::Ok(_) => None,
        // The region has changed, and the next round starts from its new state.
        Outcome::DefinitelyNot(Refusal::EpochNotMatch { .. } | Refusal::NotLeader { .. }) => {
            return false;
        }
        Outcome::DefinitelyNot(refusal) => Some(format!("the write is refused ({refusal:?})")),
        Outcome::Undetermined(reason) => Some(format!("the write is not confirmed ({reason:?})")),
    };
    let is_applied = error.is_none();
    record(context, region.id, task, Step::Write, error);
    is_applied
}

/// Records an attempt of a task with its error, if it had one.
pub(crate) fn record(
    context: &StoreContext,
    region: GroupId,
    task: Task,
    step: Step,
    error: Option<String>,
) {
    let key = RegionStep { region, task, step };
    context
        .task_failures
        .record(key, error, context.platform.now());
}

/// Describes a task that keeps failing, if there is one.
pub(crate) fn task_failure(context: &StoreContext) -> Option<String> {
    let leads = |region| {
        context
            .platform
            .directory()
            .group(region)
            .is_some_and(|it| it.view().leads)
    };
    context.task_failures.current(leads, context.platform.now())
}
