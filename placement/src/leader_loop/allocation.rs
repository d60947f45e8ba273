//! The leader's allocation of ids and timestamps (M9).
//!
//! The caller confirms the leadership after its request has arrived. No successor had served anything by
//! then, so the allocation exceeds all that were returned before the request began.

use std::ops::Range;

use super::LeaderLoop;
use crate::group::ProposeError;
use crate::ids;
use crate::leadership::Leadership;
use crate::schedule::OperatorIds;
use crate::state::{Command, FIRST_ID, IDS_PER_COMMAND_MAX, Reply};
use crate::timestamps::{Allocation, Timestamp};

impl LeaderLoop {
    /// Allocates `count` consecutive ids, higher than all ids allocated before.
    pub(crate) async fn take_ids(
        &self,
        leadership: &Leadership,
        count: u32,
    ) -> Result<Range<u64>, ProposeError> {
        loop {
            if let Some(taken) = leadership.ids.lock().take(count) {
                return Ok(taken);
            }
            let _one_at_a_time = self.reserve_ids_lock.lock().await;
            // Another task may have refilled the range while this one waited for the lock.
            if let Some(taken) = leadership.ids.lock().take(count) {
                return Ok(taken);
            }
            if self.group.state().read().next_id() == FIRST_ID {
                let skip = Command::ReserveIds {
                    count: ids::initial_id_offset(self.group.random()),
                };
                self.group.propose(&skip, Some(leadership.term)).await?;
            }
            let count = count.clamp(ids::ID_BATCH_SIZE, IDS_PER_COMMAND_MAX);
            let command = Command::ReserveIds { count };
            match self.group.propose(&command, Some(leadership.term)).await? {
                Reply::Ids { first, count } => {
                    let run = first..first + u64::from(count);
                    leadership.ids.lock().refill(run);
                }
                other => return Err(unexpected_reply(&other)),
            }
        }
    }

    /// Allocates the ids for one operator.
    pub(crate) async fn operator_ids(
        &self,
        leadership: &Leadership,
    ) -> Result<OperatorIds, ProposeError> {
        let ids = self.take_ids(leadership, OperatorIds::COUNT).await?;
        Ok(OperatorIds::from_range(&ids))
    }

    /// Allocates `count` timestamps, higher than all that any leader has served before. Returns the
    /// largest.
    pub(crate) async fn allocate_timestamps(
        &self,
        leadership: &Leadership,
        count: u32,
    ) -> Result<Timestamp, ProposeError> {
        loop {
            let drawn = leadership
                .oracle
                .lock()
                .allocate(count, self.group.time_ms());
            match drawn {
                Allocation::Allocated { last, .. } => return Ok(last),
                Allocation::NotServing => return Err(ProposeError::NotLeader),
                Allocation::BoundReached => self.raise_bound(leadership).await?,
            }
        }
    }

    /// Persists a higher timestamp bound if the oracle needs one.
    pub(super) async fn raise_bound(&self, leadership: &Leadership) -> Result<(), ProposeError> {
        let _one_at_a_time = self.raise_bound_lock.lock().await;
        let wanted = leadership.oracle.lock().wanted_bound(self.group.time_ms());
        let Some((term, bound_ms)) = wanted else {
            return Ok(());
        };
        let command = Command::RaiseTimestampBound { bound_ms };
        match self.group.propose(&command, Some(leadership.term)).await? {
            Reply::TimestampBound { .. } => {
                leadership.oracle.lock().raise_bound(term, bound_ms);
                Ok(())
            }
            other => Err(unexpected_reply(&other)),
        }
    }
}

fn unexpected_reply(reply: &Reply) -> ProposeError {
    match reply {
        Reply::Refused(refusal) => ProposeError::Refused(refusal.to_string()),
        other => ProposeError::Refused(format!("unexpected reply {other:?}")),
    }
}
