//! The keys that a large transaction assumes to be missing, instead of locking them.
//!
//! A script that removes a job also deletes several keys that rarely exist. While the transaction holds all
//! its locks, the leaders first check all such keys, and then report their [writes](crate::units::recordings)
//! since. If neither round finds any, all were missing between the two, and the transaction takes effect then.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use tinykv_machine::probe;
use tinykv_types::call::{Checked, Request, Response};

use crate::raw::locks::{NO_RESPONSE, Participants};
use crate::serve::routing::RegionError;
use crate::units::recordings::key_hash;

/// Size after which a check takes no further key.
const CHECK_BYTES_MAX: usize = 512 << 10;

/// A list of raw keys in one buffer.
#[derive(Debug, Default)]
pub(super) struct MissingKeys {
    bytes: Vec<u8>,
    keys: Vec<Range<usize>>,
}

impl MissingKeys {
    pub(super) fn push(&mut self, key: &[u8]) {
        self.keys
            .push(self.bytes.len()..self.bytes.len() + key.len());
        self.bytes.extend_from_slice(key);
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&self.keys[..])
    }

    pub(super) fn sort(&mut self) {
        let bytes = &self.bytes;
        self.keys.sort_unstable_by_key(|key| &bytes[key.clone()]);
        self.keys.dedup_by_key(|key| &bytes[key.clone()]);
    }

    /// Returns keys that may exist. If there are none, all were missing at one moment of this call. The list
    /// must be sorted.
    pub(super) async fn find_present(
        &self,
        participants: &Participants,
    ) -> Result<Vec<Bytes>, RegionError> {
        loop {
            if let Some(present) = self.try_find_present(participants).await? {
                return Ok(present);
            }
        }
    }

    /// Returns `None` if a recording was incomplete.
    async fn try_find_present(
        &self,
        participants: &Participants,
    ) -> Result<Option<Vec<Bytes>>, RegionError> {
        let nonce = participants.platform.env().random_u64();
        let (mut checked, mut found, mut recordings) = (0, Vec::new(), BTreeMap::new());
        while checked < self.len() {
            let mut bytes = 0;
            let part = self.iter_from(checked).take_while(|key| {
                bytes += key.len();
                bytes <= CHECK_BYTES_MAX
            });
            let part: Vec<Bytes> = part.map(Bytes::copy_from_slice).collect();
            let first = part[0].clone();
            let Response::Checked(Checked {
                count,
                present,
                token,
            }) = participants
                .ask(&first, Request::CheckMissing(nonce, part))
                .await?
            else {
                return Err(NO_RESPONSE);
            };
            checked += count as usize;
            found.extend(present);
            recordings.insert(token, first);
        }
        let mut written = BTreeSet::new();
        for (token, key) in recordings {
            match participants
                .ask(&key, Request::ReadRecording(token))
                .await?
            {
                Response::Written(Some(hashes)) => written.extend(hashes),
                _ => return Ok(None),
            }
        }
        for key in self
            .iter_from(0)
            .filter(|key| !written.is_empty() && written.contains(&key_hash(key)))
        {
            probe::hit("missing_key_written_meanwhile");
            found.push(Bytes::copy_from_slice(key));
        }
        probe::hit("missing_keys_checked");
        Ok(Some(found))
    }

    fn iter_from(&self, index: usize) -> impl Iterator<Item = &[u8]> {
        self.keys[index..]
            .iter()
            .map(|key| &self.bytes[key.clone()])
    }
}
