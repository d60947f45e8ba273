//! Request limits, and the errors for requests that exceed them.
//!
//! Every check here happens before anything is proposed or read, so a refusal always means
//! "definitely not applied".

use bytes::Bytes;
pub use tinykv_command::limits::{ANSWER_BYTES_MAX, COMMAND_BYTES_MAX, STEPS_MAX, TTL_MS_MAX};
use tinykv_keys::LimitError;
use tinykv_transaction::Timestamp;

/// Maximum length of a range bound in bytes. Region bounds may be encoded keys, which are longer
/// than user keys.
pub const BOUND_BYTES_MAX: usize = 128 << 10;

/// Maximum number of keys in one scan response. A scan that finds more is refused, because clients
/// treat a response with fewer keys than requested as the end of the region.
pub const SCAN_KEYS_MAX: usize = 262_144;

/// Maximum number of keys in one counted removal, which reads each value at apply time.
pub const REMOVE_KEYS_MAX: usize = 1024;

/// Maximum number of keys that a transaction locks in one request. Each key is looked up at apply
/// time.
pub const LOCKS_MAX: usize = 16_384;

/// Maximum number of keys in one batch of puts or deletes. Applying each takes a few hundred bytes.
pub const BATCH_KEYS_MAX: usize = 131_072;

/// Maximum number of keys in any other command of a transaction, such as its commit.
pub const TRANSACTION_KEYS_MAX: usize = 32_768;

/// Maximum size of the secondary keys of an asynchronous commit, in bytes of memory. One lock lists them all.
pub const SECONDARIES_BYTES_MAX: usize = 1 << 20;

/// Maximum bytes that applying one command may [load or produce](crate::cost). It does not depend on the
/// leader's memory, because a follower may have the smallest budget.
pub const APPLIED_BYTES_MAX: usize = 32 << 20;

/// The text of [`RequestError::TooCostly`].
pub const TOO_COSTLY: &str = "the request would take more than 32 MiB on each replica, for the values of its keys \
                              or for a copy of its primary key in each lock; send it in parts, or use a \
                              shorter primary key";

/// Maximum number of ranges in one request. Each range costs a seek in every table.
pub const RANGES_MAX: usize = 4096;

