//! Converts the rows of the replicated state to and from their messages.

use tinykv_proto::pdpb::{StateCopy, StateRow};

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
