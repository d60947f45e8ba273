//! Restores pairs by ingesting prebuilt tables.
//!
//! The leader builds a table once, and a log entry carries it to the replicas, which write it to a
//! file unchanged. The ingest is therefore ordered with all other writes, and splits, snapshots and
//! replays need no special handling.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_command::{Operation, Reply};
use tinykv_keys::engine;
use tinykv_lsm::TableImage;
use tinykv_machine::raw::plan;
use tinykv_machine::space::Space;
use tinykv_proto::backup::{Family, Pair};
use tinykv_transaction::Timestamp;
use tinykv_transaction::record::{Change, Newest, Value, Version};

use super::BackupService;
use super::restore::{OnConflict, is_expired};
use crate::mvcc::ordering::CommitAttempt;
use crate::serve::ServeError;
use crate::serve::call::Destination;

/// Engine keys of one kind, ascending, with their values.
type Records = Vec<(Bytes, Bytes)>;

impl BackupService {
    /// Ingests the pairs as tables, and returns whether the region accepted them.
    pub(super) async fn ingest_pairs(
        &self,
        to: &Destination,
        family: Family,
        existing: OnConflict,
        pairs: Arc<[Pair]>,
    ) -> Result<bool, ServeError> {
        // Ingesting a table of versions never replaces an existing version.
        let is_careful = existing == OnConflict::Keep && family != Family::Transactional;
        let operation: fn(_) -> _ = if is_careful {
            Operation::IngestNew
        } else {
            Operation::Ingest
        };
        let reply = match family {
            Family::Collections => unreachable!("collections are restored by units"),
            Family::Raw | Family::KeyspaceRaw => {
                let expires = pairs.iter().any(|pair| pair.expires_at_ms > 0);
                let (space, now) = (
                    to.space,
                    if expires {
                        self.time()
                    } else {
                        PlacementTime(0)
                    },
                );
                let records = move || vec![raw_records(&pairs, space, now)];
                let tables = self.build(operation, records).await?;
                self.write(&to.target, tables, now, to.deadline).await?
            }
            Family::Transactional => {
                let (term, start) = (
                    self.mvcc.sync_max_timestamp(to).await?,
                    self.mvcc.allocate_timestamp(to).await?,
                );
                let keys = pairs.iter().map(|pair| pair.key.clone()).collect();
                let commit =
                    self.mvcc
                        .commits()
                        .register_commit(to.target.region, keys, start.next());
                let timestamp = commit.timestamp();
                let tables = self
                    .build(operation, move || mvcc_records(&pairs, start, timestamp))
                    .await?;
                self.mvcc
                    .write_commit(
                        &to.target,
                        tables,
                        to.deadline,
                        CommitAttempt {
                            term,
                            registered: Some(commit),
                        },
                    )
                    .await?
            }
        };
        let is_taken = reply == Reply::Stored(true);
        tinykv_machine::probe::hit(if is_taken {
            "table_ingested"
        } else {
            "table_kept_out"
        });
        Ok(is_taken)
    }

    async fn build(
        &self,
        operation: fn(Vec<Bytes>) -> Operation,
        records: impl FnOnce() -> Vec<Records> + Send + 'static,
    ) -> Result<Operation, ServeError> {
        let platform = &self.shared.platform;
        let (options, salt) = (
            platform.lsm().options().clone(),
            platform.env().random_u64(),
        );
        self.on_pool(move || {
            let mut tables = Vec::new();
            for records in records().into_iter().filter(|it| !it.is_empty()) {
                let table = TableImage::build(&options, salt ^ tables.len() as u64, records);
                tables.push(
                    table
                        .map_err(|error| ServeError::Storage(error.to_string()))?
                        .bytes()
                        .clone(),
                );
            }
            Ok(plan::check_size(operation(tables))?)
        })
        .await
    }
}

fn raw_records(pairs: &[Pair], space: Space, now: PlacementTime) -> Records {
    let record = |pair: &Pair| {
        let expires_at = (pair.expires_at_ms > 0).then_some(PlacementTime(pair.expires_at_ms));
        (
            space.engine_key(&pair.key),
            StoredValue {
                collection: None,
                paged: None,
                expires_at,
                payload: pair.value.clone(),
            }
            .encode(),
        )
    };
    pairs
        .iter()
        .filter(|pair| !is_expired(pair, now))
        .map(record)
        .collect()
}

/// Returns the records that a one-phase commit of new keys would write.
fn mvcc_records(pairs: &[Pair], start: Timestamp, commit: Timestamp) -> Vec<Records> {
    let (mut bodies, mut versions) = (Records::new(), Records::new());
    for pair in pairs {
        let (value, body) = Value::split(&pair.value);
        bodies.extend(body.map(|body| (engine::body(&pair.key, start.0).into(), body)));
        let version = Some(Version {
            commit,
            start,
            change: Change::Put(value),
        });
        versions.push((
            engine::newest(&pair.key).into(),
            Newest {
                version,
                ..Newest::default()
            }
            .encode(),
        ));
    }
    vec![bodies, versions]
}
