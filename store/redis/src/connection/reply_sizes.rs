//! Remembers which reads have recently had large replies, so that they reserve memory before they run.
//!
//! Under overload, each of them would otherwise run twice: once to learn its size, and once with room for it.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::time::Duration;

use parking_lot::RwLock;
use tinykv_process::memory::UNRESERVED_BYTES_MAX;
use tokio::time::Instant;

use crate::plan::{Call, Job};

/// Time after the last large reply at which all sizes are forgotten.
const LIFETIME: Duration = Duration::from_secs(10);

/// Number of remembered reads at which all are forgotten.
const READS_MAX: usize = 16 << 10;

/// The sizes of the recent large replies of all connections.
#[derive(Debug, Default)]
pub(super) struct ReplySizes(RwLock<Entries>);

#[derive(Debug, Default)]
struct Entries {
    by_fingerprint: HashMap<u64, usize>,
    until: Option<Instant>,
}

impl ReplySizes {
    /// Returns the size of the last reply to the same read, if that was large.
    pub(super) fn expected(&self, read: &Call, now: Instant) -> Option<usize> {
        let entries = Some(self.0.read()).filter(|it| it.until > Some(now))?;
        entries
            .by_fingerprint
            .get(&entries.fingerprint(read)?)
            .copied()
    }

    /// Records the size of a read's reply.
    pub(super) fn record(&self, read: &Call, bytes: usize, now: Instant) {
        let is_large = bytes > UNRESERVED_BYTES_MAX;
        if !is_large && self.expected(read, now).is_none() {
            return;
        }
        let mut entries = self.0.write();
        let Some(fingerprint) = entries.fingerprint(read) else {
            return;
        };
        if entries.until <= Some(now) || entries.by_fingerprint.len() >= READS_MAX {
            entries.by_fingerprint.clear();
        }
        if is_large {
            entries.by_fingerprint.insert(fingerprint, bytes);
            entries.until = Some(now + LIFETIME);
        } else {
            entries.by_fingerprint.remove(&fingerprint);
        }
    }
}

impl Entries {
    fn fingerprint(&self, read: &Call) -> Option<u64> {
        let hasher = self.by_fingerprint.hasher();
        match read {
            Call::Get(key) => Some(hasher.hash_one(key)),
            Call::GetMany(keys) => Some(hasher.hash_one(keys)),
            Call::Job(job) if let Job::Command(it) = &**job => job
                .only_reads()
                .then(|| hasher.hash_one((it.database.number(), &it.words))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_expected_for_the_same_read_until_it_shrinks_or_expires() {
        let (sizes, now) = (ReplySizes::default(), Instant::now());
        let [first, second] = ["first", "second"].map(|key| Call::Get(key.into()));
        sizes.record(&first, 1 << 20, now);
        assert_eq!(sizes.expected(&first, now), Some(1 << 20));
        assert_eq!(sizes.expected(&second, now), None);
        assert_eq!(sizes.expected(&Call::Length("first".into()), now), None);

        let later = now + LIFETIME;
        sizes.record(&second, 1 << 20, later);
        assert_eq!(sizes.expected(&first, later), None);
        sizes.record(&second, 100, later);
        assert_eq!(sizes.expected(&second, later), None);
    }
}
