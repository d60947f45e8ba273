//! The state that a region keeps in addition to its data.

use bytes::{BufMut, Bytes, BytesMut};
use tinykv_command::archive::{ArchiveState, Mode, ReplayPosition, Series};
use tinykv_command::journal::Family;
use tinykv_command::locking::Serial;
use tinykv_command::value::PlacementTime;
use tinykv_keys::engine::Kind;
use tinykv_mutants::{Mutant, planted};
use tinykv_replica::ReadError;
use tinykv_transaction::Timestamp;

/// The state, other than data, on which a region's decisions depend. It is replicated with the
/// region. The time, the safe point and `locked` never decrease.
///
/// ```text
/// state = (nothing) | 1 time_ms:u64 | 2 time_ms:u64 safe_point:u64
///       | 3 time_ms:u64 safe_point:u64 locked:u64 cleared:u64
///       | 4 time_ms:u64 safe_point:u64 locked:u64 cleared:u64 renewed_ms:u64 renewed_ms:u64
///       | 5 (the numbers of 4) series:u64 mode:u64 replayed:u64
/// ```
///
/// The shortest form that holds all non-zero fields is written. A region thus writes nothing until
/// it needs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineState {
    /// The latest placement time on which a decision depended.
    pub time: PlacementTime,
    /// The safe point. Data that no reader at or after it needs may have been removed. Zero means
    /// that nothing was removed.
    pub safe_point: Timestamp,
    /// The serial of the latest lock on a raw key.
    pub locked: Serial,
    /// All locks up to and including this serial are released. At most `locked`.
    pub cleared: Serial,
    /// For each [`Family`], the time of its journal's last renewal, or zero if it has no journal.
    pub renewed: [PlacementTime; 2],
    /// The region's part in an archive or a standby.
    pub archive: ArchiveState,
}

impl MachineState {
    /// Each format byte, with the number of fields in that format.
    const FORMATS: [(u8, usize); 5] = [(1, 1), (2, 2), (3, 4), (4, 6), (5, 9)];

    /// Decodes the state machine's part of a region's state.
    ///
    /// # Errors
    /// Fails if the bytes are corrupt or were written by a newer build.
    pub fn decode(machine: &[u8]) -> Result<MachineState, ReadError> {
        let Some((format, numbers)) = machine.split_first() else {
            return Ok(MachineState::default());
        };
        let (numbers, rest) = numbers.as_chunks::<8>();
        let number = |at: usize| numbers.get(at).map_or(0, |it| u64::from_le_bytes(*it));
        let is_whole = rest.is_empty() && MachineState::FORMATS.contains(&(*format, numbers.len()));
        let Some(mode) = Mode::from_number(number(7)).filter(|_| is_whole) else {
            let problem = "the state of the region's machine is malformed";
            return Err(ReadError(problem.to_owned()));
        };
        Ok(MachineState {
            time: PlacementTime(number(0)),
            safe_point: Timestamp(number(1)),
            locked: Serial(number(2)),
            cleared: Serial(number(3)),
            renewed: [PlacementTime(number(4)), PlacementTime(number(5))],
            archive: ArchiveState {
                series: Series(number(6)),
                mode,
                replayed: ReplayPosition(number(8)),
            },
        })
    }

    /// Encodes the state in its shortest form.
    pub fn encode(self) -> Bytes {
        let numbers = [
            self.time.0,
            self.safe_point.0,
            self.locked.0,
            self.cleared.0,
            self.renewed[0].0,
            self.renewed[1].0,
            self.archive.series.0,
            self.archive.mode as u64,
            self.archive.replayed.0,
        ];
        let says_all = |(_, count): &(u8, usize)| numbers[*count..].iter().all(|it| *it == 0);
        let form = MachineState::FORMATS.into_iter().find(says_all);
        let (format, count) = form.expect("the last form has all numbers");
        let mut out = BytesMut::with_capacity(1 + 8 * count);
        out.put_u8(format);
        numbers[..count].iter().for_each(|it| out.put_u64_le(*it));
        out.freeze()
    }

    /// Returns whether the record with this engine key and [deadline](super::deadline) is obsolete.
    pub fn has_reached(self, key: &[u8], deadline: u64) -> bool {
        match Kind::of(key) {
            Some(Kind::Newest | Kind::Past) => deadline <= self.safe_point.0,
            _ => deadline <= self.time.0,
        }
    }

    /// Returns whether the region refuses clients and its own background tasks.
    pub fn is_closed(self) -> bool {
        self.archive.mode.is_closed() && !planted(Mutant::StandbyRunsUpkeep)
    }

    /// Returns whether raw keys of the region may be locked.
    pub fn may_have_locks(self) -> bool {
        self.cleared < self.locked
    }

    /// Returns whether the changes of a family's keys are recorded in a journal.
    pub fn is_watched(self, family: Family) -> bool {
        self.renewed[family as usize] > PlacementTime(0)
    }

    /// Returns whether any family is watched.
    pub fn has_journal(self) -> bool {
        self.renewed != [PlacementTime(0); 2]
    }

    /// Returns the state of two merged regions, which is valid for the keys of both.
    pub(super) fn join(self, other: MachineState) -> MachineState {
        MachineState {
            time: self.time.max(other.time),
            safe_point: self.safe_point.max(other.safe_point),
            locked: self.locked.max(other.locked),
            cleared: self.cleared.min(other.cleared),
            archive: std::cmp::max_by_key(self.archive, other.archive, |it| it.series),
            renewed: if planted(Mutant::JoinForgetsJournal) {
                self.renewed
            } else {
                [0, 1].map(|at| self.renewed[at].max(other.renewed[at]))
            },
        }
    }
}
