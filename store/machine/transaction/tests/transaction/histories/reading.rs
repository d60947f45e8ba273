//! Readers.

use bytes::Bytes;
use tinykv_keys::engine;
use tinykv_transaction::record::{Lock, Past, Value};
use tinykv_transaction::{ReadResult, Reader, Timestamp, past_range};

use super::mistakes::Mistake;
use super::recovery::Found;
use super::region::Region;
use super::truth::Read;
use super::world::{KEYS, Probe, World};

/// The version is older than the safe point.
pub(super) struct TooOld;

/// A look at a key: what it shows, or the lock that hides it.
type Look = Result<(Read, Vec<Probe>), Box<Lock>>;

impl World {
    /// Registers a read at `version` with the region's leader, and waits for the commits in flight
    /// that must be visible to it. Returns `None` if the keys have moved or the leader has changed.
    pub(super) async fn served(&self, keys: &[Bytes], version: Timestamp) -> Option<usize> {
        let region = self.state().place[&keys[0]];
        let leader = self.state().regions[region].leader;
        if version != Timestamp::MAX {
            self.state().regions[region].raise(version);
        }
        self.pause().await;
        let is_led = || self.state().regions[region].leader == leader;
        while is_led() && version != Timestamp::MAX {
            if !self.state().regions[region].is_awaited(keys, version) {
                break;
            }
            self.hit(Probe::ReadWaitedForFlight);
            self.pause().await;
        }
        self.pause().await;
        let is_here = keys.iter().all(|key| self.state().place[key] == region);
        (is_led() && is_here).then_some(region)
    }

    /// Reads a key as of a version, and notes what it shows.
    pub(super) async fn read(&self, key: &Bytes, version: Timestamp) -> Result<(), TooOld> {
        let mut reader = Reader {
            version,
            is_single: true,
            ..Reader::default()
        };
        loop {
            let early = if self.is(Mistake::SnapshotBeforeFlights) {
                let region = self.state().place[key];
                self.state().regions[region].raise(version);
                self.pauses(1).await;
                let early = Some(look(&self.state().regions[region], key, &reader));
                self.pauses(2).await;
                early
            } else {
                None
            };
            let region = self.served(std::slice::from_ref(key), version).await;
            let Some(region) = region else { continue };
            if version < self.state().regions[region].safe_point {
                return Err(TooOld);
            }
            let now = || look(&self.state().regions[region], key, &reader);
            match early.unwrap_or_else(now) {
                Ok((read, probes)) => {
                    probes.into_iter().for_each(|probe| self.hit(probe));
                    self.state().truth.reads.push((key.clone(), version, read));
                    return Ok(());
                }
                Err(lock) => self.meet(key, &lock, &mut reader).await,
            }
        }
    }

    /// A lock is in a reader's way.
    async fn meet(&self, key: &Bytes, lock: &Lock, reader: &mut Reader) {
        let now = self.draw();
        if self.resolve(key, lock, reader.version, now).await == Found::Later {
            self.hit(Probe::CommitPushed);
            reader.resolved.push(lock.start);
        }
        self.pauses(3).await;
    }

    /// Reads a key's newest value, which must not be older than any commit reported earlier.
    pub(super) async fn read_newest(&self, key: &Bytes) {
        let told = self
            .state()
            .truth
            .told
            .get(key)
            .copied()
            .unwrap_or_default();
        let mut reader = Reader {
            version: Timestamp::MAX,
            is_single: true,
            ..Reader::default()
        };
        loop {
            let region = self.served(std::slice::from_ref(key), Timestamp::MAX).await;
            let Some(region) = region else { continue };
            let (mut lock, newest, safe_point) = {
                let region = &self.state().regions[region];
                (region.lock(key), region.newest(key), region.safe_point)
            };
            if self.is(Mistake::AsyncPassedOver) {
                lock = lock.filter(|lock| !lock.is_async);
            }
            if let ReadResult::Locked(lock) = reader.read(key, lock.as_ref(), &newest) {
                self.meet(key, &lock, &mut reader).await;
                continue;
            }
            let commit = newest.version.map(|version| version.commit);
            let mut state = self.state();
            if commit.unwrap_or(safe_point).max(safe_point) < told {
                state.fail(format!(
                    "the newest read of {key:?} misses the commit at {told}"
                ));
            }
            state.truth.tell(key, commit.unwrap_or_default());
            drop(state);
            self.hit(Probe::NewestRead);
            return;
        }
    }

    /// Reads all keys as of a version, region by region.
    pub(super) async fn scan(&self, version: Timestamp) {
        let mut todo = KEYS.to_vec();
        let mut reader = Reader {
            version,
            ..Reader::default()
        };
        while let Some(first) = todo.first() {
            let at = self.state().place[first];
            let keys = self.in_region(&todo, at);
            let served = self.state().regions[at].max_ts;
            let region = self.served(&keys, version).await;
            if self.is(Mistake::ScanUnnoticed) {
                self.state().regions[at].max_ts = served;
            }
            let Some(region) = region else { continue };
            if version < self.state().regions[region].safe_point {
                return;
            }
            let looks: Vec<Look> = {
                let state = self.state();
                let looks = keys
                    .iter()
                    .map(|key| look(&state.regions[region], key, &reader));
                looks.collect()
            };
            let mut reads = Vec::new();
            for (key, look) in keys.iter().zip(looks) {
                match look {
                    Ok((read, _)) => reads.push((key.clone(), version, read)),
                    Err(lock) => self.meet(key, &lock, &mut reader).await,
                }
            }
            if reads.len() == keys.len() {
                self.state().truth.reads.extend(reads);
                todo.retain(|key| !keys.contains(key));
            }
        }
    }
}

/// Reads a key from a current snapshot of the region.
fn look(region: &Region, key: &Bytes, reader: &Reader) -> Look {
    let mut probes = Vec::new();
    let lock = region.lock(key);
    let mut seen = reader.read(key, lock.as_ref(), &region.newest(key));
    if seen == ReadResult::Replaced {
        let range = past_range(key, reader.version);
        seen = ReadResult::Nothing;
        for (at, record) in region.data.range(range) {
            let (_, start) = engine::user_key_and_start(at).expect("our own key");
            let past = Past::decode(record).expect("our own record");
            if let Some(found) = reader.read_past(Timestamp(start), &past) {
                probes.push(Probe::ReadFromPast);
                seen = found;
                break;
            }
        }
    }
    match seen {
        ReadResult::Locked(lock) => Err(Box::new(lock)),
        ReadResult::Value { value, start, .. } => {
            let value = match value {
                Value::Inline(value) => value,
                Value::Body { .. } => {
                    probes.push(Probe::LongValueRead);
                    let body = region.data.get(engine::body(key, start.0).as_slice());
                    body.cloned()
                        .unwrap_or(Bytes::from_static(b"a long value is missing"))
                }
            };
            Ok((Some(value), probes))
        }
        ReadResult::Nothing | ReadResult::Replaced => Ok((None, probes)),
    }
}
