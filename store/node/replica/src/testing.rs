//! A minimal state machine for tests: `key=value` sets a key and returns its previous value.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_raft::{EntryId, GroupId};

use crate::{
    ApplyContext, KeyRange, NeedsKeys, ObservationKind, ReadError, Reader, Refusal, Region,
    RegionState, StateMachine,
};

/// A key-value map with no in-memory state. Regions are never merged at the key `stays`.
#[derive(Debug)]
pub struct MapMachine;

impl StateMachine for MapMachine {
    type Reply = Option<Bytes>;
    /// Key and value.
    type Command = (Bytes, Bytes);

    fn ranges(region: &Region) -> Vec<KeyRange> {
        vec![KeyRange {
            start: engine_key(&region.start),
            end: if region.end.is_empty() {
                Bytes::from_static(b"s")
            } else {
                engine_key(&region.end)
            },
        }]
    }

    fn state_key(group: GroupId) -> Bytes {
        Bytes::from(format!("m{:020}", group.0))
    }

    fn decode(command: &Bytes) -> Result<(Bytes, Bytes), Refusal> {
        match command.iter().position(|byte| *byte == b'=') {
            Some(split) => Ok((command.slice(..split), command.slice(split + 1..))),
            None => Err(Refusal::Malformed {
                problem: "there is no =",
            }),
        }
    }

    fn check(region: &Arc<Region>, (key, _): &(Bytes, Bytes)) -> Result<(), Refusal> {
        if region.contains(key) {
            Ok(())
        } else {
            Err(Refusal::KeyNotInRegion {
                key: key.clone(),
                region: Arc::clone(region),
            })
        }
    }

    fn may_merge_at(border: &[u8]) -> bool {
        border != b"stays"
    }

    fn merge_data(target: &Bytes, source: &Bytes) -> Bytes {
        target.max(source).clone()
    }

    fn restore(&mut self, _state: &RegionState, _reader: &dyn Reader) -> Result<(), ReadError> {
        Ok(())
    }

    fn apply(
        &mut self,
        _region: &Arc<Region>,
        _entry: EntryId,
        (key, value): (Bytes, Bytes),
        context: &mut ApplyContext<'_>,
    ) -> Result<Option<Bytes>, NeedsKeys> {
        let key = engine_key(&key);
        let before = context.get(&key)?;
        context.observe(key.clone(), ObservationKind::Put);
        context.put(key, value);
        Ok(before)
    }
}

/// Returns the engine key for a user key.
pub fn engine_key(key: &[u8]) -> Bytes {
    Bytes::from([b"r", key].concat())
}
