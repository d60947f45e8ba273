//! A state machine wrapper that reports each command's response to the observer. This lets the
//! simulator check R4 by the effects of entries, not only by their positions.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_raft::{EntryId, GroupId};
use tinykv_replica::{
    ApplyContext, KeyRange, NeedsKeys, ObservationKind, ReadError, Reader, Refusal, Region,
    RegionState, Reshape, StateMachine,
};

/// The number of observations that the wrapper adds to those of the machine.
pub(super) const ADDED_OBSERVATIONS: usize = 2;

/// A production state machine whose commands and responses are observed.
#[derive(Debug)]
pub(super) struct ObservedMachine<S>(pub(super) S);

impl<S: StateMachine<Reply: Debug>> StateMachine for ObservedMachine<S> {
    type Reply = S::Reply;
    type Command = (Bytes, S::Command);

    fn ranges(region: &Region) -> Vec<KeyRange> {
        S::ranges(region)
    }

    fn state_key(group: GroupId) -> Bytes {
        S::state_key(group)
    }

    fn decode(command: &Bytes) -> Result<(Bytes, S::Command), Refusal> {
        Ok((command.clone(), S::decode(command)?))
    }

    fn check(region: &Arc<Region>, (_, command): &(Bytes, S::Command)) -> Result<(), Refusal> {
        S::check(region, command)
    }

    fn keys_to_read((_, command): &(Bytes, S::Command)) -> Vec<Bytes> {
        S::keys_to_read(command)
    }

    fn needs_upkeep(machine: &[u8]) -> bool {
        S::needs_upkeep(machine)
    }

    fn may_merge_at(border: &[u8]) -> bool {
        S::may_merge_at(border)
    }

    fn may_merge(target: &[u8], source: &[u8]) -> bool {
        S::may_merge(target, source)
    }

    fn is_content(state: &RegionState, key: &[u8], value: &Bytes) -> bool {
        S::is_content(state, key, value)
    }

    fn merge_data(target: &Bytes, source: &Bytes) -> Bytes {
        S::merge_data(target, source)
    }

    fn on_reshape(reshape: &Reshape<'_>, part: &Region) -> Vec<(Bytes, Bytes)> {
        S::on_reshape(reshape, part)
    }

    fn restore(&mut self, state: &RegionState, reader: &dyn Reader) -> Result<(), ReadError> {
        self.0.restore(state, reader)
    }

    fn apply(
        &mut self,
        region: &Arc<Region>,
        entry: EntryId,
        (encoded, command): (Bytes, S::Command),
        context: &mut ApplyContext<'_>,
    ) -> Result<S::Reply, NeedsKeys> {
        assert!(
            S::check(region, &command).is_ok(),
            "K6: entry {entry} is applied to a region that does not hold its keys: {region:?}"
        );
        let reply = self.0.apply(region, entry, command, context)?;
        context.observe(encoded, ObservationKind::Put);
        context.observe(Bytes::from(format!("{reply:?}")), ObservationKind::Put);
        Ok(reply)
    }
}
