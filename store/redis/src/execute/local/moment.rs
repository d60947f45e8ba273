//! A moment at which reads of several replicas can take effect together.
//!
//! Before the moment, each replica's state is one that all later reads see, anywhere. A read that arrives after
//! the moment sees all writes before it. If that read still finds the earlier state, it has the state of the moment.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_command::stamp::Stamp;

use super::{LocalReads, RegionVersion, ReplicaPosition};

/// The state of some replicas before a moment.
#[derive(Debug)]
pub(crate) struct Moment {
    stamp: Stamp,
    /// The positions of the replicas whose state was [visible](ReplicaPosition::visible).
    positions: BTreeMap<RegionVersion, ReplicaPosition>,
}

impl Moment {
    /// Notes the state of the replicas with these keys.
    pub(crate) fn new<'a>(
        local: &dyn LocalReads,
        keys: impl IntoIterator<Item = &'a Bytes>,
    ) -> Moment {
        // The stamp comes first, so that all which it covers is known to be visible.
        let stamp = local.stamp();
        let positions = keys.into_iter().filter_map(|key| local.position(key));
        let visible = positions.filter(|it| it.visible.is_some());
        Moment {
            stamp,
            positions: visible.map(|it| (it.region, it)).collect(),
        }
    }

    /// Returns whether a finished read of the region of `home` has found the state of the moment. If the region has
    /// changed, the read's `keys` decide. They are empty for a command that may read others, or fields that expire.
    pub(crate) fn is_current(&self, local: &dyn LocalReads, home: &Bytes, keys: &[Bytes]) -> bool {
        local.position(home).is_some_and(|now| {
            self.positions.get(&now.region).is_some_and(|before| {
                before.visible == Some(now.commit)
                    || (!keys.is_empty() && local.are_unchanged(keys, self.stamp, before.time))
            })
        })
    }
}
