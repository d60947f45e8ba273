//! Removes the keys of a range that a backup lacks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::Operation;
use tinykv_keys::engine::{self, Kind};
use tinykv_machine::raw::read::{View, ViewError};
use tinykv_machine::space::{self, Space};
use tinykv_process::security::{AuditEntry, Session};
use tinykv_proto::backup::{Family, Pair, RemoveOthersRequest, RemoveOthersResponse};
use tinykv_transaction::command::Action;

use super::BackupService;
use super::compare::look_up;
use super::locks::is_held;
use super::pairs::is_internal;
use super::restore::BATCH_TIME_MAX;
use crate::serve::ServeError;
use crate::serve::audit;
use crate::serve::call::{Call, Destination};
use crate::serve::read::FirstAttempt;

/// Maximum number of values, and of locks, that one call examines beside the kept keys.
const KEYS_MAX: usize = 256;

impl Call for RemoveOthersRequest {
    type Service = BackupService;

    const IS_TIMED: bool = false;

    fn begin_audit(&self, caller: &Session) -> Option<AuditEntry> {
        audit::removal(caller, self)
    }

    async fn execute(
        self,
        calls: &BackupService,
        deadline: Duration,
    ) -> Result<RemoveOthersResponse, ServeError> {
        let mut to = Destination::new(
            self.context.as_ref(),
            "",
            deadline.min(calls.deadline(BATCH_TIME_MAX)),
        )?;
        let (family, writes, request) = (self.family(), self.writes, Arc::new(self));
        to.space = if family == Family::KeyspaceRaw {
            Space::Keyspace
        } else {
            Space::Plain
        };
        let find = move |view: &View<'_>| find_others(view, &request, to.space);
        let (others, resume_key) = calls
            .read(
                &to.target,
                to.deadline,
                FirstAttempt::Disk,
                |_| Ok(()),
                find,
                |_, _| {},
            )
            .await?;
        match family {
            _ if !writes || others.is_empty() => {}
            Family::Transactional => {
                Box::pin(calls.commit_pairs(&to, &others, |_| Action::Delete)).await?
            }
            _ => {
                let keys = others
                    .iter()
                    .map(|it| to.space.engine_key(&it.key))
                    .collect();
                Box::pin(
                    calls
                        .raw
                        .execute_write(&to, Operation::BatchDelete { keys }),
                )
                .await?;
            }
        }
        Ok(RemoveOthersResponse {
            resume_key,
            keys: others.len() as u64,
            ..RemoveOthersResponse::default()
        })
    }
}

/// Returns the first keys to remove, and the key at which to continue. A locked key counts, because its
/// transaction may have committed. A client's lock does not.
fn find_others(
    view: &View<'_>,
    request: &RemoveOthersRequest,
    space: Space,
) -> Result<(Vec<Pair>, Bytes), ViewError> {
    let family = request.family();
    let kinds: &[Kind] = match family {
        Family::Raw | Family::Collections => &[Kind::Raw, Kind::RawLock],
        Family::KeyspaceRaw => &[Kind::KeyspaceRaw],
        Family::Transactional => &[Kind::Newest, Kind::Lock],
    };
    let (mut others, mut end) = (BTreeSet::new(), request.end_key.clone());
    for &kind in kinds {
        let Some(own) = engine::region_range(kind, &space::bounds(view.region)) else {
            continue;
        };
        let engine_key = |key: &[u8]| [&[kind as u8], key].concat();
        let mut upper = if end.is_empty() {
            own.end
        } else {
            own.end.min(engine_key(&end))
        };
        let mut iter = view
            .snapshot
            .iter_once(&own.start.max(engine_key(&request.start_key)), &upper)?;
        let mut examined = 0;
        while iter.next()? {
            let pair = Pair {
                key: Bytes::copy_from_slice(&iter.key()[1..]),
                ..Pair::default()
            };
            if examined == KEYS_MAX {
                upper = iter.key().to_vec();
                break;
            } else if request.kept.binary_search(&pair.key).is_err()
                && !is_internal(family, &pair.key)
            {
                examined += 1;
                let value = look_up(view, family, space, std::slice::from_ref(&pair))?
                    .pop()
                    .flatten();
                let is_lock = value.as_ref().is_some_and(|it| is_held(it, view.now));
                let is_live = value.is_some_and(|it| !it.expired_at(view.now));
                if !is_lock && (is_live || kind != kinds[0]) {
                    others.insert(pair.key);
                }
            }
        }
        end = Bytes::from(upper).slice(1..);
    }
    let others = others
        .into_iter()
        .filter(|key| end.is_empty() || *key < end);
    let others = others
        .map(|key| Pair {
            key,
            ..Pair::default()
        })
        .collect();
    Ok((
        others,
        if end == request.end_key {
            Bytes::new()
        } else {
            end
        },
    ))
}
