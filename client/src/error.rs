//! Errors of calls: definite failures and undetermined writes.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tinykv_keys::LimitError;
use tinykv_proto::TOO_MANY_CONNECTIONS;

use crate::attempts::{AttemptLog, Millis};

/// The error of a call. `Display` lists the attempts, one per line. `Debug` prints the same text,
/// because `expect` and a failing `main` use it.
#[derive(Clone, Error)]
pub enum Error {
    /// The call had no effect and never will. Every failed read returns this variant.
    #[error("{}{story}", story.outage_or(reason))]
    DefinitelyNot {
        /// The cause of the failure.
        reason: Reason,
        /// The attempts of the call.
        story: Box<AttemptLog>,
    },
    /// The write may or may not have been applied, and may still be applied later, at most once.
    /// The client did not resend it.
    #[error("the write may or may not have been applied: {}{story}", story.outage_or(doubt))]
    Undetermined {
        /// The reason the outcome is unknown.
        doubt: Doubt,
        /// The attempts of the call.
        story: Box<AttemptLog>,
    },
}

/// The cause of a definite failure. A last attempt that the deadline cut short does not count.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Reason {
    /// A key or value violates the size limits; nothing was sent.
    #[error("{0}")]
    Invalid(#[from] LimitError),
    /// The request is invalid; nothing was sent.
    #[error("{what}")]
    BadRequest {
        /// The rule that the request violates.
        what: &'static str,
    },
    /// The stored value prevents the update.
    #[error("{0}")]
    Conflict(#[from] Conflict),
    /// The store rejected the request.
    #[error("the store refuses: {message}")]
    Refused {
        /// The store's explanation.
        message: String,
    },
    /// A disk is full.
    #[error("disk full: {reason}")]
    DiskFull {
        /// A description of the full disk.
        reason: String,
    },
    /// The store stayed busy until the deadline.
    #[error("the store is busy: {reason}")]
    Busy {
        /// The resource that is exhausted.
        reason: String,
    },
    /// No leader was found before the deadline.
    #[error("the region has no leader")]
    NoLeader,
    /// The region kept changing, or could not be found, until the deadline.
    #[error("no store serves the region: {what}")]
    RegionNotFound {
        /// The last error.
        what: String,
    },
    /// The read could not be served before the deadline.
    #[error("the region cannot be read: {what}")]
    NotNow {
        /// The last error.
        what: String,
    },
    /// Placement did not know the region or the store until the deadline.
    #[error("placement has no route for the key: {message}")]
    Unknown {
        /// Placement's response.
        message: String,
    },
    /// No placement member was reachable before the deadline. If none of the given addresses can
    /// belong to a placement member, the call fails immediately.
    #[error("placement cannot be reached: {cause}")]
    PlacementUnreachable {
        /// The last error.
        cause: String,
    },
    /// Placement's members were reachable but had no leader until the deadline.
    #[error("placement has no leader: {message}")]
    PlacementNoLeader {
        /// The last member's response.
        message: String,
    },
    /// No store of the region was reachable before the deadline, or too few for a majority.
    #[error("the region's stores cannot be reached: {cause}")]
    StoreUnreachable {
        /// The last error.
        cause: String,
    },
    /// The deadline passed before the first attempt.
    #[error("the deadline of {} passed before the first attempt", Millis(*limit))]
    NoTime {
        /// The call's time limit.
        limit: Duration,
    },
}

/// The reason the stored value prevents an update. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Conflict {
    /// The value cannot be incremented, because it is not a signed 64-bit decimal integer.
    #[error("the value is not a 64-bit decimal integer, so it cannot be incremented")]
    NotAnInteger,
    /// The sum would overflow a signed 64-bit integer.
    #[error("the sum would not fit into 64 bits (-2^63 to 2^63-1)")]
    Overflow,
    /// The value would be too long.
    #[error(
        "the value would exceed the limit of {} bytes",
        tinykv_keys::VALUE_BYTES_MAX
    )]
    TooLong,
}

/// The reason a write's outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Doubt {
    /// The connection broke after the request was sent.
    #[error("the connection was lost ({cause})")]
    ConnectionLost {
        /// The connection error.
        cause: String,
    },
    /// No response arrived before the deadline.
    #[error("no answer within {}", Millis(*after))]
    Deadline {
        /// The time spent waiting.
        after: Duration,
    },
    /// The store reported an unknown outcome, or returned an inconclusive error.
    #[error("the store says: {message}")]
    Told {
        /// The store's message.
        message: String,
    },
}

impl Error {
    /// Returns whether the write may have been applied.
    pub fn is_undetermined(&self) -> bool {
        matches!(self, Error::Undetermined { .. })
    }

    /// Returns whether the call failed because placement or the region's stores were unreachable.
    pub fn is_unreachable(&self) -> bool {
        let Error::DefinitelyNot { reason, .. } = self else {
            return false;
        };
        matches!(
            reason,
            Reason::PlacementUnreachable { .. }
                | Reason::PlacementNoLeader { .. }
                | Reason::StoreUnreachable { .. }
        )
    }

