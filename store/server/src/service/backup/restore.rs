//! Brings the pairs of a file into a region, or compares them with it.
//!
//! Blocks go through the region's log as ordinary batches and one-phase commits. A table that was ingested beside the
//! log would overwrite locked keys, and versions that open snapshots still read.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_backup::{add, contains, file};
use tinykv_proto::backup::{Family, Pair, RestoreFileRequest, RestoreFileResponse, Tally};
use tinykv_proto::kvrpcpb::ResolveLockRequest;
use tinykv_transaction::answer::{Answer, Refusal};
use tinykv_transaction::command::{Action, Check, Mutation, Prewrite};
use tinykv_transaction::{Reader, Timestamp};

use super::source::LOCKED;
use crate::checks::RegionError;
use crate::command::{Operation, Write};
use crate::limits::{self, Refused};
use crate::platform::RegionCall;
use crate::raw::plan;
use crate::raw::read::{Unanswered, View};
use crate::service::call::{Call, Destination};
use crate::service::percolator::{KEYS_MAX, check_keys};
use crate::service::raw::time_unknown;
use crate::service::read::First;
use crate::service::{Calls, Failed};
use crate::space::{self, Space};
use crate::value::{PlacementTime, StoredValue};
use crate::versions::Shown;

/// How long one batch may take.
const BATCH_TIME_MAX: Duration = Duration::from_secs(10);

/// Raw pairs of one batch.
const RAW_PAIRS_MAX: usize = 4096;

/// A call ends after this time, so that its caller sees progress.
const CALL_TIME: Duration = Duration::from_secs(20);

/// Expiry is restored as a time to live, which begins when its batch is applied.
const EXPIRY_SLACK_MS: u64 = BATCH_TIME_MAX.as_millis() as u64;

impl Call for RestoreFileRequest {
    const IS_TIMED: bool = false;

    async fn carry_out(
        self,
        calls: &Calls,
        deadline: Duration,
    ) -> Result<RestoreFileResponse, Failed> {
        let (mut tally, mut resume_key) = (Tally::default(), Bytes::new());
        match calls
            .restore(Arc::new(self), deadline, &mut tally, &mut resume_key)
            .await
        {
            // The caller meets the error again when it goes on.
            Err(Failed::Region(_)) if tally.keys > 0 => {}
            outcome => outcome?,
        }
        Ok(RestoreFileResponse {
            resume_key,
            tally: Some(tally),
            ..RestoreFileResponse::default()
        })
    }
}

impl Calls {
    /// However it ends, `tally` counts the pairs before `resume_key`.
    async fn restore(
        &self,
        request: Arc<RestoreFileRequest>,
        deadline: Duration,
        tally: &mut Tally,
        resume_key: &mut Bytes,
    ) -> Result<(), Failed> {
        let mut to = Destination::new(request.context.as_ref(), "", deadline)?;
        let state = self
            .check_here(&to.target)?
            .view()
            .state
            .clone()
            .ok_or(RegionError::StaleCommand)?;
        let (place, described) = (
            self.shared.platform.backup_place(&request.url)?,
            request.file.clone().unwrap_or_default(),
        );
        let (family, damaged) = (described.family(), place.damaged(&described));
        let batch_max;
        (to.space, batch_max) = match family {
            Family::Raw => (Space::Plain, RAW_PAIRS_MAX),
            Family::KeyspaceRaw => (Space::Keyspace, RAW_PAIRS_MAX),
            Family::Transactional => self
                .check_cluster_version()
                .map(|()| (Space::Plain, KEYS_MAX))?,
        };
        let contents = place.read_file(&described).await?;
        let blocks = self
            .on_pool(move || Ok(file::blocks(&described, contents)))
            .await?;
        let (until, bounds) = (self.deadline(CALL_TIME), space::bounds(&state.region));
        for block in blocks.ok_or_else(|| damaged.clone())? {
            let (asked, damaged) = (Arc::clone(&request), damaged.clone());
            let pairs = self
                .on_pool(move || Ok(wanted(&asked, file::pairs(&block).ok_or(damaged)?)))
                .await?;
            let inside = pairs.partition_point(|pair| contains(&bounds, family, &pair.key));
            for batch in pairs[..inside].chunks(batch_max) {
                *resume_key = batch[0].key.clone();
                if tally.keys > 0 && self.shared.platform.now() > until {
                    return Ok(());
                }
                check(family, to.space, batch)?;
                to.deadline = deadline.min(self.deadline(BATCH_TIME_MAX));
                let counted = match request.writes {
                    true => self.write_pairs(&to, family, batch).await?,
                    false => self.compare_pairs(&to, family, batch.into()).await?,
                };
                add(tally, &counted);
                *resume_key = [&batch[batch.len() - 1].key[..], &[0]].concat().into();
            }
            if let Some(outside) = pairs.get(inside) {
                *resume_key = outside.key.clone();
                return Ok(());
            }
        }
        resume_key.clear();
        Ok(())
    }

    async fn write_pairs(
        &self,
        to: &Destination,
        family: Family,
        pairs: &[Pair],
    ) -> Result<Tally, Failed> {
        loop {
            let now = self.time();
            let written = match family {
                Family::Transactional => self.commit_pairs(to, pairs).await,
                _ if now == PlacementTime(0) => Err(time_unknown()),
                _ => {
                    let writes = pairs
                        .iter()
                        .filter(|pair| !is_expired(pair, now))
                        .map(|pair| Write {
                            key: to.space.engine_key(&pair.key),
                            stored: StoredValue::encode_plain(&pair.value),
                            ttl_ms: pair.expires_at_ms.saturating_sub(now.0),
                        });
                    let batch = plan::within_limit(Operation::BatchPut(writes.collect()))?;
                    self.change(to, batch).await.map(drop)
                }
            };
            match written {
                // Waiting here spares the caller another download.
                Err(Failed::Region(RegionError::Busy { wait, .. }))
                    if self.deadline(wait) < to.deadline =>
                {
                    self.shared.platform.sleep(wait).await;
                }
                written => return written.map(|()| count(pairs, now)),
            }
        }
    }

