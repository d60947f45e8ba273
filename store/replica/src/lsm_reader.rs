//! The LSM as a shard sees it.

use std::cell::OnceCell;

use bytes::Bytes;
use tinykv_lsm::{Cached, Lsm, LsmError, Snapshot};

use crate::machine::{KeyRange, Lookup, ReadError, Reader};

/// Whether a read that failed is to be tried again, after so many failures before. It may wait: the
/// shard cannot go on without the answer.
pub type Retry<'a> = &'a dyn Fn(&LsmError, u32) -> bool;

/// One snapshot for one run, taken when first needed.
pub struct LsmReader<'a> {
    lsm: &'a Lsm,
    snapshot: OnceCell<Snapshot>,
    retry: Retry<'a>,
}

impl<'a> LsmReader<'a> {
    /// A reader of the LSM as it is now.
    pub fn new(lsm: &'a Lsm, retry: Retry<'a>) -> LsmReader<'a> {
        LsmReader {
            lsm,
            snapshot: OnceCell::new(),
            retry,
        }
    }

    fn snapshot(&self) -> &Snapshot {
        self.snapshot.get_or_init(|| self.lsm.snapshot())
    }

    fn read<T>(&self, read: impl Fn(&Snapshot) -> Result<T, LsmError>) -> Result<T, ReadError> {
        let mut failures = 0;
        loop {
            match read(self.snapshot()) {
                Err(error) if (self.retry)(&error, failures) => failures += 1,
                done => return done.map_err(|error| ReadError(error.to_string())),
            }
        }
    }
}

impl Reader for LsmReader<'_> {
    fn get(&self, key: &[u8]) -> Lookup {
        match self.snapshot().get_cached(key) {
            Ok(Cached::Found(value)) => Lookup::Found(value),
            Ok(Cached::Missing) => Lookup::Missing,
            // The job that reads it from disk meets the error, too, and reports it.
            Ok(Cached::NeedsRead) | Err(_) => Lookup::NotCached,
        }
    }

    fn announce(&self, key: &[u8]) {
        self.snapshot().announce(key);
    }

    fn load(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.read(|snapshot| snapshot.get(key))
    }

    fn scan(&self, range: &KeyRange) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        self.read(|snapshot| read_pairs(snapshot, range))
    }
}

/// All pairs of a range.
pub fn read_pairs(snapshot: &Snapshot, range: &KeyRange) -> Result<Vec<(Bytes, Bytes)>, LsmError> {
    let mut pairs = Vec::new();
    let mut iter = snapshot.iter(&range.start, &range.end)?;
    while iter.next()? {
        pairs.push((Bytes::copy_from_slice(iter.key()), iter.value()));
    }
    Ok(pairs)
}
