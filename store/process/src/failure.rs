//! Fatal failures. Each is reported as one sentence on standard error and a documented exit code.

use std::{fmt, io};

use thiserror::Error;
use tinykv_env::is_shortage;

/// The reason a process stops. The message is one sentence that names the cause.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Failure {
    /// A flag, environment variable, configuration key or address is wrong. Exit code 2.
    #[error("{0}")]
    Configuration(String),
    /// The data directory is locked, damaged, foreign or written by a newer version. Exit code 3.
    #[error("{0}")]
    Storage(String),
    /// The operating system could not make written data durable (D4). Exit code 74.
    #[error("{0}")]
    FailedSync(String),
    /// The start lacks disk space, inodes, descriptors or memory. A later one may succeed. Exit code 75.
    #[error("{0}; start the process again once the system has room for it")]
    Shortage(String),
    /// A bug in the program, detected as a panic or failed assertion. Exit code 70.
    #[error("{0}")]
    Bug(String),
    /// Any other failure that prevents the process from working. Exit code 1.
    #[error("{0}")]
    Other(String),
}

impl Failure {
    /// The exit code after a panic.
    pub const PANIC_EXIT_CODE: u8 = 70;

    /// Creates a [`Failure::Configuration`] with the given message.
    pub fn configuration(sentence: impl fmt::Display) -> Failure {
        Failure::Configuration(sentence.to_string())
    }

    /// Creates a [`Failure::Storage`] with the given message.
    pub fn storage(sentence: impl fmt::Display) -> Failure {
        Failure::Storage(sentence.to_string())
    }

    /// Converts the error of a file in the data directory.
    pub fn data_directory(error: io::Error) -> Failure {
        Failure::storage(format!("data directory {error}")).unless_shortage(&error)
    }

    /// Creates a [`Failure::Other`] with the given message.
    pub fn other(sentence: impl fmt::Display) -> Failure {
        Failure::Other(sentence.to_string())
    }

    /// Returns this failure, or a [`Failure::Shortage`] with its message if `cause` is a lack of resources.
    #[must_use]
    pub fn unless_shortage(self, cause: &io::Error) -> Failure {
        if is_shortage(cause) {
            Failure::Shortage(self.to_string())
        } else {
            self
        }
    }

    /// Returns the process's exit code, as documented for operators and service managers.
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Configuration(_) => 2,
            Failure::Storage(_) => 3,
            Failure::Bug(_) => Failure::PANIC_EXIT_CODE,
            Failure::FailedSync(_) => 74,
            Failure::Shortage(_) => 75,
            Failure::Other(_) => 1,
        }
    }
}
