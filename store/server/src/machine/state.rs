//! What a region keeps beside its data.

use bytes::{BufMut, Bytes, BytesMut};
use tinykv_replica::ReadError;
use tinykv_transaction::Timestamp;

use crate::command::locking::Serial;
use crate::value::PlacementTime;

/// What the decisions of a region rest on beside its data. Replicated with the region; only `cleared` ever
/// goes back, in a merge.
///
/// ```text
/// state = (nothing) | 1 time_ms:u64 | 2 time_ms:u64 safe_point:u64
///       | 3 time_ms:u64 safe_point:u64 locked:u64 cleared:u64
/// ```
///
/// The shortest form that says everything is written, so that a region writes nothing before it needs to,
/// and older builds can read those that have no safe point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineState {
    /// The latest of placement's time that a decision rests on.
    pub time: PlacementTime,
    /// What no reader at or after it needs may be gone. Zero: nothing is.
    pub safe_point: Timestamp,
    /// The serial of the latest lock on a raw key.
    pub locked: Serial,
    /// No lock with this serial or a lower one is left. At most `locked`.
    pub cleared: Serial,
}

impl MachineState {
    /// How many numbers each form has.
    const FORMS: [(u8, usize); 3] = [(1, 1), (2, 2), (3, 4)];

    /// Reads what the machine keeps in a region's state.
    ///
    /// # Errors
    /// The bytes are damaged, or of a newer build.
    pub fn decode(machine: &[u8]) -> Result<MachineState, ReadError> {
        let Some((format, numbers)) = machine.split_first() else {
            return Ok(MachineState::default());
        };
        let (numbers, rest) = numbers.as_chunks::<8>();
        if !rest.is_empty() || !MachineState::FORMS.contains(&(*format, numbers.len())) {
            let problem = "the state of the region's machine is malformed";
            return Err(ReadError(problem.to_owned()));
        }
        let number = |at: usize| numbers.get(at).map_or(0, |it| u64::from_le_bytes(*it));
        Ok(MachineState {
            time: PlacementTime(number(0)),
            safe_point: Timestamp(number(1)),
            locked: Serial(number(2)),
            cleared: Serial(number(3)),
        })
    }

    pub(crate) fn encode(self) -> Bytes {
        let numbers = [
            self.time.0,
            self.safe_point.0,
            self.locked.0,
            self.cleared.0,
        ];
        let says_all = |(_, count): &(u8, usize)| numbers[*count..].iter().all(|it| *it == 0);
        let form = MachineState::FORMS.into_iter().find(says_all);
        let (format, count) = form.expect("the last form has all numbers");
        let mut out = BytesMut::with_capacity(1 + 8 * count);
        out.put_u8(format);
        numbers[..count].iter().for_each(|it| out.put_u64_le(*it));
        out.freeze()
    }

    /// Whether raw keys of the region may be locked.
    pub(crate) fn may_have_locks(self) -> bool {
        self.cleared < self.locked
    }

    /// The state of two regions that become one: it is true of the keys of both.
    pub(super) fn join(self, other: MachineState) -> MachineState {
        MachineState {
            time: self.time.max(other.time),
            safe_point: self.safe_point.max(other.safe_point),
            locked: self.locked.max(other.locked),
            cleared: self.cleared.min(other.cleared),
        }
    }
}
