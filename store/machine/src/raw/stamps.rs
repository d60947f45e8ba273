//! The two steps of a read with [stamps](tinykv_command::stamp), on the plain keys of one region. Neither
//! waits for a lock.

use bytes::Bytes;
use tinykv_command::locking::{Claim, Lock, Owner};
use tinykv_command::stamp::{Stamp, Tree};
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_keys::engine;
use tinykv_lsm::Sequence;
use tinykv_mutants::{Mutant, planted};

use super::read::{ReadTier, View, ViewError};
use crate::batch::MEMORY_KEYS_MAX;
use crate::probe;
use crate::space::Space;

/// Size of the payloads after which a read without a limit of its own takes no further key.
const READ_BYTES_MAX: usize = 1 << 20;

/// The state of a key that is not locked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StampedValue {
    /// The stamp, which ends with the value's expiry.
    pub stamp: Stamp,
    /// The live value. A collection or a paged string has only its head.
    pub value: Option<StoredValue>,
}

/// The result of [`View::read_stored`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredReads {
    /// The state of each leading key, or `None` if it is locked.
    pub states: Vec<Option<StampedValue>>,
    /// The region's time.
    pub time: PlacementTime,
    /// The size of the payloads.
    pub bytes: usize,
}

impl View<'_> {
    /// Returns the stamp of a read of this view. `valid_until` is the earliest expiry of the values and
    /// hash fields that it saw alive.
    pub fn stamp(&self, tree: Tree, valid_until: Option<PlacementTime>) -> Stamp {
        Stamp {
            tree,
            sequence: self.snapshot.stamp().0,
            valid_until: valid_until.unwrap_or_default(),
        }
    }

    /// Reads the leading keys that are in the region, as locking them would. It ends before the payloads
    /// exceed `bytes_max`, and so may read nothing. Without a limit it reads at least one key.
    pub fn read_stored(
        &self,
        tree: Tree,
        claims: &[Claim],
        bytes_max: Option<usize>,
    ) -> Result<StoredReads, ViewError> {
        self.check_key_count(claims.len())?;
        let mut reads = StoredReads {
            time: self.region_time()?,
            ..StoredReads::default()
        };
        let is_here = |claim: &&Claim| Space::Plain.contains(self.region, &claim.key);
        for claim in claims.iter().take_while(is_here) {
            self.check_wanted()?;
            let value = match self.read_claim(claim, reads.time) {
                Err(ViewError::Blocked(_)) => {
                    reads.states.push(None);
                    continue;
                }
                value => value?,
            };
            let bytes = reads.bytes + value.as_ref().map_or(0, |it| it.payload.len());
            if bytes_max.map_or(reads.bytes >= READ_BYTES_MAX, |it| bytes > it) {
                break;
            }
            self.reserve(bytes)?;
            let stamp = self.stamp(tree, value.as_ref().and_then(StoredValue::ends_at));
            reads.states.push(Some(StampedValue { stamp, value }));
            reads.bytes = bytes;
        }
        Ok(reads)
    }

    /// Returns for each leading key in the region whether it [has changed](View::has_changed), or is locked
    /// by a transaction other than `holder`. Such a transaction may have committed already.
    pub fn validate(
        &self,
        tree: Tree,
        reads: &[(Bytes, Stamp)],
        holder: Option<&Owner>,
    ) -> Result<Vec<bool>, ViewError> {
        self.check_key_count(reads.len())?;
        let (mut changed, mut time) = (Vec::with_capacity(reads.len()), None);
        for (key, stamp) in reads {
            if !Space::Plain.contains(self.region, key) {
                break;
            }
            self.check_wanted()?;
            changed.push(
                self.has_expired(*stamp, &mut time)?
                    || self.was_written(tree, key, *stamp)?
                    || self.is_locked_by_other(key, holder)? && !planted(Mutant::StampIgnoresLock),
            );
        }
        if changed.contains(&true) {
            probe::hit("validation_found_a_change");
        }
        Ok(changed)
    }

    /// Returns whether a key was written or has expired since its read, or is in doubt. `tree` is that of
    /// this view. Locks do not count.
    pub fn has_changed(&self, tree: Tree, key: &[u8], stamp: Stamp) -> Result<bool, ViewError> {
        Ok(self.has_expired(stamp, &mut None)? || self.was_written(tree, key, stamp)?)
    }

    /// Returns whether a transaction other than `holder` has locked a key.
    pub fn is_locked_by_other(
        &self,
        key: &[u8],
        holder: Option<&Owner>,
    ) -> Result<bool, ViewError> {
        if self.may_have_locks
            && let Some(stored) = self.lookup(&engine::raw_lock(key))?
        {
            return Ok(Some(&Lock::decode(&stored)?.owner) != holder);
        }
        Ok(false)
    }

    /// Returns the live value of a claim, without the payload of a string unless it is needed.
    fn read_claim(
        &self,
        claim: &Claim,
        time: PlacementTime,
    ) -> Result<Option<StoredValue>, ViewError> {
        let stored = if claim.needs_payload {
            self.get_stored(Space::Plain, &claim.key)?
        } else {
            self.get_stored_metadata(Space::Plain, &claim.key)?
        };
        let Some(stored) = stored else {
            return Ok(None);
        };
        let mut value = self.decode_live(&stored, &mut Some(time))?;
        if let Some(value) = &mut value
            && !claim.needs_payload
            && value.collection.is_none()
        {
            value.payload = Bytes::new();
        }
        Ok(value)
    }

    /// Returns whether something that a read saw alive has expired. `time` caches the present time.
    fn has_expired(
        &self,
        stamp: Stamp,
        time: &mut Option<PlacementTime>,
    ) -> Result<bool, ViewError> {
        if stamp.valid_until == PlacementTime(0) || planted(Mutant::StampIgnoresExpiry) {
            return Ok(false);
        }
        let now = match *time {
            Some(now) => now,
            None => *time.insert(self.now.max(self.region_time()?)),
        };
        Ok(stamp.valid_until <= now)
    }

    fn was_written(&self, tree: Tree, key: &[u8], stamp: Stamp) -> Result<bool, ViewError> {
        if stamp.tree != tree && !planted(Mutant::StampSurvivesRestart) {
            return Ok(true);
        }
        let (at, since) = (engine::raw(key), Sequence(stamp.sequence));
        Ok(match self.depth {
            ReadTier::Memory => self.snapshot.try_was_written(&at, since)?,
            ReadTier::Disk => self.snapshot.was_written(&at, since)?,
        })
    }

    /// Sends a read of many keys to a thread that may block.
    fn check_key_count(&self, keys: usize) -> Result<(), ViewError> {
        if self.depth == ReadTier::Memory && keys > MEMORY_KEYS_MAX {
            return Err(ViewError::NotCached);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
