//! The ways in which a call fails.

use tinykv_client::{Error, Reason};

/// The error of a call. Each variant holds an explanation for the user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// Any prefix of the call's units may have run, or may still run, at most once.
    #[error("{0}")]
    Undetermined(String),
    /// The call changed nothing, and may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// The call changed nothing, and would be refused again.
    #[error("{0}")]
    Refused(String),
}

impl From<Error> for SendError {
    fn from(error: Error) -> SendError {
        let text = error.to_string();
        let Error::DefinitelyNot { reason, .. } = error else {
            return SendError::Undetermined(text);
        };
        match reason {
            Reason::Conflict(_)
            | Reason::Invalid(_)
            | Reason::BadRequest { .. }
            | Reason::Refused { .. }
            | Reason::DiskFull { .. } => SendError::Refused(text),
            Reason::Busy { .. }
            | Reason::NoLeader
            | Reason::RegionNotFound { .. }
            | Reason::NotNow { .. }
            | Reason::Unknown { .. }
            | Reason::PlacementUnreachable { .. }
            | Reason::PlacementNoLeader { .. }
            | Reason::StoreUnreachable { .. }
            | Reason::NoTime { .. } => SendError::Unavailable(text),
        }
    }
}
