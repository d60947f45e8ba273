//! A shard's read access to the LSM.

use std::cell::OnceCell;

use bytes::Bytes;
use tinykv_lsm::{Cached, Lsm, LsmError, Snapshot};

use crate::effects::ValueFetch;
use crate::machine::{KeyRange, Lookup, ReadError, Reader};

/// Decides whether to retry a failed read, given the error and the number of earlier failures. It
/// may block, because the shard cannot continue without the result.
pub type Retry<'a> = &'a dyn Fn(&LsmError, u32) -> bool;

/// A reader that uses one LSM snapshot per run, taken on first use.
pub struct LsmReader<'a> {
    lsm: &'a Lsm,
    snapshot: OnceCell<Snapshot>,
    retry: Retry<'a>,
}

impl<'a> LsmReader<'a> {
    /// Creates a reader for one run.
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

impl ValueFetch {
    /// Reads the values, and returns them with their keys.
    ///
    /// # Errors
    /// A table cannot be read.
    pub fn read(&self, snapshot: &Snapshot) -> Result<Vec<(Bytes, Option<Bytes>)>, LsmError> {
        let values = if self.omits_payloads {
            let headers = self.keys.iter().map(|key| snapshot.get_header(key));
            headers.collect::<Result<_, _>>()?
        } else {
            snapshot.multi_get(&self.keys)?
        };
        Ok(self.keys.iter().cloned().zip(values).collect())
    }
}

impl Reader for LsmReader<'_> {
    fn get(&self, key: &[u8]) -> Lookup {
        match self.snapshot().get_cached(key) {
            Ok(Cached::Found(value)) => Lookup::Found(value),
            Ok(Cached::Missing) => Lookup::Missing,
            // The job that reads the key from disk hits the same error and reports it.
            Ok(Cached::NeedsRead) | Err(_) => Lookup::NotCached,
        }
    }

    fn prefetch(&self, key: &[u8]) {
        self.snapshot().announce(key);
    }

    fn size(&self, range: &KeyRange) -> u64 {
        self.lsm.raw_bytes(&range.start, &range.end)
    }

    fn is_empty(&self, range: &KeyRange) -> bool {
        let iter = self.snapshot().try_iter(&range.start, &range.end);
        iter.and_then(|mut it| it.next())
            .is_ok_and(|has_key| !has_key)
    }

    fn load(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        self.read(|snapshot| snapshot.get(key))
    }

    fn scan(&self, range: &KeyRange) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        self.read(|snapshot| read_pairs(snapshot, range))
    }
}

/// Returns all key-value pairs in `range`.
pub fn read_pairs(snapshot: &Snapshot, range: &KeyRange) -> Result<Vec<(Bytes, Bytes)>, LsmError> {
    let mut pairs = Vec::new();
    let mut iter = snapshot.iter(&range.start, &range.end)?;
    while iter.next()? {
        pairs.push((Bytes::copy_from_slice(iter.key()), iter.value()));
    }
    Ok(pairs)
}
