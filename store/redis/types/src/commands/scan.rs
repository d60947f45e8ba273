//! Scans of hashes, sets and sorted sets.

use std::ops::Range;

use bytes::Bytes;
use tinykv_command::value::CollectionKind;

use super::arguments::{Options, excerpt, keyword, parse_integer};
use crate::collections;
use crate::collections::hash::{Columns, Hash};
use crate::collections::set::Set;
use crate::collections::sorted_set::SortedSet;
use crate::context::Context;
use crate::failure::{Outcome, SYNTAX, ensure, error, syntax_error};
use crate::number::print_float;
use crate::reply::Reply;
use crate::tree::{Direction, Tree};

/// The arguments of a scan.
pub(super) struct Scan {
    cursor: u64,
    count: u64,
    pub(super) pattern: Option<Bytes>,
    pub(super) type_name: Option<String>,
    columns: Columns,
}

impl Scan {
    /// Parses the options of a scan of a collection, or of the keys.
    pub(super) fn parse(
        cursor: u64,
        words: &[Bytes],
        kind: Option<CollectionKind>,
    ) -> Outcome<Scan> {
        let mut scan = Scan {
            cursor,
            count: 10,
            pattern: None,
            type_name: None,
            columns: Columns::Both,
        };
        let mut options = Options(words);
        while let Some(name) = options.name() {
            match (&*name, kind) {
                ("count", _) => scan.count = parse_integer(options.value()?)?.max(0) as u64,
                ("match", _) => scan.pattern = Some(options.value()?.clone()),
                ("type", None) => scan.type_name = Some(keyword(options.value()?)),
                ("novalues", Some(CollectionKind::Hash)) => scan.columns = Columns::Names,
                _ => return Err(syntax_error()),
            }
            ensure(scan.count > 0, SYNTAX)?;
        }
        Ok(scan)
    }

    /// Parses the options of a scan of a tree. Redis ignores them for a missing key.
    fn for_tree(tree: &Tree, cursor: u64, words: &[Bytes]) -> Outcome<Scan> {
        Scan::parse(
            cursor,
            if tree.is_absent() { &[] } else { &words[3..] },
            Some(tree.collection.kind),
        )
    }

    /// Advances the cursor, and returns the positions that it passed; `None` for a whole small collection.
    fn advance(
        &mut self,
        cx: &mut Context<'_>,
        tree: &Tree,
        len: u64,
    ) -> Outcome<Option<Range<u64>>> {
        if self.cursor == 0 && is_compact(tree, len) {
            return Ok(None);
        }
        let (range, cursor) = collections::scan(cx, tree, len, self.cursor, self.count)?;
        self.cursor = cursor;
        Ok(Some(range))
    }

    fn matches(&self, cx: &mut Context<'_>, name: &[u8]) -> Outcome<bool> {
        self.pattern
            .as_ref()
            .map_or(Ok(true), |pattern| cx.matches(pattern, name))
    }
}

/// Returns whether a collection of `len` elements is about as small as Redis's compact encodings.
pub(super) fn is_compact(tree: &Tree, len: u64) -> bool {
    const LEN_MAX: u64 = 128;
    const BYTES_MAX: u64 = 64 << 10;
    len <= LEN_MAX && tree.size() <= BYTES_MAX
}

pub(super) fn parse_cursor(word: &[u8]) -> Outcome<u64> {
    let text = excerpt(word);
    let cursor = match text.strip_prefix('-') {
        _ if text.is_empty() => Ok(0),
        Some(digits) => digits.parse().map(u64::wrapping_neg),
        None => text.parse(),
    };
    cursor.map_err(|_| error("invalid cursor"))
}

pub(super) fn reply(cursor: u64, found: Vec<Bytes>) -> Reply {
    Reply::pair(Reply::text(cursor), Reply::strings(found))
}

pub(super) fn hscan(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (cursor, hash) = (parse_cursor(&words[2])?, Hash::open(cx, &words[1])?);
    let (mut scan, mut found) = (Scan::for_tree(&hash.0, cursor, words)?, Vec::new());
    let fields = match scan.advance(cx, &hash.0, hash.stored_len())? {
        Some(range) => hash.range(cx, range, scan.columns)?,
        None => hash.all(cx, scan.columns)?,
    };
    for field in fields {
        if scan.matches(cx, &field.name)? {
            found.push(field.name);
            found.extend((scan.columns == Columns::Both).then_some(field.value));
        }
    }
    Ok(reply(scan.cursor, found))
}

pub(super) fn sscan(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (cursor, set) = (parse_cursor(&words[2])?, Set::open(cx, &words[1])?);
    let (mut scan, mut found) = (Scan::for_tree(&set.0, cursor, words)?, Vec::new());
    let members = match scan.advance(cx, &set.0, set.len())? {
        Some(range) => set.range(cx, range)?,
        None => set.all(cx)?,
    };
    for member in members {
        if scan.matches(cx, &member)? {
            found.push(member);
        }
    }
    Ok(reply(scan.cursor, found))
}

pub(super) fn zscan(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (cursor, set) = (parse_cursor(&words[2])?, SortedSet::open(cx, &words[1])?);
    let (mut scan, mut found) = (Scan::for_tree(&set.0, cursor, words)?, Vec::new());
    let members = match scan.advance(cx, &set.0, set.len())? {
        Some(range) => set.hashed_range(cx, range)?,
        None => set.range(cx, 0..set.len(), Direction::Forward)?,
    };
    for (member, score) in members {
        if scan.matches(cx, &member)? {
            cx.meter.charge_for_command(0)?;
            found.extend([member, print_float(score).into()]);
        }
    }
    Ok(reply(scan.cursor, found))
}
