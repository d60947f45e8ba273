//! Redis's RDB format, as [snapshot files](mod@file) and as [payloads](payload) of `DUMP` and `RESTORE`.
//!
//! The readers know the records up to Redis 8.8 and Valkey 9.1. A release gives a changed encoding a new tag, so
//! they also read later versions, up to the first unknown record. They turn every encoding into
//! [portable elements](crate::portable::Element), whose times are Unix times.
//!
//! No length in the input is trusted. A buffer grows only with the bytes that arrive, or by the bounded ratio of
//! the compression, and a string that TinyKV cannot store is skipped.

pub mod file;
pub mod payload;

mod checksum;
mod input;
mod packed;
mod stream;
mod value;

/// The version of Redis 7.4, which added the expiry of fields.
const REDIS_7_4_VERSION: u16 = 12;

/// The version of Valkey 9. Earlier releases write Redis's version 11; lower numbers are left to Redis.
const VALKEY_VERSION: u16 = 80;

/// Higher versions may belong to another server, whose tags mean something else.
const VERSION_MAX: u16 = 89;

/// The reason that reading has ended early.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The input ends before its contents do.
    #[error("it is cut off, or a length in it is damaged")]
    Truncated,
    /// The checksum does not match.
    #[error("it is damaged: the checksum does not match")]
    Checksum,
    /// The format's version is unknown.
    #[error(
        "it has RDB version {0}; TinyKV reads those of Redis (up to 79) and of Valkey (80 to 89)"
    )]
    Version(u16),
    /// A record has an unknown type, so its end cannot be found.
    #[error("it is damaged, or has the unsupported record type {tag}{}", describe_tag(*.tag))]
    UnknownType {
        /// The first byte of the record.
        tag: u8,
    },
    /// The input breaks a rule of the format.
    #[error("it is damaged: {0}")]
    Malformed(&'static str),
    /// TinyKV cannot hold a payload's value or a library, for this reason.
    #[error("{0}")]
    Unsupported(String),
    /// The caller's function asked to stop.
    #[error("reading was stopped")]
    Stopped,
    /// The input failed.
    #[error(transparent)]
    Io(std::io::Error),
}

/// The first byte of a record.
mod tag {
    pub(super) const STRING: u8 = 0;
    pub(super) const LIST: u8 = 1;
    pub(super) const SET: u8 = 2;
    pub(super) const SORTED_SET_TEXT: u8 = 3;
    pub(super) const HASH: u8 = 4;
    pub(super) const SORTED_SET: u8 = 5;
    pub(super) const MODULE: u8 = 7;
    pub(super) const LIST_ZIPLIST: u8 = 10;
    pub(super) const SET_INTSET: u8 = 11;
    pub(super) const SORTED_SET_ZIPLIST: u8 = 12;
    pub(super) const HASH_ZIPLIST: u8 = 13;
    pub(super) const LIST_ZIPLISTS: u8 = 14;
    pub(super) const STREAM_1: u8 = 15;
    pub(super) const HASH_LISTPACK: u8 = 16;
    pub(super) const SORTED_SET_LISTPACK: u8 = 17;
    pub(super) const LIST_LISTPACKS: u8 = 18;
    pub(super) const STREAM_2: u8 = 19;
    pub(super) const SET_LISTPACK: u8 = 20;
    pub(super) const STREAM_3: u8 = 21;
    pub(super) const VALKEY_EXPIRING_HASH: u8 = 22;
    pub(super) const EXPIRING_HASH: u8 = 24;
    pub(super) const EXPIRING_HASH_LISTPACK: u8 = 25;
    pub(super) const STREAM_4: u8 = 26;
    pub(super) const STREAM_5: u8 = 27;
    pub(super) const ARRAY: u8 = 28;
    /// Tags up to this one begin a key.
    pub(super) const VALUE_MAX: u8 = 63;
    pub(super) const KEY_METADATA: u8 = 243;
    pub(super) const SLOT_SIZES: u8 = 244;
    pub(super) const LIBRARY: u8 = 245;
    pub(super) const MODULE_DATA: u8 = 247;
    pub(super) const IDLE_TIME: u8 = 248;
    pub(super) const FREQUENCY: u8 = 249;
    pub(super) const PROPERTY: u8 = 250;
    pub(super) const DATABASE_SIZES: u8 = 251;
    pub(super) const EXPIRY_MS: u8 = 252;
    pub(super) const EXPIRY_SECONDS: u8 = 253;
    pub(super) const DATABASE: u8 = 254;
    pub(super) const END: u8 = 255;
}

fn check_version(version: u16) -> Result<u16, Error> {
    match version {
        1..=VERSION_MAX => Ok(version),
        _ => Err(Error::Version(version)),
    }
}

/// Names the features of later releases of Redis whose records are not read.
fn describe_tag(tag: u8) -> &'static str {
    match tag {
        29..=32 | 242 => " (hash templates)",
        33 => " (compressed bitmaps)",
        34 | 35 => " (sets with expiring members)",
        241 => " (keys exempt from eviction)",
        _ => "",
    }
}

fn ensure(condition: bool, fault: &'static str) -> Result<(), Error> {
    condition.ok_or(Error::Malformed(fault))
}

#[cfg(test)]
mod tests;
