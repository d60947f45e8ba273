//! Errors of backups and restores.

use tinykv_client::placement::CallError;

/// A backup or restore error. Its message names the file or region and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A permanent failure that the operator must fix.
    #[error("{0}")]
    Refused(String),
    /// A temporary failure. The same call may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// The bucket is not responding or is throttling requests. The same call may succeed later.
    #[error("{0}")]
    Outage(String),
    /// A conflicting backup, restore or removal is in progress.
    #[error("{0}")]
    InUse(String),
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Error {
        if error.is_temporary() {
            Error::Unavailable(error.to_string())
        } else {
            Error::Refused(error.to_string())
        }
    }
}

/// Returns the innermost cause of an error as a single line.
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let innermost = std::iter::successors(Some(error), |it| it.source()).last();
    let text = innermost.unwrap_or(error).to_string();
    // Object stores return errors as XML.
    let message = text
        .split_once("<Message>")
        .and_then(|(_, rest)| rest.split(['<', '\n']).next());
    let words: Vec<&str> = message
        .unwrap_or(&text)
        .split_whitespace()
        .take(60)
        .collect();
    words.join(" ").trim_end_matches(['.', ':']).to_owned()
}
