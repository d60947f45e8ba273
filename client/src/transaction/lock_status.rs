//! Decides how to handle another transaction's lock.
//!
//! Only the primary key determines a transaction's outcome. It is therefore checked first, and the
//! other locks are resolved to match it.

use std::time::Duration;

use bytes::Bytes;
use tinykv_mutants::{Mutant, planted};

use super::Timestamp;

/// Maximum time that a transaction holding locks waits for an older one. If two transactions wait
/// for each other, the younger one aborts and retries.
pub(crate) const WAIT_FOR_OLDER: Duration = Duration::from_millis(50);

/// The lock of another transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The locked key.
    pub(crate) key: Bytes,
    /// The transaction's primary key.
    pub(crate) primary: Bytes,
    /// The transaction's start timestamp, which identifies it.
    pub(crate) start: Timestamp,
    /// The lock's TTL, measured from `start`. The client may extend it on the primary key.
    pub(crate) ttl_ms: u64,
    /// Whether it is a pessimistic lock, whose transaction may still read other keys.
    pub(crate) is_pessimistic: bool,
}

impl Lock {
    /// Returns the time since the transaction started.
    pub(crate) fn age(&self, now: Timestamp) -> Duration {
        Duration::from_millis(now.unix_ms().saturating_sub(self.start.unix_ms()))
    }

    /// Returns whether the TTL has expired, which means that the client has most likely died.
    pub(crate) fn is_expired(&self, now: Timestamp) -> bool {
        self.start.unix_ms().saturating_add(self.ttl_ms) < now.unix_ms()
    }
}

/// A transaction's status, as recorded at its primary key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The transaction is committed at this timestamp.
    Committed(Timestamp),
    /// The transaction was rolled back and changed nothing.
    RolledBack,
    /// The transaction is older than the history that stores retain. Its remaining locks will not
    /// be committed, but other keys may have been.
    Forgotten,
    /// The transaction is in progress.
    Open {
        /// Whether the transaction can only commit after the reader's timestamp.
        is_later: bool,
    },
    /// The transaction has neither a lock nor a record. Its primary key may still be locked later.
    Missing,
}

/// The transaction that encountered a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A reader at this timestamp.
    Reader(Timestamp),
    /// A writer with this start timestamp, which needs to lock the key itself.
    Writer(Timestamp),
    /// A writer that will repeat its reads. Readers wait for the locks that it already has.
    SerializableWriter(Timestamp),
    /// A transaction that holds its locks, and repeats its reads at its commit timestamp.
    Validator { start: Timestamp, commit: Timestamp },
}

/// The way to handle a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Ignore the lock and read the previous value.
    Ignore,
    /// Read the locked value as committed.
    ReadThrough,
    /// Commit the key at this timestamp, or roll it back if `None`; then retry.
    Resolve(Option<Timestamp>),
    /// Back off and check again.
    Wait,
    /// Abort in favour of the lock's transaction.
    GiveUp,
}

impl Requester {
    /// Returns the timestamp past which an open transaction's commit must be pushed; zero for no
    /// push.
    pub(crate) fn push_timestamp(self) -> Timestamp {
        match self {
            Requester::Reader(version)
            | Requester::Validator {
                commit: version, ..
            } => version,
            Requester::Writer(_) | Requester::SerializableWriter(_) => Timestamp::ZERO,
        }
    }

    /// Decides how to handle a lock for which the caller has already waited `waited`.
    pub(crate) fn decide(
        self,
        lock: &Lock,
        fate: Fate,
        now: Timestamp,
        waited: Duration,
    ) -> Decision {
        let commit = match fate {
            Fate::Open { .. } | Fate::Missing => return self.decide_open(lock, fate, waited),
            Fate::Committed(commit) => Some(commit),
            Fate::RolledBack | Fate::Forgotten => None,
        };
        match self {
            // The lock's client is probably alive and about to resolve the lock itself.
            Requester::Reader(version)
            | Requester::Validator {
                commit: version, ..
            } if !lock.is_expired(now) => match commit {
                Some(commit) if commit <= version => Decision::ReadThrough,
                _ => Decision::Ignore,
            },
            _ => Decision::Resolve(commit),
        }
    }

