//! A store's record of placement's decisions about the data directories of other stores (D9).
//!
//! A store keeps it in the file `IDENTITY`, so that it refuses a removed store or an older copy even
//! if it starts while placement is down. The record only grows newer.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tinykv_proto::{metapb, pdpb};

use super::Start;

/// The stores that have left the cluster, and the last registered start of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registrations {
    /// The ids of the stores that have left permanently.
    pub departed: BTreeSet<u64>,
    /// The last start that placement has admitted, by store id.
    pub starts: BTreeMap<u64, Start>,
}

impl Registrations {
    /// Adds the facts in `other` that are newer.
    pub fn merge(&mut self, other: &Registrations) {
        self.departed.extend(&other.departed);
        for (store, start) in &other.starts {
            let known = self.starts.entry(*store).or_insert(*start);
            if known.number < start.number {
                *known = *start;
            }
        }
        self.starts
            .retain(|store, _| !self.departed.contains(store));
    }

    /// Converts the record to its protobuf form.
    pub fn to_proto(&self) -> pdpb::Registrations {
        let start = |(store, &Start { number, process }): (&u64, &Start)| pdpb::RegisteredStart {
            store_id: *store,
            start: Some(metapb::ProcessStart { number, process }),
        };
        pdpb::Registrations {
            departed_store_ids: self.departed.iter().copied().collect(),
            starts: self.starts.iter().map(start).collect(),
        }
    }

    /// Converts a record from its protobuf form.
    pub fn from_proto(message: &pdpb::Registrations) -> Registrations {
        let start = |it: &pdpb::RegisteredStart| Some((it.store_id, it.start.as_ref()?.into()));
        Registrations {
            departed: message.departed_store_ids.iter().copied().collect(),
            starts: message.starts.iter().filter_map(start).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(departed: &[u64], starts: &[(u64, u64)]) -> Registrations {
        let start = |&(store, number)| (store, Start { number, process: 9 });
        Registrations {
            departed: departed.iter().copied().collect(),
            starts: starts.iter().map(start).collect(),
        }
    }

    #[test]
    fn an_older_record_undoes_nothing() {
        let mut known = record(&[1], &[(2, 5), (3, 5), (4, 5)]);
        let sent = record(&[4], &[(1, 1), (2, 4), (3, 6)]).to_proto();
        known.merge(&Registrations::from_proto(&sent));
        assert_eq!(known, record(&[1, 4], &[(2, 5), (3, 6)]));
    }
}
