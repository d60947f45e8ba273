//! The subscribers of [keyspace notifications](crate::notifications), and the reloads that they wait for.
//!
//! Requests for a reload are numbered. A reload serves all requests that were made before it began.

use std::collections::BTreeMap;

use tinykv_access::{Family, Level};
use tinykv_process::security::Session;
use tinykv_types::glob;
use tinykv_types::reply::Reply;

use super::frame::Kind;
use super::subscriptions::SubscriberId;

/// The beginning of the channels that are named after a key.
pub(crate) const KEYSPACE_PREFIX: &str = "__keyspace@";

/// The beginning of the channels that are named after an event.
pub(crate) const KEYEVENT_PREFIX: &str = "__keyevent@";

/// The listeners of one store.
#[derive(Debug, Default)]
pub(super) struct Listeners {
    all: BTreeMap<SubscriberId, Listener>,
    /// The number of the last request.
    requested: u64,
    /// The last request that was made because the setting had changed.
    changed: u64,
    /// The last request that was served.
    served: u64,
}

/// A reload that has begun.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reload {
    /// The last request that it serves.
    request: u64,
    pub(crate) has_listeners: bool,
    /// Whether the setting has changed since the previous reload.
    pub(crate) follows_change: bool,
}

#[derive(Debug)]
struct Listener {
    /// The identity whose grants decide which keys it hears of.
    caller: Session,
    request: u64,
    /// The result of the reload that served `request`.
    admission: Option<Result<(), Reply>>,
}

/// Returns whether a subscription could receive a notification. Only the literal beginning of a pattern
/// is examined.
pub(crate) fn matches_notifications(kind: Kind, name: &[u8]) -> bool {
    let mut prefixes = [KEYSPACE_PREFIX, KEYEVENT_PREFIX]
        .map(str::as_bytes)
        .into_iter();
    match kind {
        Kind::Channel => prefixes.any(|prefix| name.starts_with(prefix)),
        Kind::Pattern => {
            let literal = glob::prefix(name);
            prefixes.any(|prefix| literal.starts_with(prefix) || prefix.starts_with(&literal))
        }
        Kind::Shard => false,
    }
}

impl Listeners {
    /// Adds a listener, or updates its identity.
    pub(super) fn put(&mut self, id: SubscriberId, caller: Session) {
        if let Some(listener) = self.all.get_mut(&id) {
            listener.caller = caller;
        } else {
            self.requested += 1;
            self.all.insert(
                id,
                Listener {
                    caller,
                    request: self.requested,
                    admission: None,
                },
            );
        }
    }

    pub(super) fn remove(&mut self, id: SubscriberId) {
        if self.all.remove(&id).is_some() && self.all.is_empty() {
            self.requested += 1;
        }
    }

    /// Returns the result of a listener's reload, or `None` if it has not finished.
    pub(super) fn admission(&self, id: SubscriberId) -> Option<Result<(), Reply>> {
        self.all.get(&id)?.admission.clone()
    }

    /// Returns the listeners that expect every event.
    pub(super) fn admitted(&self) -> Vec<SubscriberId> {
        let admitted = self
            .all
            .iter()
            .filter(|(_, it)| it.admission == Some(Ok(())));
        admitted.map(|(id, _)| *id).collect()
    }

    pub(super) fn may_read(&self, id: SubscriberId, raw_key: &[u8]) -> bool {
        let listener = self.all.get(&id);
        listener.is_some_and(|it| {
            it.caller
                .check_keys(Level::Read, Family::Raw, [raw_key])
                .is_ok()
        })
    }

    /// Handles a change of the setting. A later listener requests a reload of its own.
    pub(super) fn on_change(&mut self) {
        if !self.all.is_empty() {
            self.requested += 1;
            self.changed = self.requested;
        }
    }

    /// Returns whether a change of the setting has yet to be applied.
    pub(super) fn is_outdated(&self) -> bool {
        self.changed > self.served
    }

    pub(super) fn needs_reload(&self) -> bool {
        self.requested > self.served
    }

    pub(super) fn begin_reload(&self) -> Reload {
        Reload {
            request: self.requested,
            has_listeners: !self.all.is_empty(),
            follows_change: self.is_outdated(),
        }
    }

    /// Ends a reload, and returns the listeners that have waited for it.
    pub(super) fn finish_reload(
        &mut self,
        reload: Reload,
        result: &Result<(), Reply>,
    ) -> Vec<SubscriberId> {
        self.served = reload.request;
        let mut served = Vec::new();
        for (id, listener) in &mut self.all {
            if listener.admission.is_none() && listener.request <= reload.request {
                listener.admission = Some(result.clone());
                served.push(*id);
            }
        }
        served
    }
}
