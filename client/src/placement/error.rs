//! How calls to the placement driver fail.

use tinykv_proto::pdpb;

use crate::retry::LookupFailure;

/// Why a call to the placement driver brought no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No member answers.
    #[error("no placement member answers at {addresses}: {reason}")]
    Unreachable {
        /// The addresses that were given.
        addresses: String,
        /// What happened at one of them.
        reason: String,
    },
    /// Members answer, but none leads now. The request was not carried out.
    #[error("the placement driver has no leader ({message})")]
    NoLeader {
        /// What a member said.
        message: String,
    },
    /// The leader did not answer a request that may be repeated.
    #[error("the placement driver did not answer ({cause})")]
    NoAnswer {
        /// What happened.
        cause: String,
    },
    /// The leader did not answer, and may have carried out a request that must not be repeated.
    #[error("the placement driver did not answer, and may have carried out the request ({cause})")]
    Undetermined {
        /// What happened.
        cause: String,
    },
    /// Placement refuses the request.
    #[error("the placement driver refuses the request: {message}")]
    Refused {
        /// The kind of refusal.
        kind: pdpb::ErrorType,
        /// Its reason, as a sentence.
        message: String,
    },
    /// Placement does not accept the caller's identity. A store waits for that to be mended.
    #[error("the placement driver refuses the connection: {message}")]
    Unauthenticated {
        /// Its reason, as a sentence.
        message: String,
    },
    /// The placement driver is of a release that does not know the request.
    #[error("the placement driver is too old for this request")]
    Unsupported,
    /// A member of another cluster's placement driver answers.
    #[error("the placement driver at {address} belongs to cluster {theirs}, not to cluster {ours}")]
    OtherCluster {
        /// Where it answers.
        address: String,
        /// Its cluster.
        theirs: u64,
        /// The expected cluster.
        ours: u64,
    },
}

impl CallError {
    /// Whether a later call may succeed.
    pub fn is_temporary(&self) -> bool {
        !matches!(
            self,
            CallError::Refused { .. } | CallError::OtherCluster { .. }
        )
    }

    /// Whether another member may do better.
    pub(super) fn is_about_member(&self) -> bool {
        matches!(
            self,
            CallError::Unreachable { .. } | CallError::NoLeader { .. } | CallError::NoAnswer { .. }
        )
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
            CallError::Unsupported | CallError::OtherCluster { .. } => LookupFailure::Unknown {
                message: error.to_string(),
            },
        }
    }
}
