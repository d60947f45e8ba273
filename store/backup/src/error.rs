//! Why a backup or a restore ends.

use tinykv_client::placement::CallError;

/// One sentence that names the file or the region, and the way out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The operator has to change something.
    #[error("{0}")]
    Refused(String),
    /// The same call may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// The bucket does not answer, or asks for patience. The same call may succeed later.
    #[error("{0}")]
    Outage(String),
    /// A backup, restore or removal that excludes this one is under way.
    #[error("{0}")]
    InUse(String),
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Error {
        match error.is_temporary() {
            true => Error::Unavailable(error.to_string()),
            false => Error::Refused(error.to_string()),
        }
    }
}

/// The innermost cause of an error, on one line.
pub(crate) fn cause(error: &(dyn std::error::Error + 'static)) -> String {
    let innermost = std::iter::successors(Some(error), |it| it.source()).last();
    let text = innermost.unwrap_or(error).to_string();
    // Object stores answer in XML.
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
