//! Derives a process's leader priority from its free disk space.
//!
//! A leader that cannot write blocks writes for its whole region. A process without space therefore
//! lowers its priority ([`LeaderPriority::Last`]). It transfers its leaderships to peers that can
//! write, and leads only the groups that no other process can lead. If no peer has space, the
//! leader stays.
//!
//! A shortage counts only after a short delay, because a log may wait for its next segment at any
//! time. It ends only after space has been available for longer. This keeps leaders from flapping
//! while the free space is close to the reserve.

use std::time::Duration;

use tinykv_raft::LeaderPriority;

/// The time within which leaderships are transferred, if a peer can take them.
const LEADER_TRANSFER_TIME: Duration = Duration::from_secs(2);

/// A detector for the start and end of a disk space shortage. It does no I/O.
#[derive(Clone, Copy, Debug)]
pub struct ShortageDetector {
    /// Time without space after which a shortage begins.
    begins_after: Duration,
    /// Time with space after which a shortage ends.
    ends_after: Duration,
    is_short: bool,
    /// The time of the last change of `is_short`.
    changed_at: Duration,
    /// The time since which observations have contradicted `is_short`.
    changes_since: Option<Duration>,
}

impl Default for ShortageDetector {
    fn default() -> ShortageDetector {
        ShortageDetector::new(Duration::from_secs(1), Duration::from_secs(10))
    }
}

impl ShortageDetector {
    /// Creates a detector that initially assumes there is space.
    pub fn new(begins_after: Duration, ends_after: Duration) -> ShortageDetector {
        ShortageDetector {
            begins_after,
            ends_after,
            is_short: false,
            changed_at: Duration::ZERO,
            changes_since: None,
        }
    }

    /// Returns whether a shortage is in effect.
    pub fn is_short(&self) -> bool {
        self.is_short
    }

    /// Returns whether the shortage has lasted long enough for other processes to take over the
    /// leaderships they can.
    pub fn is_lasting(&self, now: Duration) -> bool {
        self.is_short && now.saturating_sub(self.changed_at) >= LEADER_TRANSFER_TIME
    }

    /// Records whether there is space. Returns the new leader priority if it changes.
    pub fn update(&mut self, has_space: bool, now: Duration) -> Option<LeaderPriority> {
        if has_space != self.is_short {
            self.changes_since = None;
            return None;
        }
        let since = *self.changes_since.get_or_insert(now);
        let (patience, leader_priority) = if has_space {
            (self.ends_after, LeaderPriority::Normal)
        } else {
            (self.begins_after, LeaderPriority::Last)
        };
        if now.saturating_sub(since) < patience {
            return None;
        }
        self.is_short = !has_space;
        self.changed_at = now;
        self.changes_since = None;
        Some(leader_priority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the priority changes, given whether there is space in each second.
    fn follows(seconds: &[bool]) -> Vec<(usize, LeaderPriority)> {
        let mut shortage = ShortageDetector::new(Duration::from_secs(1), Duration::from_secs(3));
        let looks = seconds.iter().enumerate();
        let changes = looks.filter_map(|(second, has_space)| {
            let now = Duration::from_secs(second as u64);
            Some((second, shortage.update(*has_space, now)?))
        });
        changes.collect()
    }

    #[test]
    fn a_shortage_begins_and_ends_with_hysteresis() {
        let (full, free) = (false, true);
        assert_eq!(follows(&[free, full, free, full, free]), []);
        assert_eq!(
            follows(&[
                free, full, full, full, free, free, full, free, free, free, free, free
            ]),
            [(2, LeaderPriority::Last), (10, LeaderPriority::Normal)]
        );
    }

    #[test]
    fn a_process_that_starts_without_space_lowers_its_leader_priority() {
        assert_eq!(follows(&[false, false]), [(1, LeaderPriority::Last)]);
    }

    #[test]
    fn a_shortage_counts_as_lasting_after_the_transfer_period() {
        let mut shortage = ShortageDetector::default();
        let mut lasts = |second| {
            let now = Duration::from_secs(second);
            shortage.update(false, now);
            shortage.is_lasting(now)
        };
        assert_eq!([0, 1, 2, 3].map(&mut lasts), [false, false, false, true]);
    }
}
