//! Which starts a data directory has seen, so that two copies of it are told apart (D9).
//!
//! A directory may be copied, and both copies started: one identity twice, of which one has forgotten
//! what the other promises. The start number alone does not tell them apart, for each start on either
//! raises its own. So each process draws a random number, and writes it into its directory beside the
//! start number before anybody hears of it. Placement remembers both of the last start that it let in.
//! The next one is let in if its directory has seen that very start: [`Starts::follows`]. A copy that
//! was made before has not, and never will.
//!
//! * The start that belongs to a directory is never refused, whenever its process is killed and whatever
//!   answer is lost: what placement may have heard was written down first, and is kept until placement
//!   has let in a later start.
//! * A directory keeps at most [`STARTS_MAX`] starts. Past them, which takes as many starts in a row that
//!   placement never answered, further ones share the last random number: copies that are made then are
//!   told apart by their start numbers alone.
//! * Where one side does not say, because it runs an old release, start numbers alone count, too.
//!
//! Other processes apply the same rule to each connection, so a copy is heard by nobody even before
//! placement has refused it.

use serde::{Deserialize, Serialize};
use tinykv_proto::metapb;

/// Starts that a directory keeps.
pub const STARTS_MAX: usize = 64;

/// One start of a process on a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// Its start number: 1 for the first, and higher by one for each further one.
    pub number: u64,
    /// The random number that its process drew; 0: not known.
    pub process: u64,
}

/// The starts on a data directory since the last one that placement is known to have let in, and that
/// one. The oldest first, without gaps; empty if the process does not tell.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Starts(Vec<Start>);

impl Starts {
    /// The start of the process that tells.
    pub fn last(&self) -> Start {
        self.0.last().copied().unwrap_or_default()
    }

    /// All of them, the oldest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Start> {
        self.0.iter().copied()
    }

    /// Whether the last start belongs to a directory that has seen the one that is `known`: it is the same
    /// or a later one, and not one on a copy. Without a way to tell it is believed.
    pub fn follows(&self, known: Start) -> bool {
        let Some(first) = self.0.first() else {
            return true;
        };
        if known.process == 0 || known.number < first.number {
            return true;
        }
        let mut until = self.0.iter().rev();
        let same = until.find(|start| start.number <= known.number);
        same.is_some_and(|start| start.process == known.process)
    }

    /// Adds the start of a process that drew this number.
    pub fn begin(&mut self, number: u64, process: u64) {
        if self.0.len() < STARTS_MAX {
            self.0.push(Start { number, process });
        }
    }

    /// Placement let the last start in: it will not remember an earlier one again.
    pub fn forget_earlier(&mut self) {
        let earlier = self.0.len().saturating_sub(1);
        self.0.drain(..earlier);
    }

    /// As they travel.
    pub fn to_proto(&self) -> Vec<metapb::ProcessStart> {
        let starts = self.iter();
        let starts =
            starts.map(|Start { number, process }| metapb::ProcessStart { number, process });
        starts.collect()
    }

    /// What a process told. Of too many the latest count.
    pub fn from_proto(told: &[metapb::ProcessStart]) -> Starts {
        let latest = &told[told.len().saturating_sub(STARTS_MAX)..];
        latest.iter().map(Start::from).collect()
    }
}

impl FromIterator<Start> for Starts {
    fn from_iter<I: IntoIterator<Item = Start>>(starts: I) -> Starts {
        Starts(starts.into_iter().collect())
    }
}

impl From<&metapb::ProcessStart> for Start {
    fn from(told: &metapb::ProcessStart) -> Start {
        Start {
            number: told.number,
            process: told.process,
        }
    }
}

#[cfg(test)]
mod tests;
