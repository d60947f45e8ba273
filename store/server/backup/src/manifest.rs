//! The manifest, which lists a backup's files.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use prost::Message;
use tinykv_client::Timestamp;
use tinykv_keys::Bounds;
use tinykv_proto::backup::{Family, File, Manifest};

use crate::file::sha256;
use crate::{Error, Keys};

/// The format of a backup with collections.
const COLLECTIONS_FORMAT: u32 = 2;
/// The format of a partial backup, which older releases must not take for a whole one.
const PARTIAL_FORMAT: u32 = 3;

/// The newest format: that of an encrypted backup.
const FORMAT: u32 = 4;

/// Returns the id of the backup at `timestamp`, such as `20261225T083420.123Z`. Ids sort by time.
pub fn id(timestamp: u64) -> String {
    format_time(timestamp).replace(['-', ':'], "")
}

/// Formats a timestamp as an RFC 3339 time.
pub fn format_time(timestamp: u64) -> String {
    format_ms(Timestamp(timestamp).unix_ms())
}

/// Formats milliseconds since 1970 as an RFC 3339 time.
pub fn format_ms(ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

/// Returns all files of a backup.
pub fn files(manifest: &Manifest) -> impl Iterator<Item = &File> {
    manifest.parts.iter().flat_map(|part| &part.files)
}

/// Returns the ranges of routing keys that a partial or unfinished backup lacks.
pub fn missing(manifest: &Manifest) -> Vec<Bounds<'_>> {
    gaps(
        manifest
            .parts
            .iter()
            .map(|part| Bounds::new(&part.start_key, &part.end_key)),
    )
}

pub(crate) fn encode(manifest: &Manifest, keys: &Keys) -> Bytes {
    let body = keys.encrypt(manifest.encode_to_vec().into());
    let has_collections = files(manifest).any(|it| it.family() == Family::Collections);
    let format = if !keys.is_empty() {
        FORMAT
    } else if !missing(manifest).is_empty() {
        PARTIAL_FORMAT
    } else if has_collections {
        COLLECTIONS_FORMAT
    } else {
        1
    };
    [
        format!("tinykv backup {format} {}\n", sha256(&body)).as_bytes(),
        &body,
    ]
    .concat()
    .into()
}

pub(crate) fn decode(stored: &Bytes, url: &str, keys: &Keys) -> Result<Manifest, Error> {
    let damaged = || {
        Error::Refused(format!(
            "{url} is damaged: use another backup, and remove this one with `backup delete`"
        ))
    };
    let end = stored
        .iter()
        .position(|byte| *byte == b'\n')
        .ok_or_else(damaged)?;
    let (line, body) = (
        String::from_utf8_lossy(&stored[..end]),
        stored.slice(end + 1..),
    );
    let mut words = line
        .strip_prefix("tinykv backup ")
        .ok_or_else(damaged)?
        .split(' ');
    match words.next().and_then(|format| format.parse().ok()) {
        Some(1..=FORMAT) if words.next() == Some(&sha256(&body)) => {
            let key_id = Keys::id_of(&body);
            let text = keys.decrypt(body, url)?.ok_or_else(damaged)?;
            let manifest = Manifest::decode(text).map_err(|_| damaged())?;
            Ok(Manifest { key_id, ..manifest })
        }
        Some(format) if format > FORMAT => Err(Error::Refused(format!(
            "{url} has format {format}, and this release reads up to {FORMAT}: use a newer release"
        ))),
        _ => Err(damaged()),
    }
}

/// Returns the ranges of routing keys not covered by `ranges`, which must be disjoint.
pub(crate) fn gaps<'a>(ranges: impl Iterator<Item = Bounds<'a>>) -> Vec<Bounds<'a>> {
    let mut ranges: Vec<Bounds<'_>> = ranges.collect();
    ranges.sort_by_key(|range| range.start);
    let (mut gaps, mut from) = (Vec::new(), &[][..]);
    for range in ranges {
        if from < range.start {
            gaps.push(Bounds::new(from, range.start));
        }
        if range.end.is_empty() {
            return gaps;
        }
        from = range.end;
    }
    gaps.push(Bounds::new(from, &[]));
    gaps
}
