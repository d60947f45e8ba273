//! The log of a call's attempts, which every error includes.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::routing::{Peer, Route, StoreId};

/// Number of entries kept from the start of a log.
const HEAD_ENTRIES: usize = 4;

/// Number of entries kept from the end of a log.
const TAIL_ENTRIES: usize = 8;

/// The attempts of a call, in order. Consecutive identical attempts share one entry, and the middle
/// of a long log is omitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptLog {
    /// The call's start time.
    started: Duration,
    /// The call's time limit.
    limit: Duration,
    /// The entries that are kept.
    entries: Vec<Attempt>,
    /// Total number of attempts.
    count: usize,
    /// See [`AttemptLog::request_id`].
    pub(crate) request_id: Option<u64>,
    /// Whether the log proves that no attempt took effect. Transactional requests are retried after
    /// a lost response, so their last failure alone does not prove it.
    pub(crate) is_conclusive: bool,
    /// Placement's explanation, if the call failed because its region has no majority.
    pub(crate) outage: Option<Box<str>>,
}

/// An attempt or lookup and its result, or several consecutive identical ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The start of the first attempt, relative to the start of the call.
    pub at: Duration,
    /// Time from the start of the first attempt to the end of the last.
    pub took: Duration,
    /// Number of identical attempts.
    pub times: usize,
    /// The attempted action.
    pub tried: Tried,
    /// A description of the result.
    pub ended: String,
}

/// The action of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tried {
    /// A look-up of a region at placement.
    Locate,
    /// A look-up of a store's address at placement.
    FindStore(StoreId),
    /// A request to a peer.
    Ask {
        /// The region.
        route: Arc<Route>,
        /// The peer.
        peer: Peer,
        /// The address of the peer's store.
        address: Arc<str>,
    },
}

impl AttemptLog {
    /// Creates the log of a call with the given start time and time limit.
    #[doc(hidden)]
    pub fn new(started: Duration, limit: Duration) -> AttemptLog {
        AttemptLog {
            started,
            limit,
            entries: Vec::new(),
            count: 0,
            request_id: None,
            is_conclusive: false,
            outage: None,
        }
    }

    /// Returns the call's ID. Stores print it in hexadecimal in their logs and traces.
    pub fn request_id(&self) -> Option<u64> {
        self.request_id
    }

    /// Records an attempt with its start and end times.
    #[doc(hidden)]
    pub fn add(&mut self, began: Duration, ended_at: Duration, tried: Tried, ended: String) {
        self.count += 1;
        let at = began.saturating_sub(self.started);
        if let Some(last) = self.entries.last_mut()
            && (&last.tried, &last.ended) == (&tried, &ended)
        {
            last.times += 1;
            last.took = ended_at.saturating_sub(self.started + last.at);
            return;
        }
        if self.entries.len() == HEAD_ENTRIES + TAIL_ENTRIES {
            self.entries.remove(HEAD_ENTRIES);
        }
        self.entries.push(Attempt {
            at,
            took: ended_at.saturating_sub(began),
            times: 1,
            tried,
            ended,
        });
    }

    /// Returns the region's outage, or else the call's own `cause`.
    pub(crate) fn outage_or<'a>(&'a self, cause: &'a dyn fmt::Display) -> &'a dyn fmt::Display {
        self.outage.as_ref().map_or(cause, |it| it)
    }

    /// Returns the retained entries.
    pub fn attempts(&self) -> &[Attempt] {
        &self.entries
    }

    /// Returns the total number of attempts.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether no attempt was made.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

/// Prints a summary line and one line per entry, or nothing if the log is empty.
impl fmt::Display for AttemptLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return Ok(());
        }
        let attempts = if self.len() == 1 {
            "attempt"
        } else {
            "attempts"
        };
        let limit = Millis(self.limit);
        write!(f, "\n{} {attempts} failed, {limit} allowed:", self.len())?;
        let shown: usize = self.entries.iter().map(|attempt| attempt.times).sum();
        for (index, attempt) in self.entries.iter().enumerate() {
            if index == HEAD_ENTRIES && shown < self.count {
                write!(f, "\n  … {} more …", self.count - shown)?;
            }
            write!(f, "\n  {attempt}")?;
        }
        self.request_id
            .map_or(Ok(()), |id| write!(f, "\n  request {id:016x}"))
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (at, took) = (Millis(self.at), Millis(self.took));
        write!(f, "at {at}, ")?;
        match self.times {
            1 => write!(f, "for {took}")?,
            times => write!(f, "{times} times in {took}")?,
        }
        write!(f, ": {}: {}", self.tried, self.ended)
    }
}

impl fmt::Display for Tried {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Tried::Locate => write!(f, "look up the region"),
            Tried::FindStore(store) => write!(f, "look up store {store}"),
            Tried::Ask {
                route,
                peer,
                address,
            } => {
                write!(
                    f,
                    "{route}, peer {} on store {} at {address}",
                    peer.id, peer.store
                )
            }
        }
    }
}

/// Displays a duration in rounded milliseconds, such as `15 ms`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Millis(pub(crate) Duration);

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} ms",
            (self.0 + Duration::from_micros(500)).as_millis()
        )
    }
}
