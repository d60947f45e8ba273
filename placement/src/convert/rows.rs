//! Converts the rows of the replicated state to and from their messages.

use tinykv_proto::pdpb::{StateCopy, StateRow};
use tinykv_proto::placement::Configuration;

use crate::state::{RestoreError, Row, RowChange, State};

/// Returns the copy that stores keep, or `None` if the cluster version has none.
pub(crate) fn state_copy(state: &State) -> Option<StateCopy> {
    (state.revision() > 0).then(|| StateCopy {
        generation: state.generation(),
        revision: state.revision(),
        leadership: state.leadership(),
        rows: state.copied_rows().map(row_to_proto).collect(),
    })
}

pub(crate) fn state_from_rows(rows: &[StateRow]) -> Result<State, RestoreError> {
    State::restore(
        rows.iter()
            .cloned()
            .map(|StateRow { key, value }| Row { key, value }),
    )
}

/// Returns the rows that `changes` put into an empty state.
pub(crate) fn rows_to_proto(changes: Vec<RowChange>) -> Vec<StateRow> {
    let rows = changes.into_iter().filter_map(|change| match change {
        RowChange::Put(row) => Some(row_to_proto(row)),
        RowChange::Delete { .. } => None,
    });
    rows.collect()
}

fn row_to_proto(Row { key, value }: Row) -> StateRow {
    StateRow { key, value }
}

/// Returns whether the cluster of a backup or an archive had authentication enabled. A backup from before 0.2.0
/// shows that only in its users. Users that cannot be decoded count as enabled.
pub fn requires_authentication(saved: &Configuration) -> bool {
    let is_open = || state_from_rows(&saved.users).is_ok_and(|it| !it.policy().is_enabled);
    saved.requires_authentication || (!saved.users.is_empty() && !is_open())
}
