//! The generation of placement that each store follows. Members read it without a message.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tinykv_replica::StoreId;

/// A table that all processes share.
#[derive(Clone, Debug, Default)]
pub(crate) struct Generations(Arc<Mutex<BTreeMap<StoreId, u64>>>);

impl Generations {
    pub(crate) fn of(&self, store: StoreId) -> u64 {
        let table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        table.get(&store).copied().unwrap_or(0)
    }

    /// Records a store's generation, which must not decrease, even across restarts (M14).
    pub(crate) fn set(&self, store: StoreId, generation: u64) {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let before = table.insert(store, generation).unwrap_or(0);
        assert!(
            before <= generation,
            "M14: store {store} returns from generation {before} to {generation}"
        );
    }
}
