//! Whether a process wants to lead, by the space on its disk.
//!
//! What a leader cannot write, its whole region cannot write. So a process that has no space is
//! reluctant ([`LeaderPriority::Last`]): it hands its leaderships to peers that can write, and leads
//! only what no other process can lead. If none has space, each leader stays where it is.
//!
//! A shortage has to last for a moment, for a log may wait for its next segment at any time, and it is
//! over only when there was space for longer, so that leaders do not go back and forth while the free
//! space is about what is reserved.

use std::time::Duration;

use tinykv_raft::LeaderPriority;

/// Leaderships are handed over within this time, if there is a peer that takes them.
const HANDED_OVER_AFTER: Duration = Duration::from_secs(2);

/// A shortage of space, as it begins and ends. Pure.
#[derive(Clone, Copy, Debug)]
pub struct Shortage {
    /// How long there is no space before it counts.
    begins_after: Duration,
    /// How long there is space before it is over.
    ends_after: Duration,
    is_short: bool,
    /// When `is_short` changed last.
    changed_at: Duration,
    /// Since when what is seen contradicts `is_short`.
    changes_since: Option<Duration>,
}

impl Default for Shortage {
    fn default() -> Shortage {
        Shortage::new(Duration::from_secs(1), Duration::from_secs(10))
    }
}

impl Shortage {
    /// There is space so far.
    pub fn new(begins_after: Duration, ends_after: Duration) -> Shortage {
        Shortage {
            begins_after,
            ends_after,
            is_short: false,
            changed_at: Duration::ZERO,
            changes_since: None,
        }
    }

    /// Whether there is a shortage that counts.
    pub fn is_short(&self) -> bool {
        self.is_short
    }

    /// Whether there is a shortage for so long that other processes lead by now what they can lead.
    pub fn is_lasting(&self, now: Duration) -> bool {
        self.is_short && now.saturating_sub(self.changed_at) >= HANDED_OVER_AFTER
    }

    /// Takes note of whether there is space now; the leader_priority to lead, if it changes.
    pub fn look(&mut self, has_space: bool, now: Duration) -> Option<LeaderPriority> {
        if has_space != self.is_short {
            self.changes_since = None;
            return None;
        }
        let since = *self.changes_since.get_or_insert(now);
        let (patience, leader_priority) = match has_space {
            true => (self.ends_after, LeaderPriority::Normal),
            false => (self.begins_after, LeaderPriority::Last),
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

    /// What follows when there is space or not in each of these seconds.
    fn follows(seconds: &[bool]) -> Vec<(usize, LeaderPriority)> {
        let mut shortage = Shortage::new(Duration::from_secs(1), Duration::from_secs(3));
        let looks = seconds.iter().enumerate();
        let changes = looks.filter_map(|(second, has_space)| {
            let now = Duration::from_secs(second as u64);
            Some((second, shortage.look(*has_space, now)?))
        });
        changes.collect()
    }

    #[test]
    fn a_shortage_counts_when_it_lasts_and_ends_later_than_it_began() {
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
    fn a_process_that_starts_without_space_becomes_reluctant() {
        assert_eq!(follows(&[false, false]), [(1, LeaderPriority::Last)]);
    }

    #[test]
    fn it_lasts_once_others_had_the_time_to_take_over() {
        let mut shortage = Shortage::default();
        let mut lasts = |second| {
            let now = Duration::from_secs(second);
            shortage.look(false, now);
            shortage.is_lasting(now)
        };
        assert_eq!([0, 1, 2, 3].map(&mut lasts), [false, false, false, true]);
    }
}
