//! The signals with which apply wakes the readers of a region's journals.

use bytes::Bytes;
use tinykv_replica::{Observation, ObservationKind};

/// A change of a journal. It travels as an observation of the empty key, which no client can write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalSignal {
    /// A record was appended.
    Appended,
    /// A journal was removed.
    Ended,
}

impl From<JournalSignal> for Observation {
    fn from(signal: JournalSignal) -> Observation {
        let kind = match signal {
            JournalSignal::Appended => ObservationKind::Put,
            JournalSignal::Ended => ObservationKind::Delete,
        };
        Observation {
            key: Bytes::new(),
            kind,
        }
    }
}
