//! The process for which a request is meant.
//!
//! Any process may listen at an address that another had before. A caller therefore names the
//! recipient in a header. Another process refuses the request without reading it, and closes the
//! connection so that the caller looks the address up again.

use http::HeaderMap;
use tonic::{Code, Status};

use crate::Channel;

const HEADER: &str = "tinykv-recipient";

/// The start of the message of a refusal.
const NOT_DELIVERED: &str = "the request was not delivered: ";

/// The process for which a request is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Recipient {
    /// A store.
    Store {
        /// The cluster's id.
        cluster: u64,
        /// The store's id, or `None` if each request names it.
        store: Option<u64>,
    },
    /// Any member of placement.
    Placement {
        /// The cluster's id.
        cluster: u64,
    },
    /// One member of placement, which may not know its cluster's id yet.
    Member {
        /// The random number of the member's data directory.
        incarnation: u64,
    },
}

impl Channel {
    /// Names the recipient in every request.
    #[must_use]
    pub fn to(self, recipient: Recipient) -> Channel {
        self.with_header(
            HEADER,
            match recipient {
                Recipient::Store {
                    cluster,
                    store: None,
                } => format!("store {cluster}"),
                Recipient::Store {
                    cluster,
                    store: Some(store),
                } => format!("store {cluster} {store}"),
                Recipient::Placement { cluster } => format!("placement {cluster}"),
                Recipient::Member { incarnation } => format!("member {incarnation}"),
            },
        )
    }
}

impl Recipient {
    /// Returns the recipient that is one store of a cluster.
    pub fn store(cluster: u64, store: u64) -> Recipient {
        Recipient::Store {
            cluster,
            store: Some(store),
        }
    }

    /// Returns the recipient that a request names. An id of 0 names none.
    pub fn of(headers: &HeaderMap) -> Option<Recipient> {
        let mut words = headers.get(HEADER)?.to_str().ok()?.split(' ');
        let kind = words.next()?;
        let mut id = || words.next()?.parse().ok().filter(|id| *id != 0);
        match kind {
            "store" => Some(Recipient::Store {
                cluster: id()?,
                store: id(),
            }),
            "placement" => Some(Recipient::Placement { cluster: id()? }),
            "member" => Some(Recipient::Member { incarnation: id()? }),
            _ => None,
        }
    }

    /// Returns the status for a request that has not reached its recipient.
    pub fn refusal(reason: &str) -> Status {
        Status::unavailable(format!("{NOT_DELIVERED}{reason}"))
    }

    /// Returns the reason if `status` is a [`Recipient::refusal`].
    pub fn refusal_in(status: &Status) -> Option<&str> {
        let reason = status.message().strip_prefix(NOT_DELIVERED);
        reason.filter(|_| status.code() == Code::Unavailable)
    }
}
