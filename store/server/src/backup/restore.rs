//! Restores the pairs of a backup file into a region, or compares them with it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_backup::{add_tally, contains, file};
use tinykv_command::value::PlacementTime;
use tinykv_machine::limits::{self, RequestError};
use tinykv_machine::space::{self, Space};
use tinykv_process::security::{AuditEntry, Session};
use tinykv_proto::backup::{Cursor, Family, Pair, RestoreFileRequest, RestoreFileResponse, Tally};
use tinykv_transaction::command::Action;

use super::BackupService;
use super::batches::Batches;
use crate::mvcc::commands::{KEYS_MAX, check_keys};
use crate::raw::keys::time_unknown;
use crate::serve::ServeError;
use crate::serve::audit;
use crate::serve::call::{Call, Destination};
use crate::serve::routing::RegionError;

/// Timeout for one read or write.
pub(super) const BATCH_TIME_MAX: Duration = Duration::from_secs(10);
/// Time after which a call returns, so that its caller sees progress.
const CALL_TIME: Duration = Duration::from_secs(20);

/// The treatment of a key that already has a value when the restore reaches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnConflict {
    Replace,
    Keep,
}

/// The progress of a call, kept even if the call fails.
struct Progress {
    /// The totals for the pairs before `cursor`.
    tally: Tally,
    cursor: Cursor,
}

impl Progress {
    fn advance(&mut self, pairs: &[Pair], tally: &Tally) {
        add_tally(&mut self.tally, tally);
        self.cursor.key = [&pairs[pairs.len() - 1].key[..], &[0]].concat().into();
    }
}

impl Call for RestoreFileRequest {
    type Service = BackupService;

    const IS_TIMED: bool = false;

    fn begin_audit(&self, caller: &Session) -> Option<AuditEntry> {
        audit::restore(caller, self)
    }

    async fn execute(
        self,
        calls: &BackupService,
        deadline: Duration,
    ) -> Result<RestoreFileResponse, ServeError> {
        let family = self.file.as_ref().map(|it| it.family()).unwrap_or_default();
        let mut progress = Progress {
            tally: Tally::default(),
            cursor: file::decode_cursor(family, self.start_key.clone())?,
        };
        match Box::pin(calls.restore(Arc::new(self), deadline, &mut progress)).await {
            // Report the progress instead. The caller gets the error again when it resumes.
            Err(ServeError::Region(_)) if progress.tally.bytes > 0 => {}
            outcome => outcome?,
        }
        Ok(RestoreFileResponse {
            resume_key: file::encode_cursor(family, &progress.cursor),
            tally: Some(progress.tally),
            ..RestoreFileResponse::default()
        })
    }
}

impl BackupService {
    async fn restore(
        &self,
        request: Arc<RestoreFileRequest>,
        deadline: Duration,
        progress: &mut Progress,
    ) -> Result<(), ServeError> {
        let mut to = Destination::new(request.context.as_ref(), "", deadline)?;
        let state = self
            .check_local_leader(&to.target)?
            .view()
            .state
            .clone()
            .ok_or(RegionError::StaleCommand)?;
        let (place, described) = (
            self.shared.platform.backup_place(&request.url)?,
            request.file.clone().unwrap_or_default(),
        );
        let family = described.family();

        to.space = match family {
            Family::Transactional => Space::Plain,
            _ if self.time() == PlacementTime(0) => return Err(time_unknown()),
            Family::Raw | Family::Collections => Space::Plain,
            Family::KeyspaceRaw => Space::Keyspace,
        };
        let blocks = self.open_file(&place, &described).await?;
        let memtable_bytes = self.shared.platform.lsm().options().memtable_bytes_max;
        let mut batches = Batches::new(
            Arc::clone(&request),
            progress.cursor.clone(),
            blocks.clone(),
            Arc::clone(&state),
            memtable_bytes,
        );
        let (until, bounds) = (self.deadline(CALL_TIME), space::bounds(&state.region));
        loop {
            let batch;
            (batch, batches) = self.on_pool(move || Ok((batches.read(), batches))).await?;
            let mut batch = batch.ok_or_else(|| place.damage_error(&described))?;
            progress.cursor.key = batch.first().map(|it| it.key.clone()).unwrap_or_default();
            let inside = batch.partition_point(|pair| contains(&bounds, family, &pair.key));
            if inside == 0 || progress.tally.bytes > 0 && self.shared.platform.now() > until {
                break;
            }
            let outside = batch.drain(inside..).next();
            check(family, to.space, &batch)?;
            if family != Family::Collections {
                self.restore_batch(&to, &request, family, batch, progress)
                    .await?;
            } else if !self
                .restore_collections(&to, &request, &batch, until, progress)
                .await?
            {
                break;
            }
            if let Some(outside) = outside {
                progress.cursor.key = outside.key;
                break;
            }
        }
        if !progress.cursor.key.is_empty() {
            self.keep_file(&place, &described, blocks);
        }
        Ok(())
    }

