//! Administration of regions: finds, splits, moves and scatters them, and sets placement rules.
//!
//! ```no_run
//! # async fn example(client: tinykv_client::RawClient) -> Result<(), tinykv_client::admin::AdminError> {
//! use tinykv_client::admin::{KeyKind, Selection};
//!
//! let admin = client.admin();
//! admin.split(KeyKind::Transactional, ["shop/acme/", "shop/globex/", "shop0"]).await?;
//! admin.scatter(KeyKind::Transactional, Selection::prefix("shop/")).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Each call waits for its result, and succeeds if its goal is already met. A call that has failed or was
//! cancelled can therefore be repeated. With authentication, changes need an administrator.
//!
//! `tinykv-ctl` is built on this module. The hidden items let it show each step.

mod error;
mod keys;
mod lookup;
mod operators;
mod pins;
mod region;
mod rules;
mod scatter;
mod split;

use std::sync::Arc;
use std::time::Duration;

use tinykv_proto::keyspacepb::LoadKeyspaceRequest;
use tinykv_proto::pdpb::ErrorType;

use crate::placement::{CallError, Link};
use crate::{RawClient, TransactionClient};

pub use error::{AdminError, Outage};
pub use keys::{KeyKind, Selection};
#[doc(hidden)]
pub use lookup::Lookup;
#[doc(hidden)]
pub use operators::{Admission, REPORT_WAIT_MAX};
pub use pins::Pin;
pub use region::{Region, Store};
pub use rules::{Rule, RuleStatus};
#[doc(hidden)]
pub use scatter::{Scatter, ScatterProgress};
#[doc(hidden)]
pub use split::{CUTS_MAX, Cut, Split, StartedSplit};

/// The default of [`Admin::with_wait_limit`].
const WAIT_LIMIT: Duration = Duration::from_mins(10);

/// A handle for administration. It shares its client's connections to placement, and cloning is cheap.
///
/// Splits, moves and leader transfers are *pinned*: the scheduler does not undo them until [`Admin::unpin`]
/// releases them. Repairs, drains and rules still win over a pin. Below cluster version 10 nothing is pinned,
/// and a call logs a warning.
#[derive(Clone, Debug)]
pub struct Admin {
    link: Arc<Link>,
    /// The ID of the keyspace that contains the keys, if there is one.
    keyspace: Option<u32>,
    /// Whether changes are pinned.
    pins: bool,
    /// The longest wait for one change.
    wait_limit: Duration,
    /// The longest wait for another change of the same region, if that is shorter.
    busy_limit: Duration,
}

impl RawClient {
    /// Returns a handle that finds, splits, moves and scatters regions, and sets placement rules.
    pub fn admin(&self) -> Admin {
        Admin::new(self.driver.placement.with_timeout(self.options.deadline))
    }
}

impl TransactionClient {
    /// Like [`RawClient::admin`]. The handle takes keys of this client's keyspace, if it has one.
    pub fn admin(&self) -> Admin {
        let cluster = &self.cluster;
        let keyspace = match cluster.keyspace().prefix[..] {
            [_, high, middle, low] => Some(u32::from_be_bytes([0, high, middle, low])),
            _ => None,
        };
        Admin {
            keyspace,
            ..Admin::new(cluster.driver.placement.with_timeout(cluster.limit))
        }
    }
}

impl Admin {
    /// Creates a handle on a link of its own.
    #[doc(hidden)]
    pub fn new(link: Link) -> Admin {
        Admin {
            link: Arc::new(link),
            keyspace: None,
            pins: true,
            wait_limit: WAIT_LIMIT,
            busy_limit: Duration::MAX,
        }
    }

    /// Returns a handle that takes the keys of a keyspace.
    ///
    /// # Errors
    /// Fails if there is no such keyspace.
    pub async fn in_keyspace(&self, name: &str) -> Result<Admin, AdminError> {
        let request = LoadKeyspaceRequest {
            name: name.to_owned(),
            ..LoadKeyspaceRequest::default()
        };
        let found = match self.link.call_until_answered(request).await {
            Err(CallError::Refused {
                kind: ErrorType::EntryNotFound,
                ..
            }) => None,
            answer => answer?.keyspace,
        };
        let missing = || AdminError::refused(format!("there is no keyspace `{name}`"));
        Ok(Admin {
            keyspace: Some(found.ok_or_else(missing)?.id),
            ..self.clone()
        })
    }

    /// Returns a handle whose changes are not pinned, so that the scheduler may undo them.
    #[must_use]
    pub fn without_pins(&self) -> Admin {
        Admin {
            pins: false,
            ..self.clone()
        }
    }

    /// Returns a handle that waits this long for each change, instead of ten minutes. The change continues
    /// after [`AdminError::Unfinished`]. The client's deadline limits each single request.
    #[must_use]
    pub fn with_wait_limit(&self, wait_limit: Duration) -> Admin {
        Admin {
            wait_limit,
            ..self.clone()
        }
    }

    /// Returns a handle that is refused after this time by a region that another operator changes.
    #[doc(hidden)]
    #[must_use]
    pub fn with_busy_limit(&self, busy_limit: Duration) -> Admin {
        Admin {
            busy_limit,
            ..self.clone()
        }
    }
}
