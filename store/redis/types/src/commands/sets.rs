//! Commands on the members of sets.

use bytes::Bytes;

use super::arguments::pop_count;
use crate::collections::set::Set;
use crate::context::Context;
use crate::failure::Outcome;
use crate::reply::Reply;

pub(super) fn sadd(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut set, mut added) = (Set::open(cx, &words[1])?, 0);
    for member in &words[2..] {
        added += u64::from(set.insert(cx, member)?);
    }
    set.save(cx)?;
    Ok(Reply::count(added))
}

pub(super) fn srem(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut set, mut removed) = (Set::open(cx, &words[1])?, 0);
    for member in &words[2..] {
        removed += u64::from(set.remove(cx, member)?);
    }
    set.save(cx)?;
    Ok(Reply::count(removed))
}

pub(super) fn smove(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let mut from = Set::open(cx, &words[1])?;
    if from.len() == 0 || words[1] == words[2] {
        return from.contains(cx, &words[3]).map(Reply::flag);
    }
    let mut to = Set::open(cx, &words[2])?;
    let moves = from.remove(cx, &words[3])?;
    if moves {
        to.insert(cx, &words[3])?;
        from.save(cx)?;
        to.save(cx)?;
    }
    Ok(Reply::flag(moves))
}

pub(super) fn scard(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Ok(Reply::count(Set::open(cx, &words[1])?.len()))
}

pub(super) fn sismember(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Set::open(cx, &words[1])?
        .contains(cx, &words[2])
        .map(Reply::flag)
}

pub(super) fn smismember(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (set, mut flags) = (Set::open(cx, &words[1])?, Vec::new());
    for member in &words[2..] {
        flags.push(Reply::flag(set.contains(cx, member)?));
    }
    Ok(Reply::Array(flags))
}

pub(super) fn smembers(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Set::open(cx, &words[1])?.all(cx).map(reply)
}

pub(super) fn spop(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let count = pop_count(words)?;
    let (mut set, mut members) = (Set::open(cx, &words[1])?, Vec::new());
    if count >= Some(set.len()) {
        members = set.all(cx)?;
        set.0.remove(cx, 0..set.len())?;
    }
    for _ in 0..count.unwrap_or(1).min(set.len()) {
        let position = cx.state.random.below(set.len());
        members.append(&mut set.range(cx, position..position + 1)?);
        set.0.remove(cx, position..position + 1)?;
    }
    set.save(cx)?;
    Ok(match count {
        Some(_) => reply(members),
        None => Reply::optional(members.pop()),
    })
}

pub(super) fn reply(members: Vec<Bytes>) -> Reply {
    Reply::Set(members.into_iter().map(Reply::Bulk).collect())
}
