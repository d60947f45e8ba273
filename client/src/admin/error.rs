//! Errors of administration.

use std::fmt;

use bytes::Bytes;
use thiserror::Error as ThisError;
use tinykv_keys::escaped;

use crate::placement::CallError;
use crate::routing::RegionId;

/// The error of an [`Admin`](super::Admin). Parts of a call on several regions may have succeeded. Every call
/// can be repeated.
#[derive(Clone, ThisError)]
#[non_exhaustive]
pub enum AdminError {
    /// The request is invalid or not allowed, or the cluster cannot meet it at present.
    #[error("{message}")]
    Refused {
        /// The reason, usually with a remedy.
        message: String,
    },
    /// The key's region depends on its kind, and the stored keys do not show which one is meant. Nothing was
    /// changed. Repeat the call with a [`KeyKind`](super::KeyKind) other than `Any`.
    #[error(
        "`{}` is in region {raw} as a raw key and in region {transactional} as a transactional key, and {reason}",
        escaped(key)
    )]
    Ambiguous {
        /// The key.
        key: Bytes,
        /// The region of the raw key.
        raw: RegionId,
        /// The region of the transactional key.
        transactional: RegionId,
        /// The reason why neither was chosen.
        reason: String,
    },
    /// The change has begun, and has ended without reaching its goal.
    #[error("{message}")]
    Failed {
        /// The reason.
        message: String,
    },
    /// The change has begun, and its outcome is not known yet.
    #[error("{message}")]
    Unfinished {
        /// Its last known state.
        message: String,
    },
    /// Placement did not answer.
    #[error(transparent)]
    Unreachable(Outage),
}

/// The cause of [`AdminError::Unreachable`].
#[derive(Clone, Debug, ThisError)]
#[error(transparent)]
pub struct Outage(CallError);

impl AdminError {
    /// Returns whether a change may still take effect.
    pub fn is_undetermined(&self) -> bool {
        matches!(
            self,
            AdminError::Unfinished { .. }
                | AdminError::Unreachable(Outage(
                    CallError::Undetermined { .. } | CallError::NoAnswer { .. }
                ))
        )
    }

    pub(super) fn refused(message: impl Into<String>) -> AdminError {
        let message = message.into();
        AdminError::Refused { message }
    }
}

impl Outage {
    /// Returns the error of the failed request.
    #[doc(hidden)]
    pub fn into_cause(self) -> CallError {
        self.0
    }
}

#[doc(hidden)]
impl From<CallError> for AdminError {
    fn from(error: CallError) -> AdminError {
        match error {
            CallError::Refused { message, .. } | CallError::Unauthenticated { message } => {
                AdminError::Refused { message }
            }
            CallError::OtherCluster { .. } => AdminError::refused(error.to_string()),
            outage => AdminError::Unreachable(Outage(outage)),
        }
    }
}

impl fmt::Debug for AdminError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