    fn decide_open(self, lock: &Lock, fate: Fate, waited: Duration) -> Decision {
        match self {
            Requester::Validator { .. } if planted(Mutant::ValidationIgnoresLocks) => {
                Decision::Ignore
            }
            Requester::Reader(_) | Requester::Validator { .. }
                if fate == (Fate::Open { is_later: true }) =>
            {
                Decision::Ignore
            }
            // The older transaction is about to change what this one has read, so a wait rarely helps.
            Requester::Validator { start, .. } if lock.start < start => Decision::GiveUp,
            _ if waited < WAIT_FOR_OLDER => Decision::Wait,
            Requester::Writer(start) | Requester::SerializableWriter(start)
                if lock.start < start =>
            {
                Decision::GiveUp
            }
            // The lock's transaction may be a reader that waits for this one, and no store detects that cycle.
            Requester::SerializableWriter(_) if lock.is_pessimistic => Decision::GiveUp,
            _ => Decision::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000 << 18);
    const SHORT: Duration = Duration::ZERO;

    /// Returns a lock with a TTL of one second, whose transaction started `age_ms` ago.
    fn lock(age_ms: u64) -> Lock {
        Lock {
            key: Bytes::from("key"),
            primary: Bytes::from("primary"),
            start: NOW.before(Duration::from_millis(age_ms)),
            ttl_ms: 1_000,
            is_pessimistic: false,
        }
    }

    #[test]
    fn a_reader_sees_commits_up_to_its_timestamp() {
        let reader = Requester::Reader(NOW);
        let earlier = Fate::Committed(NOW.before(Duration::from_millis(1)));
        let later = Fate::Committed(NOW.next());
        let decide = |fate| reader.decide(&lock(10), fate, NOW, SHORT);
        assert_eq!(decide(earlier), Decision::ReadThrough);
        assert_eq!(decide(Fate::Committed(NOW)), Decision::ReadThrough);
        assert_eq!(decide(later), Decision::Ignore);
        assert_eq!(decide(Fate::RolledBack), Decision::Ignore);
        assert_eq!(decide(Fate::Open { is_later: true }), Decision::Ignore);
        assert_eq!(decide(Fate::Open { is_later: false }), Decision::Wait);
        assert_eq!(decide(Fate::Missing), Decision::Wait);
    }

    #[test]
    fn readers_also_resolve_the_locks_of_dead_clients() {
        let reader = Requester::Reader(NOW);
        let commit = NOW.before(Duration::from_millis(500));
        let decide = |fate| reader.decide(&lock(1_001), fate, NOW, SHORT);
        let finished = Decision::Resolve(Some(commit));
        assert_eq!(decide(Fate::Committed(commit)), finished);
        assert_eq!(decide(Fate::RolledBack), Decision::Resolve(None));
        assert_eq!(decide(Fate::Forgotten), Decision::Resolve(None));
    }

    #[test]
    fn a_serializable_commit_yields_to_a_younger_pessimistic_lock() {
        let start = NOW.before(Duration::from_millis(5));
        for (writer, is_pessimistic, expected) in [
            (Requester::SerializableWriter(start), true, Decision::GiveUp),
            (Requester::SerializableWriter(start), false, Decision::Wait),
            (Requester::Writer(start), true, Decision::Wait),
        ] {
            let younger = Lock {
                is_pessimistic,
                ..lock(0)
            };
            let open = Fate::Open { is_later: false };
            assert_eq!(writer.decide(&younger, open, NOW, SHORT), Decision::Wait);
            assert_eq!(writer.decide(&younger, open, NOW, WAIT_FOR_OLDER), expected);
        }
    }

    #[test]
    fn the_younger_of_two_writers_aborts() {
        let older = lock(10);
        let younger = lock(0);
        let open = Fate::Open { is_later: false };
        let writer = Requester::Writer(NOW.before(Duration::from_millis(5)));
        assert_eq!(writer.decide(&older, open, NOW, SHORT), Decision::Wait);
        let long = WAIT_FOR_OLDER;
        assert_eq!(writer.decide(&older, open, NOW, long), Decision::GiveUp);
        assert_eq!(writer.decide(&younger, open, NOW, long), Decision::Wait);
        let committed = Fate::Committed(NOW);
        assert_eq!(
            writer.decide(&older, committed, NOW, long),
            Decision::Resolve(Some(NOW))
        );
    }
}