    /// Processes chunks until the time `until`. Returns whether all are done.
    async fn restore_collections(
        &self,
        to: &Destination,
        request: &RestoreFileRequest,
        mut left: &[Pair],
        until: Duration,
        progress: &mut Progress,
    ) -> Result<bool, ServeError> {
        loop {
            let to = self.with_batch_deadline(to);
            let (done, tally, cursor) = self
                .restore_chunks(&to, request, left, &progress.cursor)
                .await?;
            add_tally(&mut progress.tally, &tally);
            (left, progress.cursor) = (&left[done..], cursor);
            if left.is_empty() || self.shared.platform.now() > until {
                return Ok(left.is_empty());
            }
        }
    }

    async fn restore_batch(
        &self,
        to: &Destination,
        request: &RestoreFileRequest,
        family: Family,
        batch: Vec<Pair>,
        progress: &mut Progress,
    ) -> Result<(), ServeError> {
        if request.writes {
            let existing = if request.keeps_values {
                OnConflict::Keep
            } else {
                OnConflict::Replace
            };
            self.write_batch(to, family, existing, batch.into(), progress)
                .await?;
        } else {
            for part in batch.chunks(KEYS_MAX) {
                let tally = self
                    .compare_pairs(&self.with_batch_deadline(to), family, part.into())
                    .await?;
                progress.advance(part, &tally);
            }
        }
        Ok(())
    }

    async fn write_batch(
        &self,
        to: &Destination,
        family: Family,
        existing: OnConflict,
        batch: Arc<[Pair]>,
        progress: &mut Progress,
    ) -> Result<(), ServeError> {
        let (brief, now) = (self.with_batch_deadline(to), self.time());
        let held = match existing {
            OnConflict::Replace => self.held_locks(&brief, family, Arc::clone(&batch)).await?,
            OnConflict::Keep => BTreeSet::new(),
        };
        let (wanted, tally) = without_locks(&batch, &held, now);
        let wanted: Arc<[Pair]> = wanted.into();
        let ingest = || self.ingest_pairs(&brief, family, existing, Arc::clone(&wanted));
        if wanted.is_empty() || self.retry_while_busy(&brief, ingest).await? {
            progress.advance(&batch, &tally);
            return Ok(());
        }
        for part in batch.chunks(KEYS_MAX) {
            let (to, now) = (self.with_batch_deadline(to), self.time());
            let (wanted, mut tally) = without_locks(part, &held, now);
            match (existing, family) {
                _ if wanted.is_empty() => {}
                (OnConflict::Keep, _) => {
                    let add = || self.add_pairs(&to, family, &wanted);
                    let found = self.retry_while_busy(&to, add).await?;
                    tally.different = found.different;
                    tally.locks += found.locks;
                }
                (_, Family::Transactional) => {
                    let commit = || self.commit_pairs(&to, &wanted, Action::Put);
                    self.retry_while_busy(&to, commit).await?;
                }
                _ => {
                    self.retry_while_busy(&to, || self.put_pairs(&to, &wanted))
                        .await?
                }
            }
            progress.advance(part, &tally);
        }
        Ok(())
    }

    fn with_batch_deadline(&self, to: &Destination) -> Destination {
        Destination {
            deadline: to.deadline.min(self.deadline(BATCH_TIME_MAX)),
            ..*to
        }
    }

    /// Retries a write while the store is busy, so that the caller need not have the file
    /// downloaded again.
    pub(super) async fn retry_while_busy<T, F: Future<Output = Result<T, ServeError>>>(
        &self,
        to: &Destination,
        write: impl Fn() -> F,
    ) -> Result<T, ServeError> {
        loop {
            let wait = match write().await {
                Err(ServeError::Region(error))
                    if let Some((_, wait)) = error.as_busy()
                        && self.deadline(wait) < to.deadline =>
                {
                    wait
                }
                written => return written,
            };
            self.shared.platform.sleep(wait).await;
        }
    }
}

fn check(family: Family, space: Space, pairs: &[Pair]) -> Result<(), RequestError> {
    pairs.iter().try_for_each(|pair| {
        if family != Family::Collections {
            limits::check_value(&pair.value)?;
        }
        match family {
            Family::Transactional => check_keys(space, [&pair.key]),
            _ => space.check_key(&pair.key),
        }
    })
}

/// Returns the pairs that are no locks and whose keys are not `held`, and the tally of all pairs.
fn without_locks(pairs: &[Pair], held: &BTreeSet<Bytes>, now: PlacementTime) -> (Vec<Pair>, Tally) {
    let (mut wanted, mut tally) = (Vec::with_capacity(pairs.len()), count(pairs, now));
    for pair in pairs {
        if file::is_lock(pair) || held.contains(&pair.key) {
            tally.locks += u64::from(!is_expired(pair, now));
        } else {
            wanted.push(pair.clone());
        }
    }
    (wanted, tally)
}

pub(super) fn count(pairs: &[Pair], now: PlacementTime) -> Tally {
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

pub(super) fn is_expired(pair: &Pair, now: PlacementTime) -> bool {
    (1..=now.0).contains(&pair.expires_at_ms)
}