    /// Returns the conflict with the stored value, if that caused the failure.
    pub fn conflict(&self) -> Option<Conflict> {
        match self {
            Error::DefinitelyNot {
                reason: Reason::Conflict(conflict),
                ..
            } => Some(*conflict),
            _ => None,
        }
    }

    /// Returns the attempts of the call.
    pub fn attempts(&self) -> &AttemptLog {
        match self {
            Error::DefinitelyNot { story, .. } | Error::Undetermined { story, .. } => story,
        }
    }

    /// Returns the cause without the list of attempts.
    pub(crate) fn summary(&self) -> String {
        let text = self.to_string();
        text.lines().next().unwrap_or_default().to_owned()
    }

    /// Returns whether the same call may succeed later.
    pub(crate) fn is_outage(&self) -> bool {
        let Error::DefinitelyNot { reason, .. } = self else {
            return true;
        };
        match reason {
            Reason::Refused { message } => message == TOO_MANY_CONNECTIONS,
            Reason::Invalid(_) | Reason::BadRequest { .. } => false,
            _ => true,
        }
    }

    /// Marks the error as not proving that earlier attempts had no effect.
    pub(crate) fn inconclusive(mut self) -> Error {
        let (Error::DefinitelyNot { story, .. } | Error::Undetermined { story, .. }) = &mut self;
        story.is_conclusive = false;
        self
    }

    /// Creates the error for an invalid request.
    pub(crate) fn bad_request(what: &'static str) -> Error {
        Error::unsent(Reason::BadRequest { what })
    }

    /// Creates the error for a write whose connection has ended, with an empty attempt log.
    pub(crate) fn undetermined(cause: &str) -> Error {
        let cause = cause.to_owned();
        Error::Undetermined {
            doubt: Doubt::ConnectionLost { cause },
            story: Box::new(AttemptLog::new(Duration::ZERO, Duration::ZERO)),
        }
    }

    /// Creates a definite failure with an empty attempt log.
    pub(crate) fn unsent(reason: Reason) -> Error {
        let story = Box::new(AttemptLog::new(Duration::ZERO, Duration::ZERO));
        Error::DefinitelyNot { reason, story }
    }
}

impl From<LimitError> for Error {
    fn from(error: LimitError) -> Error {
        Error::unsent(Reason::Invalid(error))
    }
}

/// The error of a batch write over several regions. Each part of the batch belongs to one region
/// and is atomic: it was applied, was not applied, or is undetermined.
#[derive(Clone)]
pub struct BatchError {
    /// Keys that were written.
    pub applied: Vec<Bytes>,
    /// The failed parts, each with its keys and its error. Never empty.
    pub failed: Vec<FailedPart>,
}

/// The part of a batch that was sent in one failed request.
#[derive(Clone, Debug)]
pub struct FailedPart {
    /// The keys of the part.
    pub keys: Vec<Bytes>,
    /// The request's error. If it is undetermined, either all of `keys` are eventually written, or
    /// none.
    pub error: Error,
}

impl BatchError {
    /// Returns whether the writes of some keys are undetermined.
    pub fn is_undetermined(&self) -> bool {
        self.failed.iter().any(|part| part.error.is_undetermined())
    }

    /// Returns whether nothing was written because no store could be reached.
    pub fn is_unreachable(&self) -> bool {
        self.applied.is_empty() && self.failed.iter().all(|part| part.error.is_unreachable())
    }

    /// Creates the error for a batch that failed before anything was sent.
    pub(crate) fn unsent(keys: Vec<Bytes>, error: Error) -> BatchError {
        BatchError {
            applied: Vec::new(),
            failed: vec![FailedPart { keys, error }],
        }
    }
}

impl fmt::Display for BatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |undetermined: bool| {
            let parts = self.failed.iter();
            let parts = parts.filter(|part| part.error.is_undetermined() == undetermined);
            parts.map(|part| part.keys.len()).sum::<usize>()
        };
        write!(
            f,
            "{} keys were written, {} were not, the outcome for {} is unknown",
            self.applied.len(),
            count(false),
            count(true)
        )?;
        for part in &self.failed {
            write!(f, "\n{} keys: {}", part.keys.len(), part.error)?;
        }
        Ok(())
    }
}

impl std::error::Error for BatchError {}

/// The error of a range deletion over several regions.
#[derive(Clone, Error)]
#[error("only the keys below `{}` were removed: {error}", removed_below.escape_ascii())]
pub struct RangeError {
    /// All keys from the start of the range up to this key, exclusive, were removed.
    pub removed_below: Bytes,
    /// The error that stopped the deletion. If it is undetermined, more keys may have been removed.
    pub error: Error,
}

macro_rules! debug_as_displayed {
    ($($error:ty),*) => {$(
        impl fmt::Debug for $error {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    )*};
}

debug_as_displayed!(Error, BatchError, RangeError);
