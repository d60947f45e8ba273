//! Command failures, each with an exit code and a message.

use std::fmt;

use tinykv_client::admin::AdminError;
use tinykv_client::placement::CallError;
use tinykv_client::{BatchError, Error, RangeError, TlsError, TransactionError};

/// The remedies if no placement member answers.
pub const ADDRESS_ADVICE: &str = "start a cluster with `tinykv-ctl playground`, start placement again, or give the address of a member with -u";

/// The effect of an outage of placement.
const WITHOUT_PLACEMENT: &str = "keys cannot be located";

/// The reason a command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The request was rejected, invalid or impossible. Exit code 1.
    Refused(String),
    /// The command's output already describes the failure. Exit code 1.
    Quiet,
    /// The cluster did not respond. Exit code 2.
    Unreachable(String),
    /// Like `Quiet`, with another exit code.
    Exit(u8),
}

impl Failure {
    /// Returns the exit code of the process.
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Refused(_) | Failure::Quiet => 1,
            Failure::Unreachable(_) => 2,
            Failure::Exit(code) => *code,
        }
    }

    /// Appends a line to the message.
    pub fn with_line(self, sentence: &str) -> Failure {
        match self {
            Failure::Refused(first) => Failure::Refused(format!("{first}\n{sentence}")),
            Failure::Unreachable(first) => Failure::Unreachable(format!("{first}\n{sentence}")),
            Failure::Quiet | Failure::Exit(_) => self,
        }
    }

    /// Converts the error of a failed call into `Unreachable` or `Refused`.
    fn from_call_error(is_unreachable: bool, error: &dyn fmt::Display) -> Failure {
        if is_unreachable {
            Failure::Unreachable(error.to_string())
        } else {
            Failure::Refused(error.to_string())
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Refused(sentence) | Failure::Unreachable(sentence) => f.write_str(sentence),
            Failure::Quiet | Failure::Exit(_) => Ok(()),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::from_call_error(error.is_unreachable() || error.is_undetermined(), &error)
    }
}

impl From<TransactionError> for Failure {
    fn from(error: TransactionError) -> Failure {
        match error {
            TransactionError::Call(error) => error.into(),
            error => Failure::Refused(error.to_string()),
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Failure {
        match error {
            CallError::Unreachable { .. } => {
                Failure::Unreachable(format!("{WITHOUT_PLACEMENT}: {error}\n{ADDRESS_ADVICE}"))
            }
            CallError::Undetermined { .. } => {
                Failure::Unreachable(format!("{error}; see `operator list`"))
            }
            CallError::NoLeader { .. } => Failure::Unreachable(format!(
                "{WITHOUT_PLACEMENT}: {error}\nstart a majority of its members (all of them at its first start) and check their addresses, or see `tinykv-ctl member rebuild --help` if they are lost"
            )),
            CallError::NoAnswer { .. } => Failure::Unreachable(error.to_string()),
            CallError::Refused { message, .. } | CallError::Unauthenticated { message } => {
                Failure::Refused(message)
            }
            CallError::OtherCluster { .. } => Failure::Refused(error.to_string()),
        }
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Failure {
        match error {
            AdminError::Unreachable(outage) => outage.into_cause().into(),
            AdminError::Unfinished { .. } => {
                Failure::Unreachable(format!("{error}; see `operator list`"))
            }
            AdminError::Ambiguous { .. } => {
                Failure::Refused(format!("{error}: choose the kind with --raw or --txn"))
            }
            error => Failure::Refused(error.to_string()),
        }
    }
}

impl From<BatchError> for Failure {
    fn from(error: BatchError) -> Failure {
        Failure::from_call_error(error.is_unreachable() || error.is_undetermined(), &error)
    }
}

impl From<RangeError> for Failure {
    fn from(error: RangeError) -> Failure {
        let call = &error.error;
        Failure::from_call_error(call.is_unreachable() || call.is_undetermined(), &error)
    }
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Failure {
        Failure::Refused(error.to_string())
    }
}

impl From<tinykv_backup::Error> for Failure {
    fn from(error: tinykv_backup::Error) -> Failure {
        Failure::from_call_error(
            matches!(error, tinykv_backup::Error::Unavailable(_)),
            &error,
        )
    }
}
