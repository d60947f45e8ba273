//! A shard's view of the support between its store and others.

use std::collections::BTreeMap;

use tinykv_raft::{Message, MessageBody, SupportEpoch};

use crate::region::StoreId;
use crate::store_support::SupportChange;

/// Ticks for which a store's support stays wanted after the next visit of a settled leader is due.
const WANTED_MARGIN_TICKS: u32 = 5;

/// The current epochs, as [`crate::Event::Support`] reported them, and the support that the shard's
/// leaders want.
#[derive(Debug, Default)]
pub(crate) struct SupportEpochs {
    given: BTreeMap<StoreId, SupportEpoch>,
    received: BTreeMap<StoreId, SupportEpoch>,
    /// The wanted stores, each with its remaining ticks.
    wanted: BTreeMap<StoreId, u32>,
    /// Whether the set of wanted stores changed since it was last reported.
    has_changed: bool,
}

impl SupportEpochs {
    pub(crate) fn on_change(&mut self, store: StoreId, change: SupportChange) {
        match change {
            SupportChange::Given(epoch) => self.given.insert(store, epoch),
            SupportChange::Withdrawn { .. } => self.given.remove(&store),
            SupportChange::Received(epoch) => self.received.insert(store, epoch),
            SupportChange::Lost => self.received.remove(&store),
        };
    }

    /// Returns the epoch in which this store supports `store`.
    pub(crate) fn given_epoch(&self, store: StoreId) -> Option<SupportEpoch> {
        self.given.get(&store).copied()
    }

    /// Returns whether `store` supports this store.
    pub(crate) fn is_received_from(&self, store: StoreId) -> bool {
        self.received.contains_key(&store)
    }

    /// Returns the epoch that applies to a message from `store`.
    pub(crate) fn epoch_for(&self, store: StoreId, message: &Message) -> Option<SupportEpoch> {
        match message.body {
            MessageBody::Append(_) => self.given_epoch(store),
            MessageBody::AppendReply(_) => self.received.get(&store).copied(),
            _ => None,
        }
    }

    /// Records that an awake leader has a peer on `store`. It repeats the call within `slow_ticks`.
    pub(crate) fn want(&mut self, store: StoreId, slow_ticks: u32) {
        let ticks = slow_ticks + WANTED_MARGIN_TICKS;
        self.has_changed |= self.wanted.insert(store, ticks).is_none();
    }

    pub(crate) fn is_any_wanted(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Forgets the stores that no leader has wanted recently.
    pub(crate) fn on_tick(&mut self) {
        self.wanted.retain(|_, ticks| {
            *ticks -= 1;
            self.has_changed |= *ticks == 0;
            *ticks > 0
        });
    }

    /// Returns the wanted stores if the set changed since the last call.
    pub(crate) fn take_if_changed(&mut self) -> Option<Vec<StoreId>> {
        std::mem::take(&mut self.has_changed).then(|| self.wanted.keys().copied().collect())
    }
}
