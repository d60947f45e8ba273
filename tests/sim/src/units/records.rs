//! Checks the records that units leave in a region (U3).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tinykv_command::effects::PageId;
use tinykv_command::value::StoredValue;
use tinykv_keys::engine::{self, Kind};
use tinykv_machine::probe;
use tinykv_types::source::{Source, Unavailable, ValuePart};
use tinykv_types::verify::verify;

/// The records of a region that have not expired, by engine key.
struct Records(BTreeMap<Bytes, Bytes>);

/// Describes a lock, a transaction's record, a damaged tree or a page outside all trees, if there is one.
pub(crate) fn find_record_problem(pairs: &[(Bytes, Bytes)]) -> Option<String> {
    let keys = |kind| {
        pairs
            .iter()
            .map(|(key, _)| key)
            .filter(move |key| Kind::of(key) == Some(kind))
    };
    if let Some(key) = keys(Kind::RawLock).chain(keys(Kind::RawRecord)).next() {
        return Some(format!("U3: the lock or record {key:?} stays"));
    }
    let mut records = Records(pairs.iter().cloned().collect());
    let mut used = BTreeSet::new();
    for key in keys(Kind::Raw).map(|key| key.slice(1..)) {
        match verify(&mut records, &key) {
            Ok(pages) => used.extend(pages.iter().map(|id| id.engine_key(&key))),
            Err(error) => return Some(format!("U3: in {key:?}, {error}")),
        }
    }
    if !used.is_empty() {
        probe::hit("tree_verified");
    }
    let unused = keys(Kind::Page).find(|key| !used.contains(*key));
    unused.map(|key| format!("U3: no head refers to the page {key:?}"))
}

impl Source for Records {
    fn value(&mut self, key: &Bytes, _: ValuePart) -> Result<Option<StoredValue>, Unavailable> {
        let stored = self.0.get(&engine::raw(key)[..]);
        stored
            .map(StoredValue::decode)
            .transpose()
            .map_err(|_| Unavailable)
    }

    fn page(&mut self, key: &Bytes, id: PageId) -> Result<Option<Bytes>, Unavailable> {
        Ok(self.0.get(&id.engine_key(key)).cloned())
    }
}