    async fn commit_pairs(&self, to: &Destination, pairs: &[Pair]) -> Result<(), Failed> {
        let mutation = |pair: &Pair| Mutation {
            key: pair.key.clone(),
            action: Action::Put(pair.value.clone()),
            check: Check::Conflicts,
            assertion: None,
        };
        let prewrite = Prewrite {
            start: self.draw(to).await?,
            primary: pairs[0].key.clone(),
            ttl_ms: 3_000,
            size: pairs.len() as u64,
            for_update: Timestamp::ZERO,
            min_commit: Timestamp::ZERO,
            max_commit: Timestamp::ZERO,
            chosen: Timestamp::ZERO,
            is_one_phase: true,
            is_async: false,
            secondaries: Vec::new(),
            mutations: pairs.iter().map(mutation).collect(),
        };
        match self
            .prewrite(to, prewrite)
            .await?
            .as_ref()
            .map_err(|it| it.first())
        {
            Ok(Answer::Committed(_)) => return Ok(()),
            Err(Some(Refusal::Locked { lock, .. })) => {
                // The fate of a pessimistic lock is looked up when it is resolved.
                let commit = match lock.for_update {
                    Timestamp::ZERO => self.commit_of(to, lock, Timestamp::ZERO).await?,
                    _ => None,
                };
                let request = ResolveLockRequest {
                    start_version: lock.start.0,
                    commit_version: commit.unwrap_or_default().0,
                    ..ResolveLockRequest::default()
                };
                self.shared
                    .platform
                    .call_leader(
                        pairs[0].key.clone(),
                        RegionCall::ResolveLock(request),
                        to.deadline,
                    )
                    .await;
            }
            _ => {}
        }
        Err(LOCKED.into())
    }

    async fn compare_pairs(
        &self,
        to: &Destination,
        family: Family,
        pairs: Arc<[Pair]>,
    ) -> Result<Tally, Failed> {
        let space = to.space;
        let compare = move |view: &View<'_>| {
            let mut tally = count(&pairs, view.now);
            for (pair, found) in pairs.iter().zip(look_up(view, family, space, &pairs)?) {
                let value = match found.filter(|it| !it.expired_at(view.now)) {
                    _ if is_expired(pair, view.now) => pair.value.clone(),
                    None => continue,
                    Some(found) => {
                        let drift_ms = found
                            .expires_at
                            .unwrap_or_default()
                            .0
                            .abs_diff(pair.expires_at_ms);
                        match found.payload == pair.value && drift_ms <= EXPIRY_SLACK_MS {
                            true => tally.equal += 1,
                            false => tally.different += 1,
                        }
                        found.payload
                    }
                };
                tally.checksum = tally
                    .checksum
                    .wrapping_add(file::checksum(&pair.key, &value));
            }
            Ok(tally)
        };
        self.read(
            &to.target,
            to.deadline,
            First::Disk,
            |_| Ok(()),
            compare,
            |_, _| {},
        )
        .await
    }
}

/// The newest committed values of the keys.
fn look_up(
    view: &View<'_>,
    family: Family,
    space: Space,
    pairs: &[Pair],
) -> Result<Vec<Option<StoredValue>>, Unanswered> {
    let engine_key = |pair: &Pair| match family {
        Family::Transactional => tinykv_keys::engine::newest(&pair.key).into(),
        _ => space.engine_key(&pair.key),
    };
    let records = view
        .snapshot
        .multi_get(&pairs.iter().map(engine_key).collect::<Vec<Bytes>>())?;
    let reader = Reader {
        version: Timestamp::MAX,
        ..Reader::default()
    };
    let value = |(pair, record): (&Pair, Option<Bytes>)| match family {
        Family::Transactional => Ok(match view.show(&reader, &pair.key, None, record)? {
            Shown::Value(payload, _) => Some(StoredValue {
                expires_at: None,
                payload,
            }),
            Shown::Nothing | Shown::Locked(_) => None,
        }),
        _ => Ok(record.as_ref().map(StoredValue::decode).transpose()?),
    };
    pairs.iter().zip(records).map(value).collect()
}

/// The pairs that a request is about, under their new keys.
fn wanted(request: &RestoreFileRequest, mut pairs: Vec<Pair>) -> Vec<Pair> {
    pairs.retain_mut(|pair| {
        let Some(rest) = pair.key.strip_prefix(&request.prefix[..]) else {
            return false;
        };
        if request.prefix != request.new_prefix {
            pair.key = [&request.new_prefix, rest].concat().into();
        }
        pair.key >= request.start_key
    });
    pairs
}

fn check(family: Family, space: Space, pairs: &[Pair]) -> Result<(), Refused> {
    pairs.iter().try_for_each(|pair| {
        limits::check_value(&pair.value)?;
        match family {
            Family::Transactional => check_keys(space, [&pair.key]),
            _ => space.check_key(&pair.key),
        }
    })
}

fn count(pairs: &[Pair], now: PlacementTime) -> Tally {
    Tally {
        keys: pairs.len() as u64,
        bytes: pairs
            .iter()
            .map(|pair| (pair.key.len() + pair.value.len()) as u64)
            .sum(),
        expired: pairs.iter().filter(|pair| is_expired(pair, now)).count() as u64,
        ..Tally::default()
    }
}

fn is_expired(pair: &Pair, now: PlacementTime) -> bool {
    (1..=now.0).contains(&pair.expires_at_ms)
}
