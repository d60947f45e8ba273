//! Lets heartbeats and votes overtake the entries that wait for a slow link. This module does no I/O.
//!
//! While a lane has a backlog, appends stay in it, and all other messages take the control lane.
//! Raft's own heartbeats are appends that must follow the entries before them, or the follower would
//! reject them. Each append therefore sends a heartbeat ahead that matches any log, like those during a
//! snapshot. Its reply confirms the leader's round as usual.

use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{Append, EntryId, LogIndex, Message, MessageBody};
use tinykv_replica::{HibernationMessage, PeerBody, PeerMessage};

/// Time for which a lane must have been unable to send everything before messages overtake it.
const BACKLOG_AFTER: Duration = Duration::from_millis(50);

/// Time for which messages keep overtaking afterwards, while the kernel sends the rest.
const DRAIN_TIME: Duration = Duration::from_millis(300);

/// Whether a lane's link is slower than its sender.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backlog {
    /// The time since which the socket has not taken all that was queued.
    blocked_since: Option<Duration>,
    /// The end of the last backlog, including [`DRAIN_TIME`].
    until: Option<Duration>,
}

impl Backlog {
    pub(super) fn on_blocked(&mut self, now: impl Fn() -> Duration) {
        self.blocked_since.get_or_insert_with(now);
    }

    pub(super) fn on_drained(&mut self, now: impl Fn() -> Duration) {
        if self
            .blocked_since
            .take()
            .is_some_and(|since| is_backlog(now().saturating_sub(since)))
        {
            self.until = Some(now() + DRAIN_TIME);
        }
    }

    /// Returns whether messages should overtake the lane. Reads the clock only after a blocked write.
    pub(super) fn is_backlogged(&mut self, now: impl Fn() -> Duration) -> bool {
        self.until.take_if(|until| now() >= *until);
        self.until.is_some()
            || self
                .blocked_since
                .is_some_and(|since| is_backlog(now().saturating_sub(since)))
    }
}

/// Returns whether a lane has a backlog, given the time for which its data waits.
pub fn is_backlog(wait: Duration) -> bool {
    wait >= BACKLOG_AFTER && !planted(Mutant::HeartbeatBehindData)
}

/// Divides a message for a lane with a backlog. Returns the message for the control lane, and the one
/// that stays in order.
pub fn split_for_control_lane(message: PeerMessage) -> (PeerMessage, Option<PeerMessage>) {
    if let PeerBody::Hibernation(HibernationMessage::Sleep { .. }) = message.body {
        // The overtaken heartbeats wake the followers, who would then replace their hibernating leader.
        return (message.clone(), Some(message));
    }
    let PeerBody::Raft(
        raft @ Message {
            body: MessageBody::Append(append),
            ..
        },
    ) = &message.body
    else {
        return (message, None);
    };
    let body = MessageBody::Append(Append {
        previous: EntryId::default(),
        entries: Vec::new(),
        commit: LogIndex(0),
        round: append.round,
    });
    let heartbeat = PeerMessage {
        range: message.range.clone(),
        body: PeerBody::Raft(Message { body, ..*raft }),
        ..message
    };
    (heartbeat, Some(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_persistently_blocked_lane_has_a_backlog() {
        let at = |ms| move || Duration::from_millis(ms);
        let mut backlog = Backlog::default();
        backlog.on_blocked(at(0));
        assert!(!backlog.is_backlogged(at(49)));
        backlog.on_drained(at(49));
        assert!(!backlog.is_backlogged(at(60)));
        backlog.on_blocked(at(100));
        backlog.on_blocked(at(140));
        assert!(backlog.is_backlogged(at(150)));
        backlog.on_drained(at(1_000));
        assert!(backlog.is_backlogged(at(1_299)));
        assert!(!backlog.is_backlogged(at(1_300)));
    }
}
