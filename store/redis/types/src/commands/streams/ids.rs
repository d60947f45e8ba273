//! Parses the ids of stream entries.

use crate::collections::stream::Id;
use crate::failure::{Outcome, error};

/// Maximum length of an id's text.
const TEXT_BYTES_MAX: usize = 127;

/// Parses `ms` or `ms-sequence`.
pub(super) fn parse_strict(word: &[u8]) -> Outcome<Id> {
    parse(word, 0)
}

/// Like [`parse_strict`], but accepts `-` and `+`, and has a default for the sequence number.
pub(super) fn parse_bound(word: &[u8], sequence: u64) -> Outcome<Id> {
    match word {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        _ => parse(word, sequence),
    }
}

/// Parses the start of a range, and returns the first id in it.
pub(super) fn parse_start(word: &[u8]) -> Outcome<Id> {
    match word {
        [b'(', rest @ ..] => parse_strict(rest)?
            .next()
            .ok_or_else(|| error("invalid start ID for the interval")),
        _ => parse_bound(word, 0),
    }
}

/// Parses the end of a range, and returns the last id in it.
pub(super) fn parse_end(word: &[u8]) -> Outcome<Id> {
    match word {
        [b'(', rest @ ..] => parse(rest, u64::MAX)?
            .0
            .checked_sub(1)
            .map(Id)
            .ok_or_else(|| error("invalid end ID for the interval")),
        _ => parse_bound(word, u64::MAX),
    }
}

fn parse(word: &[u8], sequence: u64) -> Outcome<Id> {
    let number = |text: &str| text.trim_ascii_start().parse().ok();
    let text = std::str::from_utf8(word)
        .ok()
        .filter(|text| text.len() <= TEXT_BYTES_MAX);
    let id = text.and_then(|text| match text.split_once('-') {
        Some((ms, sequence)) => Some(Id::new(number(ms)?, number(sequence)?)),
        None => Some(Id::new(number(text)?, sequence)),
    });
    id.ok_or_else(|| error("Invalid stream ID specified as stream command argument"))
}
