//! The table of promotions: the state of the old primary, that of the archive, and the command.

use super::super::focus::{SEEDS_PER_FOCUS, SITES_SEED};

/// The state of the old primary when the command is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Primary {
    Healthy,
    /// One region has no leader, so there are no cuts.
    LostRegion,
    /// No store coordinates.
    NoCoordinator,
    PlacementDown,
    /// Its key file is unreadable.
    NoKeys,
    /// It may not write to its archive.
    ReadOnly,
    /// It may only list its archive.
    ListOnly,
    /// All its processes are down, and only its stores return.
    Down,
    /// It has run `archive stop`.
    Left,
    /// It has run `archive stop` and `archive start`.
    Returned,
    /// All its volumes have returned to an earlier time.
    RolledBack,
    /// Its clocks have always been two days ahead.
    ClockAhead,
    /// It has run `archive switch-over`.
    SwitchedOver,
}

/// The state of the archive when the command is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Archive {
    Whole,
    /// It lacks a batch that the standby has not replayed.
    Gap,
    /// No request to it ends, until it returns.
    Hanging,
    /// Its directory is empty, until it returns.
    Lost,
}

/// The operator's command at the standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Promote,
    Force,
    /// A promotion while the standby cannot reach the archive, and then `standby cancel`.
    Cancel,
    /// The promotion of a standby that has followed `--until` a past time.
    Copy,
}

/// One combination.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    pub(super) primary: Primary,
    pub(super) archive: Archive,
    pub(super) command: Command,
}

const PRIMARIES: [Primary; 13] = [
    Primary::PlacementDown,
    Primary::RolledBack,
    Primary::Left,
    Primary::LostRegion,
    Primary::Healthy,
    Primary::Returned,
    Primary::NoCoordinator,
    Primary::NoKeys,
    Primary::ReadOnly,
    Primary::ListOnly,
    Primary::Down,
    Primary::ClockAhead,
    Primary::SwitchedOver,
];
const ARCHIVES: [Archive; 4] = [
    Archive::Whole,
    Archive::Hanging,
    Archive::Gap,
    Archive::Lost,
];
const COMMANDS: [Command; 4] = [
    Command::Force,
    Command::Promote,
    Command::Copy,
    Command::Cancel,
];

/// Returns a seed for each row.
#[cfg(test)]
pub(crate) fn seeds() -> impl Iterator<Item = u64> {
    let rows = PRIMARIES.len() * ARCHIVES.len() * COMMANDS.len();
    (0..rows as u64).map(|row| SITES_SEED + row * SEEDS_PER_FOCUS)
}

impl Row {
    /// Returns a seed's row. The state of the primary changes with each, and so does one of the others.
    /// Their numbers have no common divisor, so consecutive seeds reach all rows.
    pub(super) fn of(seed: u64) -> Row {
        let number = ((seed - SITES_SEED) / SEEDS_PER_FOCUS) as usize;
        Row {
            primary: PRIMARIES[number % PRIMARIES.len()],
            archive: ARCHIVES[number / COMMANDS.len() % ARCHIVES.len()],
            command: COMMANDS[number % COMMANDS.len()],
        }
    }

    /// Returns whether the archive is away at first.
    pub(super) fn is_away(self) -> bool {
        matches!(self.archive, Archive::Hanging | Archive::Lost)
    }

    /// Returns whether the standby is promoted, at the latest once the archive has returned.
    pub(super) fn promotes(self) -> bool {
        let meets_gap = self.archive == Archive::Gap
            || matches!(self.primary, Primary::Returned | Primary::RolledBack);
        match self.command {
            Command::Force | Command::Copy => true,
            Command::Promote => !meets_gap && self.primary != Primary::ClockAhead,
            Command::Cancel => false,
        }
    }

    /// Returns whether the promotion stops the old primary, at the latest once the archive has returned.
    pub(super) fn fences(self) -> bool {
        use Primary::{Left, Returned, RolledBack, SwitchedOver};
        let is_current = !matches!(self.primary, Left | Returned | RolledBack | SwitchedOver);
        self.promotes() && self.command != Command::Copy && is_current
    }

    /// Returns whether the promotion says that the old primary has stopped. `None` if that depends on whether
    /// the old primary answers in time after the archive's return.
    pub(super) fn claims(self) -> Option<bool> {
        let is_forced_blindly = self.is_away() && self.command == Command::Force;
        match self.primary {
            _ if self.command == Command::Copy || is_forced_blindly => Some(false),
            Primary::SwitchedOver => Some(self.archive != Archive::Gap),
            Primary::Healthy | Primary::NoKeys | Primary::ClockAhead => {
                (!self.is_away()).then_some(true)
            }
            _ => Some(false),
        }
    }
}
