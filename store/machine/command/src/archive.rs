//! The commands with which a region records its writes for an archive, or replays them as a standby.
//!
//! Any of them may be delivered again, arbitrarily late. The [`Series`] and the [`ReplayPosition`] of a
//! key's region therefore only rise, and a command that does not match them changes nothing.

use bytes::Bytes;
use tinykv_transaction::Timestamp;

use crate::locking::Serial;
use crate::value::PlacementTime;

/// The reason that a closed region gives to its clients.
pub const CLOSED_REASON: &str =
    "this cluster is a standby, or has handed over to one: see `tinykv-ctl standby status`";

/// An unbroken period of recording or replaying, named by a timestamp from its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series(pub u64);

/// A region's part in a series.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// The region serves clients, and has no records.
    #[default]
    Off = 0,
    /// The region serves clients, and records their writes.
    Recording = 1,
    /// The region refuses clients, and keeps its records for the last batch of a switch-over.
    Sealed = 2,
    /// The region refuses clients, and replays an archive.
    Standby = 3,
    /// The region refuses clients, and matches no archive.
    Detached = 4,
}

/// The place of a log entry among all that have changed a key. A region's successors have higher versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// The version of the region's epoch.
    pub version: u64,
    /// The entry's index.
    pub index: u64,
}

/// The number of a segment among all that a standby replays in one series. Zero precedes the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplayPosition(pub u64);

/// The archive's part of a region's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveState {
    /// The newest series that the region has entered.
    pub series: Series,
    /// The region's part in it.
    pub mode: Mode,
    /// The last segment that a standby region has applied.
    pub replayed: ReplayPosition,
}

/// The highest values in the states of all regions of a cut.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watermarks {
    /// The regions' time.
    pub time: PlacementTime,
    /// The safe point.
    pub safe_point: Timestamp,
    /// The serial of the latest lock on a raw key.
    pub locked: Serial,
}

/// A change of engine keys. It depends on no stored value, so replaying a suffix of all changes is harmless.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineWrite {
    /// Sets a key to a value.
    Put(Bytes, Bytes),
    /// Removes a key.
    Delete(Bytes),
    /// Removes the keys from the first up to the second.
    DeleteRange(Bytes, Bytes),
    /// Sets all keys of a table. It occurs only in journals, and an export turns it into puts.
    Table(Bytes),
}

/// A command of an archive or a standby.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveCommand {
    /// The series to enter, or the one in which the region must be.
    pub series: Series,
    /// The action.
    pub action: Action,
}

/// The action of an [`ArchiveCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Enters a later series and drops all records, or seals the current series.
    Enter {
        /// The new mode.
        mode: Mode,
        /// Whether a new standby region removes all its data.
        clears_data: bool,
        /// The values that a region adopts if this opens it to clients.
        watermarks: Watermarks,
    },
    /// Drops all records and leaves the series, which then has no further cut.
    Abandon,
    /// Removes the records of each anchor up to and including a position.
    Trim(Vec<(Bytes, LogPosition)>),
    /// Applies the region's part of some segments, and replies whether it did.
    Replay {
        /// The position at which the region must be.
        from: ReplayPosition,
        /// The position of the last segment.
        to: ReplayPosition,
        /// The values of a cut that all regions have reached, so that compactions can drop garbage.
        watermarks: Watermarks,
        /// The writes, in order.
        writes: Vec<EngineWrite>,
    },
}

impl Mode {
    /// Returns the mode with a stored number.
    pub fn from_number(number: u64) -> Option<Mode> {
        Some(match number {
            0 => Mode::Off,
            1 => Mode::Recording,
            2 => Mode::Sealed,
            3 => Mode::Standby,
            4 => Mode::Detached,
            _ => return None,
        })
    }

    /// Returns whether the region refuses clients and its own background tasks.
    pub fn is_closed(self) -> bool {
        !matches!(self, Mode::Off | Mode::Recording)
    }

    /// Returns whether the region has all records of its series that are not archived.
    pub fn has_records(self) -> bool {
        matches!(self, Mode::Recording | Mode::Sealed)
    }
}

impl ArchiveState {
    /// Returns whether [`Action::Enter`] would change the state.
    pub fn may_enter(self, series: Series, mode: Mode) -> bool {
        match mode {
            Mode::Sealed => (self.series, self.mode) == (series, Mode::Recording),
            _ => self.series < series,
        }
    }
}
