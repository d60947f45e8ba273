//! Proves to a coordinator that keys were missing for a while, without locking them.
//!
//! The leader starts to record the raw keys that its region writes or locks, and then checks the keys in a
//! snapshot. A key that has neither a record nor a lock there, and is not in the recording when that is read,
//! was missing all the time in between.
//!
//! A recording lives only in memory. It is incomplete after a change of the leader or of the region's range.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_keys::engine::{self, Kind};
use tinykv_machine::limits::RequestError;
use tinykv_machine::raw::read::{View, ViewError};
use tinykv_machine::space::Space;
use tinykv_raft::{GroupId, Term};
use tinykv_replica::{ObservedEntry, Write};
use tinykv_types::call::{Checked, Response};
use xxhash_rust::xxh3::xxh3_64;

use super::UnitService;
use crate::raw::keys::check_in_region;
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;
use crate::serve::routing::RegionError;

/// Time after which a recording that was not read is dropped.
const LIFETIME: Duration = Duration::from_secs(30);

/// Maximum number of writes in one recording. Beyond it, the recording is dropped.
const WRITES_MAX: usize = 512 << 10;

/// The recordings of a store. They must receive the node's writes while any is active.
#[derive(Debug, Default)]
pub struct Recordings {
    by_token: Mutex<BTreeMap<u64, Recording>>,
    is_active: AtomicBool,
}

#[derive(Debug)]
struct Recording {
    leadership: Leadership,
    /// Identifies the transaction.
    nonce: u64,
    /// The [hashes](key_hash) of the written keys.
    written: Vec<u64>,
}

/// A period in which this store applies every entry of a region, and the region keeps its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leadership {
    region: GroupId,
    version: u64,
    term: Term,
}

/// Returns the hash by which a recording names a raw key. A collision only causes a needless lock.
pub(super) fn key_hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

impl Recordings {
    /// Returns whether any region is being recorded.
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::SeqCst)
    }

    /// Records the writes of an applied entry.
    pub fn on_observed(&self, observed: &ObservedEntry) {
        if self.is_active() {
            self.update(|all| {
                all.retain(|_, it| {
                    it.leadership.region != observed.group || it.add(&observed.writes)
                })
            });
        }
    }

    /// Returns the token of a transaction's recording, and starts one with `new_token` if there is none.
    fn start(&self, leadership: Leadership, nonce: u64, new_token: u64) -> u64 {
        self.update(|all| {
            let started = all
                .iter()
                .find(|(_, it)| (it.leadership, it.nonce) == (leadership, nonce));
            let token = started.map_or(new_token, |(token, _)| *token);
            all.entry(token).or_insert(Recording {
                leadership,
                nonce,
                written: Vec::new(),
            });
            token
        })
    }

    fn take(&self, token: u64) -> Option<Recording> {
        self.update(|all| all.remove(&token))
    }

    fn update<T>(&self, change: impl FnOnce(&mut BTreeMap<u64, Recording>) -> T) -> T {
        let mut all = self.by_token.lock();
        let result = change(&mut all);
        self.is_active.store(!all.is_empty(), Ordering::SeqCst);
        result
    }
}

impl Recording {
    /// Adds writes, and returns whether the recording is still complete.
    fn add(&mut self, writes: &[Write]) -> bool {
        for write in writes {
            match write {
                Write::Put(at, _) if matches!(Kind::of(at), Some(Kind::Raw | Kind::RawLock)) => {
                    self.written.push(key_hash(&at[1..]))
                }
                Write::Put(..) | Write::Delete(_) | Write::DeleteRange(_) => {}
                Write::Ingest(_) => return false,
            }
        }
        self.written.len() <= WRITES_MAX
    }
}

impl UnitService {
    pub(super) async fn check_missing(
        &self,
        to: &Destination,
        nonce: u64,
        keys: Vec<Bytes>,
    ) -> Result<Response, ServeError> {
        let first = keys
            .first()
            .filter(|_| keys.is_sorted())
            .ok_or(RequestError::MalformedUnits)?
            .clone();
        let (platform, recordings) = (&self.shared.platform, &self.state.options.recordings);
        let new_token = platform.env().random_u64();
        let token = recordings.start(self.leadership(to)?, nonce, new_token);
        if token == new_token {
            let (shared, recordings) = (Arc::clone(&self.shared), Arc::clone(recordings));
            let expire = async move {
                tokio::select! {
                    biased;
                    () = shared.stop.requested() => {}
                    () = shared.platform.sleep(LIFETIME) => {}
                }
                recordings.take(token);
            };
            platform.spawn("recording", Box::pin(expire));
        }
        // This passes through the shard, which reports all writes from then on.
        self.read_index(&to.target, to.deadline).await?;
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Disk,
            |region| check_in_region(to.space, region, [&first]),
            move |view| check(view, &keys, token).map(Response::Checked),
            |_, traffic| traffic.on_read(1, 1, 0),
        )
        .await
    }

    pub(super) async fn read_recording(
        &self,
        to: &Destination,
        token: u64,
    ) -> Result<Response, ServeError> {
        // The first waits for all committed entries. A shard answers it before it reports their writes.
        for _ in 0..2 {
            self.read_index(&to.target, to.deadline).await?;
        }
        let leadership = self.leadership(to)?;
        let recording = self.state.options.recordings.take(token);
        Ok(Response::Written(
            recording
                .filter(|it| it.leadership == leadership)
                .map(|it| it.written),
        ))
    }

    fn leadership(&self, to: &Destination) -> Result<Leadership, RegionError> {
        let target = self
            .target_if_leader(&*self.check_local_leader(&to.target)?)
            .ok_or(RegionError::StaleCommand)?;
        Ok(Leadership {
            region: target.region,
            version: to.target.epoch.version,
            term: target.term,
        })
    }
}

fn check(view: &View<'_>, keys: &[Bytes], token: u64) -> Result<Checked, ViewError> {
    let keys = &keys[..keys.partition_point(|key| Space::Plain.contains(view.region, key))];
    let mut present = Vec::new();
    for place in [engine::raw, engine::raw_lock] {
        let end = [place(&keys[keys.len() - 1]), vec![0]].concat();
        let mut iter = view.snapshot.iter(&place(&keys[0]), &end)?;
        iter.next()?;
        for key in keys {
            // The next record is usually close, and a step is cheaper than a seek.
            if iter.valid()
                && iter.key()[1..] < key[..]
                && iter.next()?
                && iter.key()[1..] < key[..]
            {
                iter.seek(&place(key))?;
            }
            if iter.valid() && iter.key()[1..] == key[..] {
                present.push(key.clone());
            }
        }
    }
    Ok(Checked {
        count: keys.len() as u64,
        present,
        token,
    })
}
