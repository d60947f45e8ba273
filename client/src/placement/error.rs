//! Errors of calls to the placement driver.

use tinykv_proto::pdpb;

use crate::error::{Error, Reason};
use crate::retry::LookupFailure;

/// The error of a call to the placement driver.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No member is reachable.
    #[error("no placement member answers at {addresses}: {reason}")]
    Unreachable {
        /// The addresses that were given.
        addresses: String,
        /// The error at one of the addresses.
        reason: String,
    },
    /// Members are reachable, but there is no leader. The request was not executed.
    #[error("the placement driver has no leader ({message})")]
    NoLeader {
        /// A member's response.
        message: String,
    },
    /// The leader did not respond to a request that is safe to retry.
    #[error("the placement driver did not answer ({cause})")]
    NoAnswer {
        /// The underlying error.
        cause: String,
    },
    /// The leader did not respond, and may have executed a request that must not be retried.
    #[error("the placement driver did not answer, and may have executed the request ({cause})")]
    Undetermined {
        /// The underlying error.
        cause: String,
    },
    /// Placement rejected the request.
    #[error("the placement driver refuses the request: {message}")]
    Refused {
        /// The kind of error.
        kind: pdpb::ErrorType,
        /// Placement's explanation.
        message: String,
    },
    /// Placement rejected the caller's identity. A store keeps retrying until that is fixed.
    #[error("the placement driver refuses the connection: {message}")]
    Unauthenticated {
        /// Placement's explanation.
        message: String,
    },
    /// The responding member belongs to another cluster.
    #[error("the placement driver at {address} belongs to cluster {theirs}, not to cluster {ours}")]
    OtherCluster {
        /// The member's address.
        address: String,
        /// The member's cluster ID.
        theirs: u64,
        /// The expected cluster ID.
        ours: u64,
    },
}

impl CallError {
    /// Returns whether a later call may succeed.
    pub fn is_temporary(&self) -> bool {
        !matches!(
            self,
            CallError::Refused { .. } | CallError::OtherCluster { .. }
        )
    }

    /// Returns this error, or the previous one if that says more. Members delay their answers while they have
    /// no leader, so a later attempt may merely time out.
    pub(crate) fn or_lasting(self, previous: Option<CallError>) -> CallError {
        match previous {
            Some(lasting @ CallError::NoLeader { .. }) if self.is_about_member() => lasting,
            _ => self,
        }
    }

    /// Returns whether the call may succeed at another member.
    pub(super) fn is_about_member(&self) -> bool {
        matches!(
            self,
            CallError::Unreachable { .. } | CallError::NoLeader { .. } | CallError::NoAnswer { .. }
        )
    }
}

impl Error {
    /// Creates the error of a call whose request to placement has failed.
    pub(crate) fn from_placement(error: CallError) -> Error {
        Error::unsent(match error {
            CallError::Unauthenticated { message }
            | CallError::Refused {
                kind: pdpb::ErrorType::Unknown | pdpb::ErrorType::InvalidValue,
                message,
            } => Reason::Refused { message },
            error => LookupFailure::from(error).into(),
        })
    }
}

impl From<CallError> for LookupFailure {
    fn from(error: CallError) -> LookupFailure {
        match error {
            CallError::Unreachable { reason: cause, .. }
            | CallError::NoAnswer { cause }
            | CallError::Undetermined { cause } => LookupFailure::Unreachable { cause },
            CallError::NoLeader { message } => LookupFailure::NoLeader { message },
            CallError::Refused { message, .. } | CallError::Unauthenticated { message } => {
                LookupFailure::Unknown { message }
            }
            CallError::OtherCluster { .. } => LookupFailure::Unreachable {
                cause: error.to_string(),
            },
        }
    }
}
