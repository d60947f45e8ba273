//! Reads and writes the server's own records, which lie in a keyspace that clients do not see.

use bytes::Bytes;
use tinykv_client::{RawClient, Scope};
use tinykv_command::steps::{Change, Step, StepList, StepOutcome, StepsOutcome, When};
use tinykv_keys::{INTERNAL_KEYSPACE, KeyspaceMode, prefixed_key};
use tinykv_types::reply::Reply;

use crate::cluster::refusal;

/// Returns the value of a record.
pub(crate) async fn read(client: &RawClient, name: &[u8]) -> Result<Option<Bytes>, Reply> {
    let outcome = execute(client, vec![step(name, When::Always, Change::Read)]).await?;
    Ok(outcome
        .and_then(|it| it.previous)
        .map(|value| value.payload))
}

/// Changes a record. Returns whether the condition held.
pub(crate) async fn write(
    client: &RawClient,
    name: &[u8],
    when: When,
    change: Change,
) -> Result<bool, Reply> {
    Ok(execute(client, vec![step(name, when, change)])
        .await?
        .is_some_and(|it| it.done))
}

/// Changes several records in one log entry. Fails unless they share a region.
pub(crate) async fn write_all(
    client: &RawClient,
    records: Vec<(Vec<u8>, Change)>,
) -> Result<(), Reply> {
    let steps = records
        .into_iter()
        .map(|(name, change)| step(&name, When::Always, change));
    execute(client, steps.collect()).await.map(drop)
}

fn step(name: &[u8], when: When, change: Change) -> Step {
    let key = prefixed_key(KeyspaceMode::Raw, INTERNAL_KEYSPACE, name);
    Step {
        key: Bytes::from(key.expect("the keyspace has three bytes")),
        when,
        returns_payload: change == Change::Read,
        change,
    }
}

/// Executes steps, and returns the outcome of the first.
async fn execute(client: &RawClient, steps: Vec<Step>) -> Result<Option<StepOutcome>, Reply> {
    let expected = Vec::new();
    let outcome = client
        .steps(StepList { expected, steps }, Scope::Keyspace)
        .await;
    Ok(match outcome.map_err(refusal::from_steps_error)? {
        StepsOutcome::Done(outcomes) => outcomes.into_iter().flatten().next(),
        StepsOutcome::Unexpected | StepsOutcome::TooLong => None,
    })
}
