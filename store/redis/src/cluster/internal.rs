//! Reads and writes the server's own records, which lie in a keyspace that clients do not see.

use bytes::Bytes;
use tinykv_client::{RawClient, Scope};
use tinykv_command::steps::{Change, Step, StepList, StepOutcome, StepsOutcome, When};
use tinykv_keys::{INTERNAL_KEYSPACE, KeyspaceMode, prefixed_key};
use tinykv_types::reply::Reply;

use crate::cluster::refusal;

/// Returns the value of a record.
pub(crate) async fn read(client: &RawClient, name: &[u8]) -> Result<Option<Bytes>, Reply> {
    let outcome = step(client, name, When::Always, Change::Read).await?;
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
    Ok(step(client, name, when, change)
        .await?
        .is_some_and(|it| it.done))
}

async fn step(
    client: &RawClient,
    name: &[u8],
    when: When,
    change: Change,
) -> Result<Option<StepOutcome>, Reply> {
    let key = prefixed_key(KeyspaceMode::Raw, INTERNAL_KEYSPACE, name);
    let step = Step {
        key: Bytes::from(key.expect("the keyspace has three bytes")),
        when,
        returns_payload: change == Change::Read,
        change,
    };
    let outcome = client.steps(StepList::one(step), Scope::Keyspace).await;
    Ok(match outcome.map_err(refusal::from_steps_error)? {
        StepsOutcome::Done(outcomes) => outcomes.into_iter().flatten().next(),
        StepsOutcome::Unexpected | StepsOutcome::TooLong => None,
    })
}
