//! The life of the regions on a store: heartbeats, orders, splits and consistency checks.
//!
//! [`reporting`] sends heartbeats for the [`changed`] regions and executes placement's orders.
//! [`splitting`] splits a region on request (`split_call`) or by size, and [`load_split`] by load.
//! [`consistency`] compares the replicas of a region, and [`integrity`] searches for damage.

mod boundaries;
pub mod changed;
pub mod consistency;
pub mod integrity;
pub mod load_split;
pub mod reporting;
pub(crate) mod split_call;
pub mod splitting;

use std::ops::Deref;
use std::sync::Arc;

use crate::context::StoreContext;
use changed::ChangedRegions;
use integrity::Integrity;
use reporting::flows::Flows;
use splitting::Splitter;
use splitting::sizes::Sizes;

/// A [`StoreContext`] with the state that reporting and splitting share.
#[derive(Clone)]
pub struct RegionsContext {
    store_context: StoreContext,
    /// The regions that changed since they were last reported.
    pub changed_regions: Arc<ChangedRegions>,
    /// Splits regions.
    pub splitter: Arc<Splitter>,
    /// The store's damage and its searches for damage.
    pub integrity: Arc<Integrity>,
    /// The sizes of the regions that this store leads.
    sizes: Arc<Sizes>,
    /// This store's read and write traffic.
    flows: Arc<Flows>,
    /// The splits by load that placement requests.
    split_requests: Arc<load_split::Requests>,
    cpu_use: Arc<load_split::PublishedCpuUse>,
}

impl RegionsContext {
    /// Creates the state of a store that has reported nothing yet. The node's hooks must update
    /// `changed_regions`.
    pub fn new(
        store_context: StoreContext,
        changed_regions: Arc<ChangedRegions>,
    ) -> RegionsContext {
        let splitter = Splitter::new(
            Arc::clone(&store_context.platform),
            Arc::clone(&changed_regions),
            store_context.intervals.order_time_max,
        );
        RegionsContext {
            integrity: Arc::new(Integrity::load(&store_context)),
            store_context,
            changed_regions,
            splitter: Arc::new(splitter),
            sizes: Arc::default(),
            flows: Arc::default(),
            split_requests: Arc::default(),
            cpu_use: Arc::default(),
        }
    }
}

impl Deref for RegionsContext {
    type Target = StoreContext;

    fn deref(&self) -> &StoreContext {
        &self.store_context
    }
}
