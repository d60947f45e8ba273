//! A coordinator's reads without locks, in all regions at once: the two steps of
//! [stamps](tinykv_command::stamp).

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tinykv_command::locking::{Claim, Owner};
use tinykv_command::stamp::Stamp;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_machine::raw::stamps::{StampedValue, StoredReads};
use tinykv_machine::space::Space;
use tinykv_proto::store as pb;
use tinykv_replica::StoreId;

use super::lock_set::{claim_key, keys_of};
use super::parts::{Limits, Pass};
use super::{Participants, REGIONS_AT_ONCE};
use crate::serve::call::Destination;
use crate::serve::routing::Target;

/// A key that was read without a lock.
pub(crate) struct Read {
    pub(crate) key: Bytes,
    /// The stamp, which ends with the value's expiry.
    pub(crate) stamp: Stamp,
    /// The live value. A collection or a paged string has only its head.
    pub(crate) value: Option<StoredValue>,
    /// Whether a string has its payload.
    pub(crate) has_payload: bool,
    /// The time of the key's region.
    pub(crate) time: PlacementTime,
}

/// The result of [`Participants::read`].
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The keys that can be read only under a lock: they are locked, or their store gives no stamps.
    pub(crate) unread: Vec<Bytes>,
    /// The keys whose regions have not answered in time.
    pub(crate) silent: Vec<Bytes>,
    /// The number of requests. A single one is linearizable. After more, no value may be used without its
    /// validation.
    pub(crate) snapshots: usize,
}

impl Participants {
    /// Reads keys at their leaders, and passes each to `on_read`. The claims must ascend. It never waits for
    /// a lock.
    pub(crate) async fn read<E>(
        &self,
        mut claims: Vec<Claim>,
        limits: Limits,
        mut on_read: impl FnMut(Read) -> Result<(), E> + Send,
    ) -> Result<Reads, E> {
        let (total, mut pace, mut reads) = (claims.len(), self.pace(limits), Reads::default());
        while !claims.is_empty() {
            let parts = self.divide(std::mem::take(&mut claims), claim_key, 0).await;
            let pass = pace.pass(parts.len());
            reads.snapshots += parts.len();
            let requests = Vec::from_iter(parts.into_iter().map(|part| async move {
                let read = self.read_part(read_request(&part, pass, total));
                (part, self.unless_silent(limits.patience, read).await)
            }));
            let mut answers = stream::iter(requests).buffer_unordered(pass.at_once);
            while let Some((mut part, answer)) = answers.next().await {
                match answer {
                    None => reads.silent.extend(keys_of(&part)),
                    Some(Some(found)) if found.states.is_empty() && pass.bytes_max.is_some() => {
                        pace.on_too_long(pass);
                        claims.append(&mut part);
                    }
                    Some(Some(found)) if (1..=part.len()).contains(&found.states.len()) => {
                        pace.on_loaded(found.bytes);
                        claims.extend(part.drain(found.states.len()..));
                        for (claim, state) in part.into_iter().zip(found.states) {
                            let Some(StampedValue { stamp, value }) = state else {
                                reads.unread.push(claim.key);
                                continue;
                            };
                            on_read(Read {
                                key: claim.key,
                                stamp,
                                value,
                                has_payload: claim.needs_payload || pass.speculates,
                                time: found.time,
                            })?;
                        }
                    }
                    Some(_) => reads.unread.extend(keys_of(&part)),
                }
            }
            claims.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        }
        reads.unread.sort_unstable();
        reads.silent.sort_unstable();
        Ok(reads)
    }

    /// Reads the leading keys of a request. Returns `None` after any failure, which a request for their locks
    /// then reports.
    async fn read_part(&self, request: pb::RawReadStoredRequest) -> Option<StoredReads> {
        let (own, key) = (self.coordinator(), request.keys.first()?.key.clone());
        if let Some(to) = own.destination_if_leader(&key, self.deadline)
            && let Ok(reads) = Box::pin(own.read_stored(&to, &request)).await
        {
            return Some(reads);
        }
        let response = self.platform.read_stored(key, request, self.deadline);
        decode_reads(response.await?)
    }