/// The reason a request is refused regardless of the store's state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// A key or value has an invalid length.
    #[error(transparent)]
    Limit(#[from] LimitError),
    /// See [`BOUND_BYTES_MAX`].
    #[error("the bound of the range has {0} bytes, {BOUND_BYTES_MAX} are allowed")]
    BoundTooLong(usize),
    /// See [`COMMAND_BYTES_MAX`].
    #[error("the request takes {0} bytes, {COMMAND_BYTES_MAX} are allowed; send it in parts")]
    BatchTooLong(usize),
    /// See [`ANSWER_BYTES_MAX`].
    #[error("the answer would take more than {ANSWER_BYTES_MAX} bytes; ask for fewer keys")]
    AnswerTooLong,
    /// The call needs more than the store's share of memory for calls, which has this many bytes.
    #[error("the call needs more than {} MiB of memory; ask for fewer keys, or raise --memory", .0 >> 20)]
    ExceedsMemory(usize),
    /// See [`SCAN_KEYS_MAX`].
    #[error("the scan finds more than {SCAN_KEYS_MAX} keys in one region; give it a lower limit")]
    ScanTooLong,
    /// The column family does not exist; raw calls support only one.
    #[error("column family `{0}` does not exist; raw calls know `default` (or an empty name)")]
    ColumnFamily(String),
    /// The range's end is below its start.
    #[error("the range ends before it starts")]
    RangeEmpty,
    /// A time to live in seconds is too large to convert to milliseconds.
    #[error("a time to live of {0} seconds is too long")]
    TtlTooLong(u64),
    /// See [`TTL_MS_MAX`].
    #[error("a time to live of {0} milliseconds is too long; {TTL_MS_MAX} are allowed")]
    TtlMsTooLong(u64),
    /// The request gives a time to live and also asks to keep the current expiry.
    #[error("a time to live of {0} milliseconds cannot be combined with keeping the expiry")]
    TtlWithKeepTtl(u64),
    /// The put condition is unknown, probably from a newer client.
    #[error("condition {0} of the put is unknown; 0 always, 1 if absent, 2 if present")]
    Condition(i32),
    /// See [`REMOVE_KEYS_MAX`], [`BATCH_KEYS_MAX`] and [`TRANSACTION_KEYS_MAX`].
    #[error("the request names {keys} keys, {max} are allowed; send it in parts")]
    TooManyKeys {
        /// The number of keys in the request.
        keys: usize,
        /// The limit for its kind.
        max: usize,
    },
    /// See [`SECONDARIES_BYTES_MAX`].
    #[error(
        "the {0} secondary keys take more than {SECONDARIES_BYTES_MAX} bytes; commit so large a \
         transaction without async commit"
    )]
    TooManySecondaries(usize),
    /// See [`APPLIED_BYTES_MAX`].
    #[error("{TOO_COSTLY}")]
    TooCostly,
    /// See [`STEPS_MAX`].
    #[error("the transaction has {0} steps, {STEPS_MAX} are allowed")]
    TooManySteps(usize),
    /// The request needs a newer cluster version, because stores of an older release could not
    /// decode it.
    #[error(
        "this needs cluster version {needed}, and {in_force} is in force: once all processes have \
         the new release, run `tinykv-ctl config set cluster_version {needed}`"
    )]
    ClusterVersion {
        /// The first cluster version that allows the request.
        needed: u32,
        /// The current cluster version.
        in_force: u32,
    },
    /// See [`tinykv_command::CommandError`].
    #[error("the transaction cannot be read: {0}")]
    Malformed(tinykv_command::CommandError),
    /// A request with Redis commands cannot be decoded, or is empty.
    #[error("the request is damaged, too large or from a newer release")]
    MalformedUnits,
    /// A read of a change feed cannot be decoded.
    #[error("the request lacks a known family, a kind of read, or a cursor as a store returned it")]
    MalformedFeedRead,
    /// Redis commands need more keys or values of several regions than a transaction can hold.
    #[error("the commands need more than 8 MiB of keys or 64 MiB of values; send them in parts")]
    UnitTooLarge,
    /// The store runs no scripts.
    #[error(
        "scripts are turned off on the store that leads the key; start it with --resp-scripts on"
    )]
    ScriptsOff,
    /// The call needs a string, and the key holds a collection.
    #[error("the key holds a Redis {}, not a string; use a Redis client", .0.name())]
    WrongType(tinykv_command::value::CollectionKind),
    /// See [`RANGES_MAX`].
    #[error("the request names {0} ranges, {RANGES_MAX} are allowed; send it in parts")]
    TooManyRanges(usize),
    /// The checksum algorithm is unknown, probably from a newer client.
    #[error("checksum algorithm {0} is unknown; 0 is CRC-64 of each pair, combined by xor")]
    ChecksumAlgorithm(i32),
    /// The number of times to live does not match the number of pairs.
    #[error("{ttls} times to live for {pairs} pairs; give none, one, or one for each pair")]
    TtlCount {
        /// The number of times to live given.
        ttls: usize,
        /// The number of pairs.
        pairs: usize,
    },
    /// The keyspace prefix that a V2 key must have is missing.
    #[error("a key of API version 2 starts with `r` and three bytes of keyspace id")]
    KeyspacePrefix,
    /// A transactional V2 key lacks its keyspace prefix.
    #[error("a transaction's key of API version 2 starts with `x` and three bytes of keyspace id")]
    TransactionPrefix,
    /// See [`LOCKS_MAX`].
    #[error("the request locks {0} keys, {LOCKS_MAX} are allowed; send it in parts")]
    TooManyLocks(usize),
    /// The request uses an unsupported part of TiKV's transaction protocol.
    #[error("TinyKV does not serve {0}")]
    Unsupported(&'static str),
    /// See [`crate::raw::read::ViewError::BelowSafePoint`].
    #[error("the version is older than the garbage collection safe point")]
    BelowSafePoint,
    /// The range was destroyed only up to this key, because the next region's leader did not
    /// respond in time.
    #[error("the range was deleted only up to {0:?}: the next region does not answer; try again")]
    NotDestroyed(Bytes),
    /// Placement has not yet allocated this timestamp.
    #[error("timestamp {0} is from the future")]
    FutureTimestamp(Timestamp),
    /// The API version is neither V1 nor V2.
    #[error("API version {0} is not supported; raw calls know V1 and V2")]
    ApiVersion(i32),
}

/// Checks that `name` is one of the two names of the only column family.
pub fn check_column_family(name: &str) -> Result<(), RequestError> {
    match name {
        "" | "default" => Ok(()),
        other => Err(RequestError::ColumnFamily(other.to_owned())),
    }
}

/// Returns how many keys a scan with this limit reads: enough to notice that [`SCAN_KEYS_MAX`] is exceeded.
pub fn scan_keys_max(limit: u32) -> usize {
    (limit as usize).min(SCAN_KEYS_MAX + 1)
}

/// Converts a request's limit on the size of its response, in which 0 means no limit.
pub fn response_bytes_max(bytes_max: u32) -> usize {
    match bytes_max {
        0 => usize::MAX,
        bytes => bytes as usize,
    }
}

