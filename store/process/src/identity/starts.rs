//! The start history of a data directory, which distinguishes copies of it (D9).
//!
//! If a directory is copied and both copies are started, two processes share one identity, and each
//! is unaware of the other's promises. The start number alone cannot distinguish them, because each
//! copy increments its own. Each process therefore generates a random number and persists it with
//! the start number before contacting any other process. Placement stores both numbers of the last
//! start that it admitted. It admits the next start only if that directory's history contains the
//! stored start: [`StartHistory::follows`]. A copy made before that start never contains it.
//!
//! * A start on the legitimate directory is never rejected, whenever its process is killed and
//!   whichever response is lost. Each start is persisted before placement can learn of it, and is
//!   kept until placement has admitted a later one.
//! * A directory keeps at most [`STARTS_MAX`] starts. Reaching the limit takes that many
//!   consecutive starts without a response from placement. Further starts share the last random
//!   number, so copies made then are distinguished by their start numbers alone.
//! * If one side runs an old release that sends no history, only start numbers are compared.
//!
//! Other processes apply the same rule to each connection, so they reject a copy even before
//! placement does.

use serde::{Deserialize, Serialize};
use tinykv_proto::metapb;

/// Maximum number of starts that a directory keeps.
pub const STARTS_MAX: usize = 64;

/// One start of a process on a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The start number: 1 for the first start, incremented by each later one.
    pub number: u64,
    /// The random number that the process generated; 0 if unknown.
    pub process: u64,
}

/// The starts on a data directory, from the last one that placement is known to have admitted. They
/// are ordered oldest first, without gaps. The list is empty if the process reports no history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StartHistory(Vec<Start>);

impl StartHistory {
    /// Returns the most recent start, which is that of the reporting process.
    pub fn last(&self) -> Start {
        self.0.last().copied().unwrap_or_default()
    }

    /// Iterates over the starts, oldest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Start> {
        self.0.iter().copied()
    }

    /// Returns whether this history includes the start `known`, so that its last start is that
    /// start or a successor, and not one on a copy. Returns `true` if there is too little
    /// information to decide.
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

    /// Appends a start with the process's random number, unless the history is full.
    pub fn begin(&mut self, number: u64, process: u64) {
        if self.0.len() < STARTS_MAX {
            self.0.push(Start { number, process });
        }
    }

    /// Drops all starts but the last. Once placement has admitted it, the earlier ones are not
    /// needed.
    pub fn forget_earlier(&mut self) {
        let earlier = self.0.len().saturating_sub(1);
        self.0.drain(..earlier);
    }

    /// Converts the history to its protobuf form.
    pub fn to_proto(&self) -> Vec<metapb::ProcessStart> {
        let starts = self.iter();
        let starts =
            starts.map(|Start { number, process }| metapb::ProcessStart { number, process });
        starts.collect()
    }

    /// Converts a history from its protobuf form, keeping only the latest starts if it is too long.
    pub fn from_proto(told: &[metapb::ProcessStart]) -> StartHistory {
        let latest = &told[told.len().saturating_sub(STARTS_MAX)..];
        latest.iter().map(Start::from).collect()
    }
}

impl FromIterator<Start> for StartHistory {
    fn from_iter<I: IntoIterator<Item = Start>>(starts: I) -> StartHistory {
        StartHistory(starts.into_iter().collect())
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
