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

/// Turns a store's records into the strings and chunks of a destination.
struct Decoder<'a> {
    destination: &'a mut dyn Destination,
    times: Times,
    /// The elements of an unfinished collection that are not yet passed on.
    remainder: Option<Chunk>,
}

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
    let mut decoder = Decoder {
        destination,
        times: Times::new(PlacementTime(first.now_ms), UtcTime::now().ms),
        remainder: None,
    };
    while let Some(page) = pages.next().await.map_err(read_error)? {
        for record in page.records {
            decoder.add(record)?;
        }
    }
    Ok(())
}

impl Decoder<'_> {
    /// Adds a record, with its expiries in this machine's time.
    fn add(&mut self, record: Record) -> Result<(), CopyError> {
        let times = self.times;
        let convert = |time| PlacementTime(times.to_unix_ms(time));
        if !record.is_chunk {
            let expires_at = Some(PlacementTime(record.expires_at_ms)).filter(|it| it.0 > 0);
            let expires_at = expires_at.map(convert).map(UtcTime::from);
            return self.destination.add(&record.key, &record.value, expires_at);
        }
        let mut chunk = Chunk::decode(&record.value).ok_or_else(|| {
            CopyError::Read(Failure::Refused(format!(
                "the collection `{}` is malformed: see `tinykv-ctl check`",
                escaped(&record.key)
            )))
        })?;
        convert_expiries(&mut chunk, &convert);
        self.add_chunk(&record.key, chunk)
    }

    /// Passes on full chunks, so that the output does not depend on the expired fields that a store still has.
    fn add_chunk(&mut self, key: &[u8], mut chunk: Chunk) -> Result<(), CopyError> {
        if let Some(mut earlier) = self.remainder.take() {
            earlier.join(chunk);
            chunk = earlier;
        }
        let mut chunks = chunk.split();
        self.remainder = chunks.pop_if(|it| !it.is_last);
        chunks
            .into_iter()
            .try_for_each(|it| self.destination.add_chunk(key, it))
    }
}

fn read_error(error: Error) -> CopyError {
    let failure = Failure::Refused(format!("the export is incomplete: {error}"));
    CopyError::Read(failure.with_line(PER_PAGE_ADVICE))
}