/// Refuses the result of a scan that [`scan_keys_max`] may have cut short.
pub fn check_scan(limit: u32, found: usize) -> Result<(), RequestError> {
    if found.min(limit as usize) > SCAN_KEYS_MAX {
        Err(RequestError::ScanTooLong)
    } else {
        Ok(())
    }
}

/// Refuses a request that names more than `max` keys.
pub fn check_key_count(keys: usize, max: usize) -> Result<(), RequestError> {
    if keys > max {
        Err(RequestError::TooManyKeys { keys, max })
    } else {
        Ok(())
    }
}

/// Checks the length of a user key, given without a prefix.
pub fn check_key(key: &[u8]) -> Result<(), RequestError> {
    Ok(tinykv_keys::check_key(key)?)
}

/// Checks the length of a user value.
pub fn check_value(value: &[u8]) -> Result<(), RequestError> {
    Ok(tinykv_keys::check_value(value)?)
}

/// Converts a request's time to live from seconds to milliseconds. Zero still means no expiry.
pub fn ttl_ms(seconds: u64) -> Result<u64, RequestError> {
    seconds
        .checked_mul(1000)
        .filter(|ms| *ms <= TTL_MS_MAX)
        .ok_or(RequestError::TtlTooLong(seconds))
}

/// Refuses a time to live in milliseconds that is too long.
pub fn check_ttl_ms(ms: u64) -> Result<u64, RequestError> {
    match ms {
        0..=TTL_MS_MAX => Ok(ms),
        _ => Err(RequestError::TtlMsTooLong(ms)),
    }
}

/// Returns one time to live per pair of a batch, in milliseconds. `ttls` is empty, or holds one
/// entry for all pairs, or one per pair. `shared_ttl` is the deprecated field for all pairs, used when
/// `ttls` is empty.
pub fn batch_ttls_ms(
    ttls: &[u64],
    shared_ttl: u64,
    pairs: usize,
) -> Result<Vec<u64>, RequestError> {
    match ttls {
        [] => Ok(vec![ttl_ms(shared_ttl)?; pairs]),
        [one] => Ok(vec![ttl_ms(*one)?; pairs]),
        each if each.len() == pairs => each.iter().map(|&seconds| ttl_ms(seconds)).collect(),
        _ => Err(RequestError::TtlCount {
            ttls: ttls.len(),
            pairs,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_for_oversized_keys_and_values_state_the_length() {
        let sentence = |result: Result<(), RequestError>| result.expect_err("refused").to_string();
        assert_eq!(sentence(check_key(b"")), "the key is empty");
        assert_eq!(
            sentence(check_key(&vec![0; (64 << 10) + 1])),
            "the key has 65537 bytes, 65536 are allowed"
        );
        assert_eq!(check_value(&vec![0; 8 << 20]), Ok(()));
        assert_eq!(
            sentence(check_value(&vec![0; (8 << 20) + 1])),
            "the value has 8388609 bytes, 8388608 are allowed"
        );
    }

    #[test]
    fn a_scan_over_the_key_limit_is_refused_not_truncated() {
        let counts = [0, 10_241, SCAN_KEYS_MAX, SCAN_KEYS_MAX + 1, 1 << 30];
        for (limit, stored) in counts.into_iter().flat_map(|a| counts.map(|b| (a, b))) {
            let found = stored.min(scan_keys_max(limit as u32));
            match check_scan(limit as u32, found) {
                Ok(()) => assert_eq!(found, stored.min(limit)),
                Err(_) => assert!(stored.min(limit) > SCAN_KEYS_MAX),
            }
        }
    }

    #[test]
    fn the_only_column_family_is_accepted_under_both_names() {
        assert_eq!(check_column_family(""), Ok(()));
        assert_eq!(check_column_family("default"), Ok(()));
        let refused = check_column_family("write").expect_err("another family");
        assert_eq!(
            refused.to_string(),
            "column family `write` does not exist; raw calls know `default` (or an empty name)"
        );
    }

    #[test]
    fn a_batch_takes_no_ttl_one_ttl_or_one_per_pair() {
        assert_eq!(batch_ttls_ms(&[], 0, 2), Ok(vec![0, 0]));
        assert_eq!(batch_ttls_ms(&[], 3, 2), Ok(vec![3000, 3000]));
        assert_eq!(batch_ttls_ms(&[4], 3, 2), Ok(vec![4000, 4000]));
        assert_eq!(batch_ttls_ms(&[4, 0], 3, 2), Ok(vec![4000, 0]));
        assert_eq!(
            batch_ttls_ms(&[1, 2, 3], 0, 2),
            Err(RequestError::TtlCount { ttls: 3, pairs: 2 })
        );
        assert_eq!(
            batch_ttls_ms(&[u64::MAX], 0, 1),
            Err(RequestError::TtlTooLong(u64::MAX))
        );
    }
}
