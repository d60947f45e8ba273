//! Commands on lists.

use bytes::Bytes;

use super::arguments::{
    Options, integer_at_least, negatable_integer, parse_integer, pop_count, resolve_index_range,
    wrong_arity, zero_as_unlimited,
};
use super::blocking::{self, MultiPop};
use crate::collections::list::List;
use crate::context::Context;
use crate::failure::{Outcome, ensure, error, syntax_error};
use crate::reply::Reply;
use crate::tree::Direction;

const ENDS: [&str; 2] = ["left", "right"];

pub(super) fn push(cx: &mut Context<'_>, words: &[Bytes], end: Direction) -> Outcome {
    let mut list = List::open(cx, &words[1])?;
    for value in &words[2..] {
        list.push(cx, end, value)?;
    }
    let len = list.len();
    list.save(cx)?;
    Ok(Reply::count(len))
}

pub(super) fn push_existing(cx: &mut Context<'_>, words: &[Bytes], end: Direction) -> Outcome {
    match List::open(cx, &words[1])?.len() {
        0 => Ok(Reply::Integer(0)),
        _ => push(cx, words, end),
    }
}

pub(super) fn pop(cx: &mut Context<'_>, words: &[Bytes], end: Direction) -> Outcome {
    if words.len() > 3 {
        return Err(wrong_arity(words));
    }
    let count = pop_count(words)?;
    let values = pop_first(cx, &words[1..2], end, count.unwrap_or(1))?.map(|(_, values)| values);
    Ok(match count {
        Some(_) => values.map_or(Reply::NullArray, Reply::strings),
        None => Reply::optional(values.and_then(|mut values| values.pop())),
    })
}

pub(super) fn blocking_pop(cx: &mut Context<'_>, words: &[Bytes], end: Direction) -> Outcome {
    let (keys, timeout_ms) = (
        &words[1..words.len() - 1],
        blocking::parse_timeout_ms(cx, &words[words.len() - 1])?,
    );
    match pop_first(cx, keys, end, 1)? {
        Some((key, mut values)) => Ok(Reply::pair(key, Reply::optional(values.pop()))),
        None => blocking::wait(cx, words, keys, Some(timeout_ms)),
    }
}

pub(super) fn multi_pop(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let pop = MultiPop::parse(cx, words, ENDS)?;
    match pop_first(cx, pop.keys, pop.end, pop.count)? {
        Some((key, values)) => Ok(Reply::pair(key, Reply::strings(values))),
        None => blocking::wait(cx, words, pop.keys, pop.timeout_ms),
    }
}

/// Pops from the first key that exists, and returns it with the values.
fn pop_first(
    cx: &mut Context<'_>,
    keys: &[Bytes],
    end: Direction,
    count: u64,
) -> Outcome<Option<(Reply, Vec<Bytes>)>> {
    for key in keys {
        let mut list = List::open(cx, key)?;
        if list.len() > 0 {
            let values = list.pop(cx, end, count)?;
            list.save(cx)?;
            return Ok(Some((Reply::Bulk(key.clone()), values)));
        }
    }
    Ok(None)
}

/// Executes `LMOVE`, `RPOPLPUSH` and their blocking forms, which differ in their numbers of words.
pub(super) fn move_value(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (from, to, rest) = match &words[3..] {
        [from, to, rest @ ..] => (
            blocking::parse_end(from, ENDS)?,
            blocking::parse_end(to, ENDS)?,
            rest,
        ),
        rest => (Direction::Backward, Direction::Forward, rest),
    };
    let timeout_ms = rest
        .first()
        .map(|word| blocking::parse_timeout_ms(cx, word))
        .transpose()?;
    let mut list = List::open(cx, &words[1])?;
    let Some(value) = list.pop(cx, from, 1)?.pop() else {
        return if timeout_ms.is_some() && cx.session.may_block {
            blocking::wait(cx, words, &words[1..2], timeout_ms)
        } else {
            Ok(Reply::Null)
        };
    };
    if words[1] != words[2] {
        list.save(cx)?;
        list = List::open(cx, &words[2])?;
    }
    list.push(cx, to, &value)?;
    list.save(cx)?;
    Ok(Reply::Bulk(value))
}

