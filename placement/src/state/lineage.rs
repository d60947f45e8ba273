//! Recognises a state that is older than one which a store has seen (M16).
//!
//! Directories of placement that are restored from a copy continue from an earlier revision, and soon
//! reach the lost revisions again with other contents. Each leadership therefore
//! begins by recording a random number with its first revision. A store's copy carries the number of the
//! leadership that made it, so the two histories stay distinguishable however far either has come.

use std::collections::VecDeque;

use tinykv_mutants::{Mutant, planted};
use tinykv_proto::pdpb::StateMark;
use tinykv_replica::{Decoder, Encoder, FormatError};

use super::{Reply, RowChange, State, generation};

/// The number of leaderships kept. A store that has missed more of them proves nothing.
const LEADERSHIPS_MAX: usize = 64;

/// The first revision and the random number of the latest leaderships, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lineage(VecDeque<(u64, u64)>);

/// The reason why a state must not act any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obsolescence {
    /// A later generation exists.
    #[error("placement was rebuilt without this member")]
    Rebuilt,
    /// The state lacks changes that a store has received.
    #[error("placement runs on an older copy of its data directories")]
    OldCopy,
}

impl Lineage {
    /// Returns the number of the leadership that made `revision`, or `None` if it is forgotten.
    fn leadership_at(&self, revision: u64) -> Option<u64> {
        let found = self.0.iter().rfind(|(first, _)| *first <= revision);
        let unrecorded = (self.0.len() < LEADERSHIPS_MAX).then_some(0);
        found.map(|(_, number)| *number).or(unrecorded)
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        out.list(self.0.iter(), |out, (first, number)| {
            out.u64(*first);
            out.u64(*number);
        });
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<Lineage, FormatError> {
        from.list(|from| Ok((from.u64()?, from.u64()?)))
            .map(Lineage)
    }
}

impl State {
    /// Returns the number of the leadership that made the current revision.
    pub fn leadership(&self) -> u64 {
        self.lineage.leadership_at(self.revision).unwrap_or(0)
    }

    /// Checks this state against a store's mark. `is_complete` says that it has all committed entries,
    /// as at a confirmed leader. Any other state may merely lag.
    pub fn check_mark(&self, mark: &StateMark, is_complete: bool) -> Result<(), Obsolescence> {
        if mark.generation > self.generation() {
            return Err(Obsolescence::Rebuilt);
        }
        // A rebuild has given up the changes of earlier generations that it lacks.
        if mark.revision == 0 || generation::of_id(mark.revision) < self.generation() {
            return Ok(());
        }
        let is_ahead =
            mark.revision > self.revision || mark.timestamp_bound_ms > self.timestamp_bound_ms;
        let leadership = self.lineage.leadership_at(mark.revision);
        let has_diverged =
            mark.revision <= self.revision && leadership.is_some_and(|it| it != mark.leadership);
        if (has_diverged || (is_ahead && is_complete)) && !planted(Mutant::OldPlacementServes) {
            return Err(Obsolescence::OldCopy);
        }
        Ok(())
    }

    pub(super) fn begin_leadership(
        &mut self,
        number: u64,
        bound_ms: u64,
        changes: &mut Vec<RowChange>,
    ) -> Reply {
        let Lineage(leaderships) = &mut self.lineage;
        if leaderships.len() == LEADERSHIPS_MAX {
            leaderships.pop_front();
        }
        leaderships.push_back((self.revision + 1, number));
        changes.push(RowChange::put_lineage(&self.lineage));
        self.raise_timestamp_bound(bound_ms, changes)
    }

    /// Makes the current command a new revision, so that stores can prove that it has happened.
    pub(super) fn begin_revision(&self, changes: &mut Vec<RowChange>) {
        if self.records_lineage() {
            changes.push(RowChange::put_lineage(&self.lineage));
        }
    }
}
