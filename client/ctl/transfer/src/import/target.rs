//! Writes batches of records as raw or as transactional keys.

use std::time::Duration;

use tinykv_client::{BatchError, RawClient, TransactionClient};
use tinykv_records::{Record, UtcTime};

use super::load::{PendingChunks, Uploads};
use super::outcome::BatchOutcome;
use super::read::Batch;
use crate::collections::Client;

/// Maximum number of times to resend undetermined records. Each attempt may take a full call
/// timeout.
const RESENDS_MAX: usize = 8;

/// The client that writes the records.
#[derive(Clone)]
pub(super) enum Target {
    Raw(Client, Uploads),
    /// Each batch is one transaction.
    Transactional(TransactionClient),
}

impl Target {
    /// Writes a batch. With `resend`, undetermined records are sent again.
    pub(super) async fn write(self, batch: Batch, resend: bool) -> (Batch, BatchOutcome) {
        let mut fate = BatchOutcome::default();
        match &self {
            Target::Raw(client, _) if batch.is_run => {
                let pairs = batch
                    .records
                    .iter()
                    .map(|it| (it.key.clone(), it.value.clone()));
                fate.on_answer(client.raw.load(pairs.collect()).await);
            }
            _ => self.send(&batch.records, &mut fate).await,
        }
        if resend {
            for _ in 0..RESENDS_MAX {
                let again = fate.records_to_resend(&batch);
                if again.is_empty() {
                    break;
                }
                fate.resent += again.len() as u64;
                self.send(&again, &mut fate).await;
            }
        }
        (batch, fate)
    }

    /// Waits until the commits that run in the background have removed their locks.
    pub(super) async fn wait_for_commits(&self) {
        if let Target::Transactional(client) = self {
            client.settle().await;
        }
    }

    async fn send(&self, records: &[Record], fate: &mut BatchOutcome) {
        match self {
            Target::Raw(client, uploads) if records.iter().any(|record| record.is_chunk) => {
                let (strings, mut loads) = PendingChunks::separate(records);
                let (put, loaded) =
                    tokio::join!(put(&client.raw, &strings), loads.write(client, uploads));
                fate.on_answer(put);
                if let Err(error) = loaded {
                    fate.on_load_failed(loads.into_keys(), error);
                }
            }
            Target::Raw(client, _) => fate.on_answer(put(&client.raw, records).await),
            Target::Transactional(client) => {
                let committed = client.transaction(async |transaction| {
                    for record in records {
                        transaction.put(record.key.clone(), record.value.clone());
                    }
                    Ok(())
                });
                fate.on_commit(records, committed.await);
            }
        }
    }
}

async fn put(client: &RawClient, records: &[Record]) -> Result<(), BatchError> {
    if records.iter().all(|record| record.expires_at.is_none()) {
        let pair = |record: &Record| (record.key.clone(), record.value.clone());
        return client.batch_put(records.iter().map(pair).collect()).await;
    }
    let now = UtcTime::now();
    let value = |record: &Record| {
        // A record that has expired since it was read gets the minimum time to live.
        let left = |at: UtcTime| at.since(now).unwrap_or(Duration::from_millis(1));
        let ttl = record.expires_at.map(left);
        (record.key.clone(), record.value.clone(), ttl)
    };
    client
        .batch_put_with_ttls(records.iter().map(value).collect())
        .await
}
