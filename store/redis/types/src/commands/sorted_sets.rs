//! Commands that add, find and pop members of sorted sets.

use bytes::Bytes;
use tinykv_command::value::CollectionKind;

use super::arguments::{NOT_A_FLOAT, parse_float_or, pop_count};
use super::blocking::{self, MultiPop};
use crate::collections::sorted_set::{ScoredMember, SortedSet};
use crate::context::Context;
use crate::failure::{Outcome, ensure, syntax_error};
use crate::reply::{Protocol, Reply};
use crate::tree::Direction;

/// The work of printing a score that is not an integer.
pub(super) const FRACTION_WORK: u64 = 400;

/// The options of `ZADD`.
pub(super) const ADD_FLAGS: [&[u8]; 6] = [b"nx", b"xx", b"gt", b"lt", b"ch", b"incr"];

/// Executes `ZADD` and `ZINCRBY`.
pub(super) fn zadd(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut given, mut rest) = ([false; ADD_FLAGS.len()], &words[2..]);
    while let [word, after @ ..] = rest
        && let Some(index) = ADD_FLAGS
            .iter()
            .position(|flag| word.eq_ignore_ascii_case(flag))
    {
        (given[index], rest) = (true, after);
    }
    let [nx, xx, gt, lt, counts_changed, increments] = given;
    let increments = increments || words[0].eq_ignore_ascii_case(b"zincrby");
    let (members @ [_, ..], []) = rest.as_chunks() else {
        return Err(syntax_error());
    };
    ensure(
        !(nx && xx),
        "XX and NX options at the same time are not compatible",
    )?;
    ensure(
        u8::from(nx) + u8::from(gt) + u8::from(lt) <= 1,
        "GT, LT, and/or NX options at the same time are not compatible",
    )?;
    ensure(
        !increments || members.len() == 1,
        "INCR option supports a single increment-element pair",
    )?;
    let mut scores = Vec::new();
    for [score, _] in members {
        scores.push(parse_float_or(score, NOT_A_FLOAT)?);
    }
    let (mut set, mut count, mut latest) = (SortedSet::open(cx, &words[1])?, 0, None);
    for ([_, member], mut score) in members.iter().zip(scores) {
        let old = set.score(cx, member)?;
        if (nx && old.is_some()) || (xx && old.is_none()) {
            continue;
        }
        if let Some(old) = old {
            if increments {
                score += old;
                ensure(!score.is_nan(), "resulting score is not a number (NaN)")?;
            }
            if (gt && score <= old) || (lt && score >= old) {
                continue;
            }
        }
        latest = Some(score);
        if old != latest {
            set.insert(cx, member, score)?;
            count += u64::from(counts_changed || old.is_none());
        }
    }
    set.save(cx)?;
    Ok(if increments {
        latest.map_or(Reply::Null, Reply::Double)
    } else {
        Reply::count(count)
    })
}

pub(super) fn zrem(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut set, mut removed) = (SortedSet::open(cx, &words[1])?, 0);
    for member in &words[2..] {
        removed += u64::from(set.remove(cx, member)?);
    }
    set.save(cx)?;
    Ok(Reply::count(removed))
}

pub(super) fn zcard(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Ok(Reply::count(SortedSet::open(cx, &words[1])?.len()))
}

pub(super) fn zscore(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Ok(SortedSet::open(cx, &words[1])?
        .score(cx, &words[2])?
        .map_or(Reply::Null, Reply::Double))
}

pub(super) fn zmscore(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (set, mut scores) = (SortedSet::open(cx, &words[1])?, Vec::new());
    for member in &words[2..] {
        scores.push(set.score(cx, member)?.map_or(Reply::Null, Reply::Double));
    }
    Ok(Reply::Array(scores))
}

pub(super) fn rank(cx: &mut Context<'_>, words: &[Bytes], direction: Direction) -> Outcome {
    let set = SortedSet::open(cx, &words[1])?;
    let Some(score) = set.score(cx, &words[2])? else {
        return Ok(Reply::Null);
    };
    let rank = set.rank(cx, &words[2], score)?;
    Ok(Reply::count(direction.window(0..set.len(), rank, 1).start))
}

pub(super) fn pop(cx: &mut Context<'_>, words: &[Bytes], end: Direction) -> Outcome {
    let count = pop_count(words)?;
    let layout = count.map_or(Protocol::Resp2, |_| cx.session.protocol);
    match pop_first(cx, &words[1..2], end, count.unwrap_or(1))? {
        Some((_, members)) => reply(cx, members, Some(layout)),
        None => Ok(Reply::EMPTY),
    }
}

pub(super) fn blocking_pop(cx: &mut Context<'_>, words: &[Bytes], end: Direction) -> Outcome {
    let (keys, timeout_ms) = (
        &words[1..words.len() - 1],
        blocking::parse_timeout_ms(cx, &words[words.len() - 1])?,
    );
    match pop_first(cx, keys, end, 1)?.and_then(|(key, mut members)| Some((key, members.pop()?))) {
        Some((key, (member, score))) => Ok(Reply::Array(vec![
            key,
            Reply::Bulk(member),
            Reply::Double(score),
        ])),
        None => blocking::wait(cx, words, keys, Some(timeout_ms)),
    }
}

pub(super) fn multi_pop(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let pop = MultiPop::parse(cx, words, ["min", "max"])?;
    match pop_first(cx, pop.keys, pop.end, pop.count)? {
        Some((key, members)) => Ok(Reply::pair(key, reply(cx, members, Some(Protocol::Resp3))?)),
        None => blocking::wait(cx, words, pop.keys, pop.timeout_ms),
    }
}

/// Pops from the first key that exists, and returns it with the members.
fn pop_first(
    cx: &mut Context<'_>,
    keys: &[Bytes],
    end: Direction,
    count: u64,
) -> Outcome<Option<(Reply, Vec<ScoredMember>)>> {
    for key in keys {
        let mut set = SortedSet::open(cx, key)?;
        if set.len() > 0 {
            let ranks = end.window(0..set.len(), 0, count);
            let members = set.range(cx, ranks.clone(), end)?;
            set.remove_range(cx, ranks)?;
            set.save(cx)?;
            return Ok(Some((Reply::Bulk(key.clone()), members)));
        }
    }
    Ok(None)
}

/// Replaces a key by a sorted set of distinct members, and replies with their number.
pub(super) fn store(cx: &mut Context<'_>, key: &Bytes, members: &[ScoredMember]) -> Outcome {
    let mut set = SortedSet(cx.replace_with_empty_tree(key, CollectionKind::SortedSet)?);
    for (member, score) in members {
        set.insert(cx, member, *score)?;
    }
    set.save(cx)?;
    Ok(Reply::count(members.len() as u64))
}

/// Replies with members alone, or with their scores in the [layout of a protocol](Reply::pairs).
pub(super) fn reply(
    cx: &mut Context<'_>,
    members: Vec<ScoredMember>,
    layout: Option<Protocol>,
) -> Outcome {
    let Some(layout) = layout else {
        return Ok(Reply::Array(
            members
                .into_iter()
                .map(|(member, _)| Reply::Bulk(member))
                .collect(),
        ));
    };
    let mut pairs = Vec::new();
    for (member, score) in members {
        cx.meter.charge_for_command(0)?;
        cx.meter.spend(if score == (score as i64) as f64 {
            0
        } else {
            FRACTION_WORK
        })?;
        pairs.push((Reply::Bulk(member), Reply::Double(score)));
    }
    Ok(Reply::pairs(pairs, layout))
}
