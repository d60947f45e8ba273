//! The requests that carry units to the leader of their home key, and the responses.
//!
//! A call that writes leaves a receipt, so it can be sent again without running twice. [`Attempts`] makes
//! the sender's decisions.

mod attempts;
mod codec;
mod in_place;

use bytes::Bytes;
use tinykv_command::effects::{CallId, Check, PageChange, PageId};
use tinykv_command::locking::Owner;
use tinykv_command::value::PlacementTime;

use crate::script::ScriptId;
use crate::unit::{Channel, Grants, Recipients, Search, Unit, UnitResult};

pub use attempts::{Attempts, NextStep};
pub use codec::Malformed;

/// Time from the start of a call to its deadline, in milliseconds.
pub const CALL_LIFETIME_MS: u64 = 60_000;

/// A request to the leader of a region. Keys are raw keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Runs units.
    Call(Call),
    /// Waits for a change. Answered by [`Response::Woken`].
    Wait(Wait),
    /// Reads pages of a key that the calling store has locked. Answered by [`Response::Pages`].
    Fetch(Fetch),
    /// Checks that some ascending keys are missing, and starts to record the region's writes for the
    /// transaction with this nonce. Answered by [`Response::Checked`].
    CheckMissing(u64, Vec<Bytes>),
    /// Returns the writes of the recording with this token. Answered by [`Response::Written`].
    ReadRecording(u64),
    /// Lists a transaction's locks from this key on. Answered by [`Response::Locks`].
    FindLocks(Owner, Bytes),
}

/// Units of one connection, which run in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Call {
    /// The same for all copies of the call.
    pub id: CallId,
    /// The key by which the call is routed, and under which its receipt is stored.
    pub home: Bytes,
    /// Whether an earlier copy may have been executed, or may still be.
    pub is_repeated: bool,
    /// Whether the home key is arbitrary, so that the leader may answer [`Response::Moved`].
    pub may_move: bool,
    /// Whether all units should run in one transaction, because they alternate between regions.
    pub spans_regions: bool,
    /// The caller's grants, or `None` if it is unrestricted. Only stores are trusted to set this.
    pub grants: Option<Grants>,
    /// The texts of scripts that a leader has asked for.
    pub scripts: Vec<Bytes>,
    /// The units; at least one.
    pub units: Vec<Unit>,
    /// The results of `PUBLISH` in scripts.
    pub recipients: Recipients,
    /// The client, if the call is an attempt of a blocking command.
    pub waiter: Option<Waiter>,
    /// Whether the leader has already delayed the first unit for blocked clients.
    pub has_yielded: bool,
    /// The number of leading units that the leader still tries, once a later one has met an obstacle. It is not
    /// sent. The units stay, because an earlier copy may have run them all and left a receipt.
    pub units_max: Option<usize>,
}

/// A wait for a change of any of some keys. It is only a hint, and may end early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The keys, as they were seen; at least one. A key outside the region ends the wait at once.
    pub keys: Vec<Check>,
    /// See [`crate::unit::Blocked::is_exclusive`].
    pub is_exclusive: bool,
    /// The time at which the client began to wait. The oldest exclusive waiter is woken first.
    pub since: PlacementTime,
    /// The client.
    pub waiter: Option<Waiter>,
}

/// The client of a blocking command, as its attempts and waits describe it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// The same for all requests of the command.
    pub id: WaiterId,
    /// The time until the command's timeout in milliseconds, if it is known.
    pub left_ms: Option<u64>,
}

/// A random number that identifies a blocking command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterId(pub u64);

/// A request for pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The locked key.
    pub key: Bytes,
    /// The pages that are needed. At least the first is returned.
    pub pages: Vec<PageId>,
    /// The page from which further ones of its generation are returned, in order.
    pub ahead_from: PageId,
    /// The approximate size of those further pages.
    pub ahead_bytes: u64,
}

/// The result of a check for missing keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checked {
    /// The number of leading keys that are in the region; at least one.
    pub count: u64,
    /// Those of them that have a record or a lock.
    pub present: Vec<Bytes>,
    /// Identifies the recording, which began before the check.
    pub token: u64,
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The results of the leading units; at least one. The other units have not run, and need a new
    /// call. A blocked unit is the last that runs.
    Ran(Vec<UnitResult>),
    /// The first unit needs this script's text in [`Call::scripts`].
    NeedsScript(ScriptId),
    /// The first unit needs the result of this search in [`Unit::listings`].
    NeedsListing(Search),
    /// The first unit needs the counts of these channels in [`Call::recipients`].
    NeedsRecipients(Vec<Channel>),
    /// The call should have this home key.
    Moved(Bytes),
    /// The call's deadline has passed or is too far ahead. Holds the region's time.
    WrongDeadline(PlacementTime),
    /// An earlier copy was executed, but its results were too large for a receipt.
    ResultsLost,
    /// An earlier copy is still running. The call should be sent again, for as long as it lives.
    Running,
    /// This copy has waited behind many other calls, and was not executed.
    Overloaded,
    /// This copy was not executed, because the call is too long to share a stream with others.
    TooLongForStream,
    /// A wait has ended. Holds whether a key may have changed; if not, it can be sent again.
    Woken(bool),
    /// The result of a check for missing keys.
    Checked(Checked),
    /// The hashes of the keys that were written or locked, or `None` if the recording is incomplete.
    Written(Option<Vec<u64>>),
    /// Some locked keys, and the key at which the search continues, unless the key space ends.
    Locks(Vec<Bytes>, Option<Bytes>),
    /// The pages of a fetch.
    Pages {
        /// The pages, without contents if they do not exist.
        pages: Vec<PageChange>,
        /// The number at which reading ahead continues.
        next: u64,
    },
}

impl Call {
    /// Returns whether any unit could write or publish.
    pub fn may_write(&self) -> bool {
        self.units.iter().any(Unit::may_write)
    }

    /// Returns the units that may run in the next attempt; at least one, unless the call is malformed.
    pub fn runnable_units(&self) -> &[Unit] {
        let count = self.units_max.map_or(usize::MAX, |it| it.max(1));
        &self.units[..count.min(self.units.len())]
    }

    /// Returns the number of leading runnable units that declare no key for which `is_obstacle` holds.
    pub fn count_before(&self, is_obstacle: impl Fn(&Bytes) -> bool) -> usize {
        let is_free = |unit: &&Unit| !unit.declared_keys().any(|key| is_obstacle(&key));
        self.runnable_units().iter().take_while(is_free).count()
    }
}

#[cfg(test)]
mod tests;
