//! The limits of publish and subscribe, and the behavior at each limit.

use std::time::Duration;

/// Time without a response after which a store is passed over: no request waits for it until it
/// responds again.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Time without a response after which a link is replaced.
pub(super) const LINK_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before a store that could not be reached is tried again.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Interval at which the stores are listed, and idle links repeat their position.
pub(super) const LIST_INTERVAL: Duration = Duration::from_secs(10);

/// Time for which messages are kept for a store that is passed over, so that a short pause closes no
/// subscriber. They are then dropped, which causes a gap.
pub(super) const BACKLOG_AGE_MAX: Duration = Duration::from_secs(5);

/// Maximum size of those messages; see [`BACKLOG_AGE_MAX`].
pub(super) const BACKLOG_BYTES_MAX: usize = 1 << 20;

/// Maximum size of the queue for a store that responds, beyond which it is dropped. It fits the
/// messages of the largest unit. Publishers wait for the queue, and all queues share their payloads.
pub(super) const QUEUE_BYTES_MAX: usize = 96 << 20;

/// Size at which a frame takes no further request.
pub(super) const BATCH_BYTES: usize = 256 << 10;

/// Maximum size of an encoded frame.
pub const FRAME_BYTES_MAX: usize = QUEUE_BYTES_MAX + BATCH_BYTES;

/// Maximum size of one subscriber's unread pushes, beyond which it is closed. This is also Redis's
/// default.
pub(super) const MAILBOX_BYTES_MAX: usize = 32 << 20;

/// Lowest limit for the unread pushes of all subscribers. It fits the largest `PUBLISH`.
pub(super) const UNREAD_BYTES_MIN: usize = 16 << 20;

/// Size up to which a connection's output is filled with pushes.
pub(super) const DRAIN_BYTES: usize = 16 << 10;

/// Maximum number of subscriptions of one connection.
pub(super) const SUBSCRIPTIONS_MAX: usize = 100_000;

/// Maximum length of a subscribed channel or pattern.
pub(super) const NAME_BYTES_MAX: usize = 64 << 10;

/// Maximum number of different patterns on one store. Every message is compared with all of them.
pub(super) const PATTERNS_MAX: usize = 16_384;

/// Maximum number of worst-case steps to match one message against all patterns, or one pattern against
/// all channels. The subscribers of the patterns beyond it are closed, and a listing is refused.
pub(super) const MATCH_STEPS_MAX: usize = 1 << 26;

/// Maximum size of the names that one store lists.
pub(super) const LISTING_BYTES_MAX: usize = 16 << 20;

/// The reason a command was refused. It has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// A name is too long.
    #[error("a subscribed channel or pattern has at most {NAME_BYTES_MAX} bytes")]
    NameLength,
    /// The connection would have too many subscriptions.
    #[error("a connection has at most {SUBSCRIPTIONS_MAX} subscriptions")]
    Subscriptions,
    /// The store would have too many patterns.
    #[error("the subscribers of a store have at most {PATTERNS_MAX} different patterns")]
    Patterns,
    /// The store's subscriptions would take more than this many bytes.
    #[error("the subscriptions of this store take at most {0} bytes")]
    Memory(usize),
    /// A command's confirmations would take more than this many bytes, and so close the subscriber.
    #[error("the confirmations of one command take at most {0} bytes; send it in parts")]
    Confirmations(usize),
    /// A listing is too large or too slow.
    #[error(
        "a store lists at most {LISTING_BYTES_MAX} bytes of names, and matches them in at most \
         {MATCH_STEPS_MAX} steps"
    )]
    Listing,
}
