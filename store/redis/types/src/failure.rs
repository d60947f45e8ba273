//! The ways in which a command fails.

use bytes::Bytes;

use crate::reply::Reply;
use crate::unit::Stop;

/// The result of a command, or of a part of one.
pub(crate) type Outcome<T = Reply> = Result<T, Box<Failure>>;

/// The reason a command ended early.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command is rolled back, and replies with this error. The unit continues.
    Error(Bytes),
    /// The whole unit is rolled back.
    Stop(Stop),
}

impl From<Stop> for Box<Failure> {
    #[cold]
    fn from(stop: Stop) -> Box<Failure> {
        Box::new(Failure::Stop(stop))
    }
}

/// Creates an error from a text that begins with its code.
#[cold]
pub(crate) fn error_with_code(text: &str) -> Box<Failure> {
    Box::new(Failure::Error(Bytes::copy_from_slice(text.as_bytes())))
}

/// Creates an error with the code `ERR`.
#[cold]
pub(crate) fn error(message: &str) -> Box<Failure> {
    error_with_code(&format!("ERR {message}"))
}

/// Fails with the code `ERR` unless the condition holds.
pub(crate) fn ensure(condition: bool, message: &str) -> Outcome<()> {
    if condition {
        Ok(())
    } else {
        Err(error(message))
    }
}

/// Redis's message for an unknown or incomplete option.
pub(crate) const SYNTAX: &str = "syntax error";

pub(crate) fn syntax_error() -> Box<Failure> {
    error(SYNTAX)
}

pub(crate) fn wrong_type() -> Box<Failure> {
    error_with_code("WRONGTYPE Operation against a key holding the wrong kind of value")
}
