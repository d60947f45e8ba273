//! Size limits of keys and values.

use std::error::Error;
use std::fmt;

/// Maximum length of a user key in bytes, excluding its keyspace prefix.
pub const KEY_BYTES_MAX: usize = 64 << 10;

/// Maximum length of a value in bytes.
pub const VALUE_BYTES_MAX: usize = 8 << 20;

/// Maximum number of keys in one split of a region. A region's leader executes that many at once.
pub const SPLIT_KEYS_MAX: usize = 64;

/// A key or value that violates the size limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitError {
    /// An empty key.
    EmptyKey,
    /// A key longer than [`KEY_BYTES_MAX`].
    KeyTooLong {
        /// The key's length in bytes.
        bytes: usize,
    },
    /// A value longer than [`VALUE_BYTES_MAX`].
    ValueTooLong {
        /// The value's length in bytes.
        bytes: usize,
    },
}

impl fmt::Display for LimitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LimitError::EmptyKey => write!(f, "the key is empty"),
            LimitError::KeyTooLong { bytes } => {
                write!(f, "the key has {bytes} bytes, {KEY_BYTES_MAX} are allowed")
            }
            LimitError::ValueTooLong { bytes } => {
                write!(
                    f,
                    "the value has {bytes} bytes, {VALUE_BYTES_MAX} are allowed"
                )
            }
        }
    }
}

impl Error for LimitError {}

/// Rejects a key that is empty or too long.
pub fn check_key(key: &[u8]) -> Result<(), LimitError> {
    match key.len() {
        0 => Err(LimitError::EmptyKey),
        1..=KEY_BYTES_MAX => Ok(()),
        bytes => Err(LimitError::KeyTooLong { bytes }),
    }
}

/// Rejects a value that is too long. An empty value is allowed.
pub fn check_value(value: &[u8]) -> Result<(), LimitError> {
    match value.len() {
        0..=VALUE_BYTES_MAX => Ok(()),
        bytes => Err(LimitError::ValueTooLong { bytes }),
    }
}