    /// Returns the keys that may have changed since their reads, in ascending order. A key that a transaction
    /// other than `holder` has locked counts, and so does one whose store does not answer within `patience`.
    pub(crate) async fn validate(
        &self,
        holder: Option<&Owner>,
        mut reads: Vec<(Bytes, Stamp)>,
        patience: Option<Duration>,
    ) -> Vec<Bytes> {
        // Only the store that made a stamp can check it.
        reads.sort_unstable_by(|(key, stamp), (other_key, other)| {
            (stamp.tree.store, key).cmp(&(other.tree.store, other_key))
        });
        let mut requests = Vec::new();
        while let Some((_, last)) = reads.last() {
            let store = last.tree.store;
            let of_store = reads.split_off(reads.partition_point(|it| it.1.tree.store < store));
            for part in self.divide(of_store, read_key, Stamp::ENCODED_LEN).await {
                requests.push(self.validate_part(StoreId(store), holder, part, patience));
            }
        }
        let answers = stream::iter(requests).buffer_unordered(REGIONS_AT_ONCE);
        let mut changed: Vec<Bytes> = answers.concat().await;
        changed.sort_unstable();
        changed.dedup();
        changed
    }

    /// Validates the reads of one store. They were in one region, and need more calls if it has been split.
    async fn validate_part(
        &self,
        store: StoreId,
        holder: Option<&Owner>,
        mut reads: Vec<(Bytes, Stamp)>,
        patience: Option<Duration>,
    ) -> Vec<Bytes> {
        let mut changed = Vec::new();
        while !reads.is_empty() {
            let verdicts = self.validate_leading(store, holder, &reads);
            let verdicts = self.unless_silent(patience, verdicts).await.flatten();
            let verdicts = verdicts
                .filter(|it| (1..=reads.len()).contains(&it.len()))
                .unwrap_or_else(|| vec![true; reads.len()]);
            let checked = reads.drain(..verdicts.len()).zip(verdicts);
            changed.extend(checked.filter(|it| it.1).map(|((key, _), _)| key));
        }
        changed
    }

    /// Returns for each leading key in one region whether it may have changed.
    async fn validate_leading(
        &self,
        store: StoreId,
        holder: Option<&Owner>,
        reads: &[(Bytes, Stamp)],
    ) -> Option<Vec<bool>> {
        let (own, key) = (self.coordinator(), reads.first()?.0.clone());
        if store == own.shared.store
            && let Some(to) = self.local_replica(&key)
            && let Ok(changed) = Box::pin(own.validate(&to, reads.into(), holder.cloned())).await
        {
            return Some(changed);
        }
        let encode = |(key, stamp): &(Bytes, Stamp)| pb::StampedKey {
            key: key.clone(),
            stamp: stamp.encode(),
        };
        let request = pb::RawValidateRequest {
            context: None,
            keys: reads.iter().map(encode).collect(),
            holder_primary: holder.map_or_else(Bytes::new, |it| it.primary.clone()),
            holder_serial: holder.map_or(0, |it| it.serial.0),
        };
        let response = self
            .platform
            .validate_at(store, key, request, self.deadline);
        Some(response.await?.changed)
    }

    /// Returns the destination of a linearizable read at this store's replica of a key, whatever its role.
    fn local_replica(&self, key: &Bytes) -> Option<Destination> {
        let view = self.platform.directory().find_nearest(key)?.view();
        let region = view.region.as_ref()?;
        Some(Destination {
            target: Target {
                region: region.id,
                epoch: region.epoch,
                peer: view.peer,
                store: self.coordinator().shared.store,
                term: view.term,
                staleness_max: Some(Duration::ZERO),
            },
            space: Space::Plain,
            deadline: self.deadline,
        })
    }
}

/// Returns the request for a part of `total` claims.
fn read_request(part: &[Claim], pass: Pass, total: usize) -> pb::RawReadStoredRequest {
    let key = |claim: &Claim| pb::StoredKey {
        key: claim.key.clone(),
        needs_payload: claim.needs_payload || pass.speculates,
    };
    pb::RawReadStoredRequest {
        context: None,
        keys: part.iter().map(key).collect(),
        bytes_max: pass.bytes_max.map_or(0, |bytes| bytes as u64),
        is_validated: part.len() < total,
    }
}

fn decode_reads(response: pb::RawReadStoredResponse) -> Option<StoredReads> {
    let mut reads = StoredReads {
        time: PlacementTime(response.time_ms),
        ..StoredReads::default()
    };
    for pb::StoredRead { stamp, stored } in response.reads {
        let value = (!stored.is_empty()).then(|| StoredValue::decode(&stored));
        let value = value.transpose().ok()?;
        reads.bytes += stored.len();
        let state = Stamp::decode(&stamp).map(|stamp| StampedValue { stamp, value });
        reads.states.push(state);
    }
    Some(reads)
}

fn read_key((key, _): &(Bytes, Stamp)) -> &Bytes {
    key
}
