//! Presents [paged strings](tinykv_command::paged) as whole values to raw commands and to journals.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_command::effects::{KeyChange, PageChange};
use tinykv_command::journal::Family;
use tinykv_command::steps::StepList;
use tinykv_command::value::{StoredValue, ValueError};
use tinykv_replica::{ApplyContext, NeedsKeys};

use super::load_state;
use crate::space::Space;

/// Returns the whole value of a user key, after these changes to its pages. The value must not have
/// expired unless it is locked, because its pages may be gone.
pub(super) fn assemble(
    key: &[u8],
    value: StoredValue,
    changes: Vec<PageChange>,
    context: &ApplyContext<'_>,
) -> Result<Result<StoredValue, ValueError>, NeedsKeys> {
    let Some(head) = value.paged else {
        return Ok(Ok(value));
    };
    let mut pages = BTreeMap::from_iter(changes.into_iter().map(|it| (it.id, it.contents)));
    let unchanged = Vec::from_iter(head.pages().filter(|id| !pages.contains_key(id)));
    let keys = Vec::from_iter(unchanged.iter().map(|id| id.engine_key(key)));
    pages.extend(unchanged.into_iter().zip(context.multi_get(&keys)?));
    Ok(value.assemble(|id| Ok(pages.remove(&id).flatten())))
}

/// Turns the paged strings whose bytes no step needs into empty ones. Returns the total length of the
/// others.
pub fn skip_unread_pages(list: &StepList, values: &mut BTreeMap<Bytes, StoredValue>) -> usize {
    if values.values().all(|value| value.paged.is_none()) {
        return 0;
    }
    for claim in list.claims().iter().filter(|claim| !claim.needs_payload) {
        if let Some(value) = values.get_mut(&claim.key) {
            value.paged = None;
        }
    }
    let heads = values.values().filter_map(|value| value.paged);
    heads.map(|head| head.len as usize).sum()
}

/// Assembles the live values of these engine keys.
pub(super) fn assemble_all(
    values: &mut BTreeMap<Bytes, StoredValue>,
    context: &ApplyContext<'_>,
) -> Result<Result<(), ValueError>, NeedsKeys> {
    // One request for all pages, because the command starts again after each.
    let mut keys = Vec::new();
    for (key, value) in values.iter() {
        if let Some(head) = value.paged {
            keys.extend(
                head.pages()
                    .map(|id| id.engine_key(Space::Plain.user_key(key))),
            );
        }
    }
    let mut pages = context.multi_get(&keys)?.into_iter();
    Ok(values.values_mut().try_for_each(|value| {
        if let Some(head) = value.paged.take() {
            value.payload = head.assemble(|_| Ok::<_, ValueError>(pages.next().flatten()))?;
        }
        Ok(())
    }))
}

/// Returns whether a change writes the head of a paged string where a journal needs the whole value.
///
/// A watched region writes strings whole. If it assembled them only for its journal, a short run of log
/// entries could produce any number of bytes.
pub(super) fn must_be_whole(change: &KeyChange, context: &ApplyContext<'_>) -> bool {
    change.stored.as_deref().is_some_and(StoredValue::is_paged)
        && load_state(context).is_watched(Family::Raw)
}
