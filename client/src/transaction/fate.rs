//! What to do about the lock of another transaction.
//!
//! The primary key of a transaction decides about it, and nothing else does: so it is asked first, and what
//! stands elsewhere follows it.

use std::time::Duration;

use bytes::Bytes;

use super::Timestamp;

/// How long a transaction that holds locks waits for an older one. Two that wait for each other have one
/// that is younger than the other; it gives way, and runs again.
pub(crate) const WAIT_FOR_OLDER: Duration = Duration::from_millis(50);

/// The lock of another transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The locked key.
    pub(crate) key: Bytes,
    /// The transaction's primary key.
    pub(crate) primary: Bytes,
    /// When the transaction began: its name.
    pub(crate) start: Timestamp,
    /// How long it lives from its start, unless its client prolongs that on the primary key.
    pub(crate) ttl_ms: u64,
}

impl Lock {
    /// How long ago the transaction began.
    pub(crate) fn age(&self, now: Timestamp) -> Duration {
        Duration::from_millis(now.unix_ms().saturating_sub(self.start.unix_ms()))
    }

    /// Whether its client has most likely died.
    pub(crate) fn is_expired(&self, now: Timestamp) -> bool {
        self.start.unix_ms().saturating_add(self.ttl_ms) < now.unix_ms()
    }
}

/// What the primary key says about a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is committed at this time.
    Committed(Timestamp),
    /// It is over and changed nothing.
    RolledBack,
    /// It is older than what stores remember. What is left of it will not be committed, but parts of it may
    /// have been.
    Forgotten,
    /// It goes on.
    Open {
        /// It will be committed later than the reader reads, if at all.
        is_later: bool,
    },
    /// There is no trace of it: its primary key may yet be locked.
    Missing,
}

/// The transaction that met the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asker {
    /// It reads at this time.
    Reader(Timestamp),
    /// It began at this time and wants to lock the key itself.
    Writer(Timestamp),
}

/// What to do about a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Read what was there before.
    PassOver,
    /// Read what the lock will leave.
    ReadThrough,
    /// Commit the key at this time, or take the lock back, and try again.
    Finish(Option<Timestamp>),
    /// Ask again a little later.
    Wait,
    /// Give way.
    GiveUp,
}

impl Asker {
    /// A transaction that is still open is to commit later than this; zero: that does not matter.
    pub(crate) fn pushes_beyond(self) -> Timestamp {
        match self {
            Asker::Reader(version) => version,
            Asker::Writer(_) => Timestamp::ZERO,
        }
    }

    /// Decides about a lock that was met so long ago.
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
            // Its client is about to do so itself, unless it has died.
            Asker::Reader(version) if !lock.is_expired(now) => match commit {
                Some(commit) if commit <= version => Decision::ReadThrough,
                _ => Decision::PassOver,
            },
            Asker::Reader(_) | Asker::Writer(_) => Decision::Finish(commit),
        }
    }

    fn decide_open(self, lock: &Lock, fate: Fate, waited: Duration) -> Decision {
        match self {
            Asker::Reader(_) if fate == (Fate::Open { is_later: true }) => Decision::PassOver,
            Asker::Writer(start) if lock.start < start && waited >= WAIT_FOR_OLDER => {
                Decision::GiveUp
            }
            Asker::Reader(_) | Asker::Writer(_) => Decision::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000 << 18);
    const SHORT: Duration = Duration::ZERO;

    /// A lock of a transaction that began so many milliseconds ago and lives for a second.
    fn lock(age_ms: u64) -> Lock {
        Lock {
            key: Bytes::from("key"),
            primary: Bytes::from("primary"),
            start: NOW.before(Duration::from_millis(age_ms)),
            ttl_ms: 1_000,
        }
    }

    #[test]
    fn a_reader_sees_what_was_committed_by_its_time() {
        let reader = Asker::Reader(NOW);
        let earlier = Fate::Committed(NOW.before(Duration::from_millis(1)));
        let later = Fate::Committed(NOW.next());
        let decide = |fate| reader.decide(&lock(10), fate, NOW, SHORT);
        assert_eq!(decide(earlier), Decision::ReadThrough);
        assert_eq!(decide(Fate::Committed(NOW)), Decision::ReadThrough);
        assert_eq!(decide(later), Decision::PassOver);
        assert_eq!(decide(Fate::RolledBack), Decision::PassOver);
        assert_eq!(decide(Fate::Open { is_later: true }), Decision::PassOver);
        assert_eq!(decide(Fate::Open { is_later: false }), Decision::Wait);
        assert_eq!(decide(Fate::Missing), Decision::Wait);
    }

    #[test]
    fn what_dead_clients_left_is_cleaned_up_by_readers_too() {
        let reader = Asker::Reader(NOW);
        let commit = NOW.before(Duration::from_millis(500));
        let decide = |fate| reader.decide(&lock(1_001), fate, NOW, SHORT);
        let finished = Decision::Finish(Some(commit));
        assert_eq!(decide(Fate::Committed(commit)), finished);
        assert_eq!(decide(Fate::RolledBack), Decision::Finish(None));
        assert_eq!(decide(Fate::Forgotten), Decision::Finish(None));
    }

    #[test]
    fn of_two_writers_the_younger_gives_way() {
        let older = lock(10);
        let younger = lock(0);
        let open = Fate::Open { is_later: false };
        let writer = Asker::Writer(NOW.before(Duration::from_millis(5)));
        assert_eq!(writer.decide(&older, open, NOW, SHORT), Decision::Wait);
        let long = WAIT_FOR_OLDER;
        assert_eq!(writer.decide(&older, open, NOW, long), Decision::GiveUp);
        assert_eq!(writer.decide(&younger, open, NOW, long), Decision::Wait);
        let committed = Fate::Committed(NOW);
        assert_eq!(
            writer.decide(&older, committed, NOW, long),
            Decision::Finish(Some(NOW))
        );
    }
}
