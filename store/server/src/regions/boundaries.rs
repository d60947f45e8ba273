//! Tells the engine where regions end, so that a region consists of whole files.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use tinykv_keys::engine::{self, Kind};
use tinykv_lsm::Boundaries;
use tinykv_machine::space;

use crate::context::platform::Platform;

/// The platform owns the engine, which must not keep it alive.
#[derive(Debug)]
struct RegionEnds(Weak<dyn Platform>);

/// Makes the engine end its tables at the boundaries of the local regions.
pub(crate) fn align_tables(platform: &Arc<dyn Platform>) {
    platform
        .lsm()
        .align_tables(Box::new(RegionEnds(Arc::downgrade(platform))));
}

impl Boundaries for RegionEnds {
    fn end_of(&self, key: &[u8]) -> Option<Bytes> {
        let routing = engine::boundary_before(key)?.into_bytes().into();
        let view = self.0.upgrade()?.directory().find_nearest(&routing)?.view();
        Some(
            engine::region_range(Kind::of(key)?, &space::bounds(view.region.as_ref()?))?
                .end
                .into(),
        )
    }
}
