//! Commands on ranges of sorted sets.

use std::ops::Range;

use bytes::Bytes;

use super::arguments::{Options, parse_integer, resolve_index_range};
use super::sorted_sets;
use crate::collections::sorted_set::{Side, SortedSet};
use crate::context::Context;
use crate::failure::{Outcome, ensure, error, syntax_error};
use crate::number::parse_lenient_float;
use crate::reply::Reply;
use crate::tree::Direction;

/// The meaning of a range's ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RangeKind {
    Rank,
    Score,
    Lex,
}

/// A place between two members.
enum Bound<'a> {
    Start,
    End,
    Score(f64, Side),
    Member(&'a [u8], Side),
}

impl<'a> Bound<'a> {
    /// Parses an end of a range, given the sides on which it includes and excludes its value.
    fn parse(word: &'a [u8], by: RangeKind, [included, excluded]: [Side; 2]) -> Outcome<Bound<'a>> {
        let score =
            |text| parse_lenient_float(text).ok_or_else(|| error("min or max is not a float"));
        Ok(match (by, word) {
            (RangeKind::Score, [b'(', text @ ..]) => Bound::Score(score(text)?, excluded),
            (RangeKind::Score, text) => Bound::Score(score(text)?, included),
            (_, b"-") => Bound::Start,
            (_, b"+") => Bound::End,
            (_, [b'(', member @ ..]) => Bound::Member(member, excluded),
            (_, [b'[', member @ ..]) => Bound::Member(member, included),
            _ => return Err(error("min or max not valid string range item")),
        })
    }

    fn rank(self, cx: &mut Context<'_>, set: &SortedSet) -> Outcome<u64> {
        match self {
            Bound::Start => Ok(0),
            Bound::End => Ok(set.len()),
            Bound::Score(score, side) => set.rank_of_score(cx, score, side),
            Bound::Member(member, side) => set.rank_of_member(cx, member, side),
        }
    }
}

pub(super) fn count(cx: &mut Context<'_>, words: &[Bytes], by: RangeKind) -> Outcome {
    let (_, ranks) = select(cx, &words[1..], by, Direction::Forward)?;
    Ok(Reply::count(ranks.end - ranks.start))
}

pub(super) fn remove(cx: &mut Context<'_>, words: &[Bytes], by: RangeKind) -> Outcome {
    let (mut set, ranks) = select(cx, &words[1..], by, Direction::Forward)?;
    set.remove_range(cx, ranks.clone())?;
    set.save(cx)?;
    Ok(Reply::count(ranks.end - ranks.start))
}

/// Executes `ZRANGE` and `ZRANGESTORE`, or an older command whose name fixes the `order`.
pub(super) fn range(
    cx: &mut Context<'_>,
    words: &[Bytes],
    order: Option<(RangeKind, Direction)>,
) -> Outcome {
    let stores = words[0].eq_ignore_ascii_case(b"zrangestore");
    let arguments = &words[1 + usize::from(stores)..];
    let (mut by, mut direction) = order.unzip();
    let (mut options, mut layout, mut skip, mut count) = (Options(&arguments[3..]), None, 0, -1);
    while let Some(name) = options.name() {
        match &*name {
            "withscores" if !stores => layout = Some(cx.session.protocol),
            "limit" if options.0.len() >= 2 => {
                (skip, count) = (
                    parse_integer(options.value()?)?,
                    parse_integer(options.value()?)?,
                )
            }
            "rev" if direction.is_none() => direction = Some(Direction::Backward),
            "byscore" if by.is_none() => by = Some(RangeKind::Score),
            "bylex" if by.is_none() => by = Some(RangeKind::Lex),
            _ => return Err(syntax_error()),
        }
    }
    let (by, direction) = (
        by.unwrap_or(RangeKind::Rank),
        direction.unwrap_or(Direction::Forward),
    );
    ensure(
        count == -1 || by != RangeKind::Rank,
        "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
    )?;
    ensure(
        layout.is_none() || by != RangeKind::Lex,
        "syntax error, WITHSCORES not supported in combination with BYLEX",
    )?;
    let (set, mut ranks) = select(cx, arguments, by, direction)?;
    if by != RangeKind::Rank {
        // A negative offset skips everything, and a negative count keeps everything.
        ranks = direction.window(ranks, skip as u64, count as u64);
    }
    let members = set.range(cx, ranks, direction)?;
    if stores {
        sorted_sets::store(cx, &words[1], &members)
    } else {
        sorted_sets::reply(cx, members, layout)
    }
}

/// Parses `key from to`, and returns the sorted set with the ranks in that range.
fn select(
    cx: &mut Context<'_>,
    arguments: &[Bytes],
    by: RangeKind,
    direction: Direction,
) -> Outcome<(SortedSet, Range<u64>)> {
    let (key, from, to) = (&arguments[0], &arguments[1], &arguments[2]);
    if by == RangeKind::Rank {
        let first = parse_integer(from)?;
        let last = parse_integer(to)?;
        let set = SortedSet::open(cx, key)?;
        let Range { start, end } = resolve_index_range(first, last, set.len());
        let ranks = direction.window(0..set.len(), start, end - start);
        return Ok((set, ranks));
    }
    let (low, high) = if direction == Direction::Forward {
        (from, to)
    } else {
        (to, from)
    };
    let low = Bound::parse(low, by, [Side::Before, Side::After])?;
    let high = Bound::parse(high, by, [Side::After, Side::Before])?;
    let set = SortedSet::open(cx, key)?;
    let (start, end) = (low.rank(cx, &set)?, high.rank(cx, &set)?);
    Ok((set, start..end.max(start)))
}
