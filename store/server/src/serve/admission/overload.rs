//! The reasons for which an overloaded store refuses a call.

use std::time::Duration;

/// The limit that a refused call has met. The call was not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overload {
    /// The call was late behind a backlog. A Redis command is not repeated after this refusal.
    Backlog,
    /// The same on a stream of calls.
    StreamBacklog,
    /// A few long calls held all slots of the call's lane.
    NoSlot,
    /// The region's queue was full, or stalled until the deadline.
    NoTurn,
    /// Other calls held the memory that the call needs.
    Memory,
    /// The commands in flight held all of their share of the memory.
    CommandBytes,
    /// The engine has too many memtables to flush.
    Flushes,
    /// The engine has too many tables to compact.
    Compactions,
}

impl Overload {
    /// Returns the message for the client.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Overload::Backlog => "the store is overloaded with calls of this kind",
            Overload::StreamBacklog => "too many calls are waiting on this connection",
            Overload::NoSlot => "the store is running other long calls",
            Overload::NoTurn => "too many Redis commands are waiting for the region",
            Overload::Memory => "the store is short of memory",
            Overload::CommandBytes => "too many bytes are being written to this store",
            Overload::Flushes => "flushing to disk is behind",
            Overload::Compactions => "compaction is behind",
        }
    }

    /// Returns the suggested delay before a retry.
    pub(crate) fn retry_delay(self) -> Duration {
        Duration::from_millis(match self {
            // The call has waited already.
            Overload::StreamBacklog => 0,
            Overload::NoSlot | Overload::NoTurn => 50,
            Overload::Memory
            | Overload::CommandBytes
            | Overload::Flushes
            | Overload::Compactions => 200,
            Overload::Backlog => 500,
        })
    }
}
