//! Exports the raw keys of a running cluster as they were at one moment.

use tinykv_backup::export::Pages;
use tinykv_backup::{Cluster, Error};
use tinykv_client::Scan;
use tinykv_command::value::PlacementTime;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_proto::export::{ReadRequest, Record};
use tinykv_records::UtcTime;
use tinykv_records::text::escaped;
use tinykv_types::portable::{Chunk, convert_expiries};
use tinykv_types::time::Times;

use super::CopyError;
use super::raw::Destination;

const PER_PAGE_ADVICE: &str =
    "--per-page exports without a moment, but may then hold parts of concurrent transactions";

/// Writes the strings and collections of a range, in key order.
pub(super) async fn copy(
    global: &Global,
    range: Scan,
    destination: &mut dyn Destination,
) -> Result<(), CopyError> {
    let cluster = Cluster::new(global.link());
    let range = ReadRequest {
        start_key: range.lower,
        end_key: range.upper,
    };
    let pages = Pages::request(&cluster, &range, global.call_timeout()).await;
    let mut pages = pages.map_err(|error| CopyError::Read(error.into()))?;
    let first = pages.next().await.map_err(read_error)?.unwrap_or_default();
    // Both clocks are read once, so that a slow destination delays no expiry.
    let times = Times::new(PlacementTime(first.now_ms), UtcTime::now().ms);
    while let Some(page) = pages.next().await.map_err(read_error)? {
        for record in page.records {
            add(record, times, destination)?;
        }
    }
    Ok(())
}

/// Adds a record, with its expiries in this machine's time.
fn add(record: Record, times: Times, destination: &mut dyn Destination) -> Result<(), CopyError> {
    let convert = |time| PlacementTime(times.to_unix_ms(time));
    if !record.is_chunk {
        let expires_at = Some(PlacementTime(record.expires_at_ms)).filter(|it| it.0 > 0);
        let expires_at = expires_at.map(convert).map(UtcTime::from);
        return destination.add(&record.key, &record.value, expires_at);
    }
    let mut chunk = Chunk::decode(&record.value).ok_or_else(|| {
        CopyError::Read(Failure::Refused(format!(
            "the collection `{}` is malformed: see `tinykv-ctl check`",
            escaped(&record.key)
        )))
    })?;
    convert_expiries(&mut chunk, &convert);
    destination.add_chunk(&record.key, chunk)
}

fn read_error(error: Error) -> CopyError {
    let failure = Failure::Refused(format!("the export is incomplete: {error}"));
    CopyError::Read(failure.with_line(PER_PAGE_ADVICE))
}
