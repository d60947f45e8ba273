//! What happened to a call, attempt by attempt: the second half of every error.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::routing::{Peer, Route, StoreId};

/// Attempts kept from the beginning of a log.
const HEAD: usize = 4;

/// Attempts kept from its end.
const TAIL: usize = 8;

/// The attempts of a call, in order. Equal ones that follow each other are one entry; the middle
/// of a long log is left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptLog {
    /// When the call began.
    started: Duration,
    /// How long it may take.
    limit: Duration,
    /// The entries that are kept.
    entries: Vec<Attempt>,
    /// How many attempts were made.
    made: usize,
    /// See [`AttemptLog::request_id`].
    pub(crate) request_id: Option<u64>,
    /// Whether the log proves that no attempt took effect. Requests of transactions are retried after a lost
    /// answer, so their last failure alone does not prove it.
    pub(crate) is_conclusive: bool,
}

/// One attempt or look-up and how it ended, or several that were all alike.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// When the first began, from the beginning of the call.
    pub at: Duration,
    /// How long it took; with several, until the end of the last.
    pub took: Duration,
    /// How many.
    pub times: usize,
    /// What was tried.
    pub tried: Tried,
    /// How it ended.
    pub ended: String,
}

/// What was tried.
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
        /// The address of its store.
        address: Arc<str>,
    },
}

impl AttemptLog {
    /// The log of a call that begins now and may take so long.
    pub fn new(started: Duration, limit: Duration) -> AttemptLog {
        AttemptLog {
            started,
            limit,
            entries: Vec::new(),
            made: 0,
            request_id: None,
            is_conclusive: false,
        }
    }

    /// The id of the call in the logs and traces of stores, which print it in hexadecimal.
    pub fn request_id(&self) -> Option<u64> {
        self.request_id
    }

    /// Adds an attempt that began and ended at these times.
    pub fn add(&mut self, began: Duration, ended_at: Duration, tried: Tried, ended: String) {
        self.made += 1;
        let at = began.saturating_sub(self.started);
        if let Some(last) = self.entries.last_mut()
            && (&last.tried, &last.ended) == (&tried, &ended)
        {
            last.times += 1;
            last.took = ended_at.saturating_sub(self.started + last.at);
            return;
        }
        if self.entries.len() == HEAD + TAIL {
            self.entries.remove(HEAD);
        }
        self.entries.push(Attempt {
            at,
            took: ended_at.saturating_sub(began),
            times: 1,
            tried,
            ended,
        });
    }

    /// The entries that were kept.
    pub fn attempts(&self) -> &[Attempt] {
        &self.entries
    }

    /// The former name of [`AttemptLog::attempts`].
    #[deprecated(note = "use `attempts`")]
    pub fn chapters(&self) -> &[Attempt] {
        &self.entries
    }

    /// How many attempts were made.
    pub fn len(&self) -> usize {
        self.made
    }

    /// Whether nothing was tried.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

/// Nothing if nothing was tried; else a line that counts, and a line for each entry.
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
            if index == HEAD && shown < self.made {
                write!(f, "\n  … {} more …", self.made - shown)?;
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

/// A duration as people read it here: `15 ms`.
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
