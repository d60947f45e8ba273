//! Exports the records of a running cluster.

use std::time::Duration;

use tinykv_client::Scan;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::key_kind::KeyKind;

use super::raw::{self, Destination};
use super::{
    BatchWriter, CopyError, Export, ExportSummary, RAW_LEFT_OUT, TRANSACTIONAL_LEFT_OUT, moment,
};
use crate::collections::Client;

/// Timeout for checking whether the range has keys of the other kind (raw or transactional).
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Writes the records of a range, and reports whether the range has keys of the other kind.
pub(super) async fn copy(
    global: &Global,
    range: Scan,
    export: &Export,
    mut batches: BatchWriter<'_>,
) -> Result<ExportSummary, CopyError> {
    let kind = &export.kind;
    if kind.txn {
        let client = kind.connect(global).await.map_err(CopyError::read)?;
        let snapshot = client.snapshot().await.map_err(CopyError::read)?;
        let mut scan = snapshot.scan(range.clone());
        while let Some((key, value)) = scan.next().await.map_err(CopyError::read)? {
            batches.add(&key, &value, None)?;
        }
    } else {
        copy_raw(global, range.clone(), export, &mut batches).await?;
    }
    let mut exported = batches.finish()?;
    if kind.keyspace.is_none() {
        exported
            .left_out
            .extend(other_keys(global, range, kind).await);
    }
    Ok(exported)
}

/// Writes the raw keys of a range.
pub(super) async fn copy_raw(
    global: &Global,
    range: Scan,
    export: &Export,
    destination: &mut dyn Destination,
) -> Result<(), CopyError> {
    if export.per_page {
        raw::copy(&Client::new(global), range, destination).await
    } else {
        moment::copy(global, range, destination).await
    }
}

/// Describes the range's keys of the kind that a flag has excluded, if it may have any.
pub(super) async fn other_keys(global: &Global, range: Scan, kind: &KeyKind) -> Option<String> {
    let other = if kind.txn {
        RAW_LEFT_OUT
    } else if kind.raw {
        TRANSACTIONAL_LEFT_OUT
    } else {
        return None;
    };
    match tokio::time::timeout(PROBE_TIMEOUT, has_other_keys(global, range, kind)).await {
        Ok(Ok(has_keys)) => has_keys.then(|| other.to_owned()),
        // The user may lack permission to read those keys, or a lock may block the read.
        Ok(Err(_)) | Err(_) => Some(format!("if there are any, {other}")),
    }
}

async fn has_other_keys(global: &Global, range: Scan, kind: &KeyKind) -> Result<bool, Failure> {
    let first = Scan {
        limit: Some(1),
        ..range
    };
    if kind.txn {
        let page = global
            .raw_client()
            .scan_with_expiry(Scan {
                keys_only: true,
                ..first
            })
            .next_page()
            .await?;
        return Ok(page.is_some_and(|page| !page.is_empty()));
    }
    let snapshot = kind.connect(global).await?.snapshot().await?;
    Ok(snapshot.scan(first).next().await?.is_some())
}
