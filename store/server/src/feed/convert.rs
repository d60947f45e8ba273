//! Converts the messages of change feeds.

use std::time::Duration;

use bytes::Bytes;
use tinykv_command::journal::{Change, ChangeKind, Family, JournalId, Mark, Span};
use tinykv_machine::journal::current::Listing;
use tinykv_machine::journal::page::{Cursor, PAGE_BYTES_MAX, Page, Selection};
use tinykv_machine::limits::RequestError;
use tinykv_proto::feed::ending::Reason;
use tinykv_proto::feed::{self as pb, ReadFeedResponse, read_feed_request};
use tinykv_transaction::Timestamp;

/// Maximum length of a key in a request. A region's bound may be the encoding of the longest key.
const BOUND_BYTES_MAX: usize = 2 * tinykv_keys::KEY_BYTES_MAX;

/// A valid request. `feed.proto` describes the fields.
pub(super) enum Read {
    Open {
        span: Span,
        key: Bytes,
    },
    Follow {
        page: Box<Page>,
        wait: Duration,
        confirm: bool,
    },
    LongValue {
        key: Bytes,
        start: Timestamp,
    },
}

impl Read {
    /// Returns the keys that the caller must be allowed to read.
    pub(super) fn span(&self) -> Span {
        match self {
            Read::Open { span, .. } => span.clone(),
            Read::Follow { page, .. } => page.cursor.span.clone(),
            Read::LongValue { key, .. } => Span {
                start: key.clone(),
                end: [&key[..], &[0]].concat().into(),
            },
        }
    }
}

pub(super) fn parse_request(request: pb::ReadFeedRequest) -> Result<(Family, Read), RequestError> {
    let family = match pb::Family::try_from(request.family) {
        Ok(pb::Family::Raw) => Family::Raw,
        Ok(pb::Family::Transactional) => Family::Transactional,
        Err(_) => return Err(RequestError::MalformedFeedRead),
    };
    let read = match request.read {
        Some(read_feed_request::Read::Open(open)) => {
            let span = parse_span(&open.start_key, &open.end_key)?;
            if !span.contains(&open.key) {
                return Err(RequestError::MalformedFeedRead);
            }
            Read::Open {
                span,
                key: copy_key(&open.key)?,
            }
        }
        Some(read_feed_request::Read::Follow(request)) => parse_follow(family, request)?,
        Some(read_feed_request::Read::LongValue(value)) if family == Family::Transactional => {
            Read::LongValue {
                key: copy_key(&value.key)?,
                start: Timestamp(value.start_ts),
            }
        }
        _ => return Err(RequestError::MalformedFeedRead),
    };
    Ok((family, read))
}

pub(super) fn page_to_proto(page: Page) -> ReadFeedResponse {
    let Cursor {
        span,
        journal,
        mark,
    } = page.cursor;
    let successor = |part: Span| {
        let keys = part.intersection(&span)?;
        Some(pb::Cursor {
            region_end: Some(part.end),
            ..cursor_to_proto(keys, part.start, mark)
        })
    };
    ReadFeedResponse {
        cursors: match page.successors {
            Some(parts) => parts.into_iter().filter_map(successor).collect(),
            None => vec![cursor_to_proto(span, journal.anchor, mark)],
        },
        changes: page.changes.into_iter().map(change_to_proto).collect(),
        ..ReadFeedResponse::default()
    }
}

pub(super) fn cursor_to_proto(span: Span, anchor: Bytes, mark: Mark) -> pb::Cursor {
    pb::Cursor {
        start_key: span.start,
        end_key: span.end,
        anchor,
        mark: Bytes::copy_from_slice(&mark.encode()),
        region_end: None,
    }
}

pub(super) fn listing_to_proto(listing: Listing) -> pb::Listing {
    pb::Listing {
        values: listing.values.into_iter().map(change_to_proto).collect(),
        end_key: listing.end,
        commit_ts_max: listing.commit_max.0,
    }
}

pub(super) fn end_response(reason: Reason, message: String) -> ReadFeedResponse {
    ReadFeedResponse {
        ending: Some(pb::Ending {
            reason: reason.into(),
            message,
        }),
        ..ReadFeedResponse::default()
    }
}

fn parse_follow(family: Family, request: pb::Follow) -> Result<Read, RequestError> {
    let cursor = request.cursor.ok_or(RequestError::MalformedFeedRead)?;
    let mark = cursor.mark[..]
        .try_into()
        .map_err(|_| RequestError::MalformedFeedRead)?;
    let cursor = Cursor {
        span: parse_span(&cursor.start_key, &cursor.end_key)?,
        journal: JournalId {
            family,
            anchor: copy_key(&cursor.anchor)?,
        },
        mark: Mark::decode(mark),
    };
    let selection = Selection {
        unlisted: request.unlisted_key.as_deref().map(copy_key).transpose()?,
        keys_only: request.keys_only,
        bytes_max: match request.bytes_max {
            0 => PAGE_BYTES_MAX,
            bytes => PAGE_BYTES_MAX.min(bytes as usize),
        },
    };
    Ok(Read::Follow {
        page: Box::new(Page::new(cursor, selection)),
        wait: Duration::from_millis(request.wait_ms),
        confirm: request.confirm,
    })
}

fn parse_span(start: &[u8], end: &[u8]) -> Result<Span, RequestError> {
    let span = Span {
        start: copy_key(start)?,
        end: copy_key(end)?,
    };
    (!span.is_empty())
        .then_some(span)
        .ok_or(RequestError::RangeEmpty)
}

/// Copies a key, so that a waiting read does not keep the buffer in which its request arrived.
fn copy_key(key: &[u8]) -> Result<Bytes, RequestError> {
    match key.len() {
        ..=BOUND_BYTES_MAX => Ok(Bytes::copy_from_slice(key)),
        len => Err(RequestError::BoundTooLong(len)),
    }
}

fn change_to_proto(
    Change {
        key,
        kind,
        commit,
        time,
        events,
    }: Change,
) -> pb::Change {
    let mut change = pb::Change {
        key,
        events,
        commit_ts: commit.0,
        region_time_ms: time.0,
        ..pb::Change::default()
    };
    match kind {
        ChangeKind::Put {
            value,
            collection,
            expires_at,
        } => {
            change.value = Some(value);
            change.collection = collection.map_or("", |kind| kind.name()).to_owned();
            change.expires_at_ms = expires_at.map_or(0, |time| time.0);
        }
        ChangeKind::LongPut { start, .. } => {
            (change.value, change.long_value_of) = (Some(Bytes::new()), start.0)
        }
        ChangeKind::DeleteRange { end } => change.end_key = Some(end),
        ChangeKind::Delete => {}
    }
    change
}
