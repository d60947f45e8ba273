//! Tombstones, which prevent a late message from recreating a removed peer.

use std::sync::Arc;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::GroupId;
use tinykv_wal::Record;

use crate::effects::DestroyRequest;
use crate::machine::StateMachine;
use crate::record::TombstoneRecord;
use crate::run::Run;

/// A removed peer. It is kept until placement reports that no peer still lists it as a member.
#[derive(Debug)]
pub(crate) struct Tombstone {
    pub(crate) record: TombstoneRecord,
    pub(crate) stage: Stage,
}

/// The stage of dropping the peer's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Found at restart: the local parent has not yet reapplied the split that created the
    /// destroyed peer. Until then, the keys belong to the parent.
    AwaitingSplit,
    /// The tombstone is being made durable.
    Recording,
    /// The shell is dropping the data.
    Dropping,
    /// The data is gone, and a newer peer of the group may be created.
    Closed,
}

impl Tombstone {
    /// Creates a tombstone that is being recorded in this run.
    pub(crate) fn recording(record: TombstoneRecord) -> Tombstone {
        Tombstone {
            record,
            stage: Stage::Recording,
        }
    }

    /// Creates a tombstone found at restart whose data is gone.
    pub(crate) fn closed(record: TombstoneRecord) -> Tombstone {
        Tombstone {
            record,
            stage: Stage::Closed,
        }
    }

    /// Creates a tombstone found at restart, and resumes dropping its data.
    pub(crate) fn resumed<S: StateMachine>(
        group: GroupId,
        record: TombstoneRecord,
        awaits_split: bool,
        run: &mut Run<'_, S::Reply>,
    ) -> Tombstone {
        let mut tombstone = Tombstone::recording(record);
        if awaits_split {
            tombstone.stage = Stage::AwaitingSplit;
        } else {
            tombstone.on_recorded::<S>(group, run);
        }
        tombstone
    }

    /// Starts dropping the data once the tombstone is durable.
    pub(crate) fn on_recorded<S: StateMachine>(
        &mut self,
        group: GroupId,
        run: &mut Run<'_, S::Reply>,
    ) {
        if self.stage != Stage::Recording {
            return;
        }
        self.stage = Stage::Dropping;
        let region = self.record.leftover.clone().map(Arc::new);
        // Keep data that a merge has given to another region.
        let is_own = self.record.merged_into.is_none() || planted(Mutant::MergedDataDropped);
        let own = region.iter().filter(|_| is_own);
        let drop = own.flat_map(|region| S::ranges(region));
        run.effects.destroys.push(DestroyRequest {
            group,
            peer: self.record.peer.id,
            drop: drop.collect(),
            region,
        });
    }

    /// Closes the tombstone and logs that the data is gone, so that the range may be reused.
    pub(crate) fn on_dropped<R>(&mut self, group: GroupId, run: &mut Run<'_, R>) {
        if self.stage != Stage::Dropping {
            return;
        }
        self.stage = Stage::Closed;
        self.record.leftover = None;
        run.record(Record::Tombstone {
            group,
            payload: self.record.encode(),
        });
    }
}
