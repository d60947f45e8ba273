//! The frames on a link. The store that opened the link sends a batch of requests, and waits for their
//! answers before it sends the next.

use bytes::Bytes;
use tinykv_types::unit::{Channel, Message};

/// The memory of a queued request, apart from its names and payload.
const REQUEST_COST_BYTES: usize = 128;

/// The id of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreId(pub u64);

/// The kind of a subscription. Each kind has its own names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A channel of `SUBSCRIBE`.
    Channel = 0,
    /// A pattern of `PSUBSCRIBE`.
    Pattern = 1,
    /// A shard channel of `SSUBSCRIBE`.
    Shard = 2,
}

/// The process that sends a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The id of its cluster.
    pub cluster: u64,
    /// Its store.
    pub store: StoreId,
    /// A random number that differs for each start of the store.
    pub process: u64,
    /// The `host:port` at which other stores reach it.
    pub address: String,
}

/// The reason a frame was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFrame {
    /// The frame cannot be decoded.
    #[error("the frame is damaged or from a newer release")]
    Malformed,
    /// The sender has an outdated address.
    #[error("the frame is for another store or cluster")]
    Misdirected,
}

/// A batch of [`Request`]s, or their [`Answer`]s in the same order. It may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frame<T> {
    pub(super) from: Origin,
    pub(super) to: StoreId,
    /// The number of the sender's first message that the recipient can still get. The messages of a
    /// batch are numbered from here.
    pub(super) position: u64,
    pub(super) items: Vec<T>,
}

/// A request that every store executes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// Does nothing; the frames that carry it and its answer introduce the two stores.
    Greet,
    /// Delivers a message, and counts its recipients.
    Publish(Message),
    /// Lists the names that have subscribers and match the pattern.
    List(Kind, Option<Bytes>),
    /// Counts the subscribers of each name.
    Count(Kind, Vec<Bytes>),
    /// Counts the subscriptions that would receive a message on each channel.
    CountRecipients(Vec<Channel>),
    /// Empties the cache of scripts.
    FlushScripts,
    /// Reports that `notify-keyspace-events` has changed. It is answered like `CountOutdated`.
    Reload,
    /// Counts the stores that have yet to apply that change.
    CountOutdated,
    /// An encoded [query](crate::clients::Query), which the hub answers instead of the broker.
    Clients(Vec<Bytes>),
}

/// The answer of one store to a request, or the sum of several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// There is nothing to report.
    Done,
    /// The number of subscriptions that received a message, or of outdated stores.
    Recipients(u64),
    /// The listed names, in ascending order.
    Names(Vec<Bytes>),
    /// The number of subscribers of each name.
    Counts(Vec<u64>),
    /// The listing exceeds a limit.
    TooLarge,
}

impl Kind {
    pub(super) const ALL: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::Shard];
}

impl Request {
    /// Returns whether a store must get the request however long it was silent. The last of a kind suffices.
    pub(super) fn must_be_delivered(&self) -> bool {
        matches!(self, Request::FlushScripts | Request::Reload)
    }

    /// Returns the approximate memory of the request, which exceeds its encoded size.
    pub(super) fn bytes(&self) -> usize {
        let contents = match self {
            Request::Greet | Request::FlushScripts | Request::Reload | Request::CountOutdated => 0,
            Request::Publish(message) => message.channel.len() + message.payload.len(),
            Request::List(_, pattern) => pattern.as_ref().map_or(0, Bytes::len),
            Request::Count(_, names) | Request::Clients(names) => {
                names.iter().map(listed_bytes).sum()
            }
            Request::CountRecipients(channels) => {
                channels.iter().map(|it| listed_bytes(&it.name)).sum()
            }
        };
        REQUEST_COST_BYTES + contents
    }
}

impl Answer {
    /// Adds another store's answer to the same request.
    pub(super) fn add(&mut self, other: Answer) {
        match (self, other) {
            (Answer::Recipients(sum), Answer::Recipients(count)) => {
                *sum = sum.saturating_add(count);
            }
            (Answer::Counts(sums), Answer::Counts(counts)) => {
                for (sum, count) in sums.iter_mut().zip(counts) {
                    *sum = sum.saturating_add(count);
                }
            }
            (Answer::Names(all), Answer::Names(names)) => {
                all.extend(names);
                all.sort();
                all.dedup();
            }
            (all @ Answer::Names(_), Answer::TooLarge) => *all = Answer::TooLarge,
            _ => {}
        }
    }
}

/// Returns the memory of a name in a list.
pub(super) fn listed_bytes(name: &Bytes) -> usize {
    size_of::<Bytes>() + name.len()
}
