//! Applies a [`DraftChange`].

use bytes::Bytes;
use tinykv_command::Reply;
use tinykv_command::draft::DraftChange;
use tinykv_command::effects::Verdict;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_replica::{ApplyContext, NeedsKeys};

use super::{advance_time, effects, region_time};

/// Returns the engine keys of the draft's state and, if it matters, of the key's value.
pub(super) fn keys_to_read(change: &DraftChange) -> Vec<Bytes> {
    let mut keys = vec![change.state.engine_key(&change.user_key())];
    if change.publication.as_ref().is_some_and(|it| it.keeps_value) {
        keys.push(change.key.clone());
    }
    keys
}

pub(super) fn apply(
    change: DraftChange,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let (key, time) = (change.user_key(), region_time(context).max(now));
    let found = context.multi_get(&keys_to_read(&change))?;
    let is_current = match (&found[0], &change.revision) {
        (Some(state), Some(revision)) => state.starts_with(revision),
        (state, revision) => state == revision,
    };
    if !is_current || change.valid_until <= time {
        return Ok(Reply::Effects(Verdict::Outdated));
    }
    if let Some(Some(stored)) = found.get(1)
        && StoredValue::expiry_of(stored).is_none_or(|end| end > time)
    {
        return Ok(Reply::Effects(Verdict::Changed(key)));
    }
    advance_time(now, context);
    effects::write_pages(&key, change.pages, context);
    match change.publication.map(|it| it.head) {
        Some(Some(head)) => context.put(change.key, head),
        Some(None) => context.delete(change.key),
        None => {}
    }
    Ok(Reply::Effects(Verdict::Applied))
}