pub(super) fn llen(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Ok(Reply::count(List::open(cx, &words[1])?.len()))
}

pub(super) fn lrange(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let first = parse_integer(&words[2])?;
    let last = parse_integer(&words[3])?;
    let list = List::open(cx, &words[1])?;
    list.range(
        cx,
        resolve_index_range(first, last, list.len()),
        Direction::Forward,
    )
    .map(Reply::strings)
}

pub(super) fn lindex(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let list = List::open(cx, &words[1])?;
    let index = if list.len() == 0 {
        0
    } else {
        parse_integer(&words[2])?
    };
    Ok(Reply::optional(
        list.range(
            cx,
            resolve_index_range(index, index, list.len()),
            Direction::Forward,
        )?
        .pop(),
    ))
}

pub(super) fn lset(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let mut list = List::open(cx, &words[1])?;
    ensure(list.len() > 0, "no such key")?;
    let index = parse_integer(&words[2])?;
    let position = resolve_index_range(index, index, list.len())
        .next()
        .ok_or_else(|| error("index out of range"))?;
    list.0.replace(cx, position, &words[3])?;
    list.save(cx)?;
    Ok(Reply::OK)
}

pub(super) fn ltrim(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let first = parse_integer(&words[2])?;
    let last = parse_integer(&words[3])?;
    let mut list = List::open(cx, &words[1])?;
    let kept = Some(resolve_index_range(first, last, list.len()))
        .filter(|kept| !kept.is_empty())
        .unwrap_or(0..0);
    list.0.remove(cx, kept.end..list.len())?;
    list.0.remove(cx, 0..kept.start)?;
    list.save(cx)?;
    Ok(Reply::OK)
}

pub(super) fn linsert(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let is_after = blocking::parse_end(&words[2], ["before", "after"])? == Direction::Backward;
    let mut list = List::open(cx, &words[1])?;
    let len = list.len();
    let Some(pivot) = list
        .search(cx, &words[3], 0..len, Direction::Forward, 1)?
        .pop()
    else {
        return Ok(Reply::Integer(if len == 0 { 0 } else { -1 }));
    };
    list.insert(cx, pivot + u64::from(is_after), &words[4])?;
    list.save(cx)?;
    Ok(Reply::count(len + 1))
}

pub(super) fn lrem(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let count = parse_integer(&words[2])?;
    let mut list = List::open(cx, &words[1])?;
    let mut positions = list.search(
        cx,
        &words[3],
        0..list.len(),
        direction(count),
        zero_as_unlimited(count.unsigned_abs()),
    )?;
    if count >= 0 {
        positions.reverse();
    }
    for run in positions.chunk_by(|higher, lower| *higher == lower + 1) {
        list.0.remove(cx, run[run.len() - 1]..run[0] + 1)?;
    }
    list.save(cx)?;
    Ok(Reply::count(positions.len() as u64))
}

pub(super) fn lpos(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut rank, mut count, mut examined) = (1, None, 0);
    let mut options = Options(&words[3..]);
    while let Some(name) = options.name() {
        match &*name {
            "rank" => rank = negatable_integer(options.value()?)?,
            "count" => {
                count = Some(integer_at_least(
                    options.value()?,
                    0,
                    "COUNT can't be negative",
                )?)
            }
            "maxlen" => {
                examined = integer_at_least(options.value()?, 0, "MAXLEN can't be negative")?
            }
            _ => return Err(syntax_error()),
        }
        ensure(
            rank != 0,
            "RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
             negative to start from the end of the list",
        )?;
    }
    let list = List::open(cx, &words[1])?;
    let range = direction(rank).window(0..list.len(), 0, zero_as_unlimited(examined));
    let skipped = rank.unsigned_abs() - 1;
    let found = list.search(
        cx,
        &words[2],
        range,
        direction(rank),
        skipped.saturating_add(count.map_or(1, zero_as_unlimited)),
    )?;
    let mut found = found.into_iter().skip(skipped as usize).map(Reply::count);
    Ok(match count {
        Some(_) => Reply::Array(found.collect()),
        None => found.next().unwrap_or(Reply::Null),
    })
}

fn direction(sign: i64) -> Direction {
    if sign < 0 {
        Direction::Backward
    } else {
        Direction::Forward
    }
}
