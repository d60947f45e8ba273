//! Pops from the first of several keys, and the waits of blocking commands.

use bytes::Bytes;

use super::arguments::{Options, integer_at_least, keyword, parse_float_or};
use crate::context::Context;
use crate::failure::{Outcome, SYNTAX, ensure, syntax_error};
use crate::reply::Reply;
use crate::tree::Direction;
use crate::unit::Blocked;

/// The arguments of `LMPOP`, `ZMPOP` and their blocking forms.
pub(super) struct MultiPop<'a> {
    pub(super) keys: &'a [Bytes],
    pub(super) end: Direction,
    pub(super) count: u64,
    /// `None` if the command does not block.
    pub(super) timeout_ms: Option<u64>,
}

impl<'a> MultiPop<'a> {
    /// Parses the command, given the names of the two ends.
    pub(super) fn parse(
        cx: &Context<'_>,
        words: &'a [Bytes],
        ends: [&str; 2],
    ) -> Outcome<MultiPop<'a>> {
        let is_blocking = words[0][0].eq_ignore_ascii_case(&b'b');
        let mut options = Options(&words[1 + usize::from(is_blocking)..]);
        let key_count = integer_at_least(options.value()?, 1, "numkeys should be greater than 0")?;
        let Some(keys) = options.0.split_off(..key_count as usize) else {
            return Err(syntax_error());
        };
        let (end, mut count) = (parse_end(options.value()?, ends)?, None);
        while let Some(name) = options.name() {
            ensure(name == "count" && count.is_none(), SYNTAX)?;
            count = Some(integer_at_least(
                options.value()?,
                1,
                "count should be greater than 0",
            )?);
        }
        let timeout_ms = is_blocking
            .then(|| parse_timeout_ms(cx, &words[1]))
            .transpose()?;
        Ok(MultiPop {
            keys,
            end,
            count: count.unwrap_or(1),
            timeout_ms,
        })
    }
}

/// Parses the name of an end of a collection.
pub(super) fn parse_end(word: &[u8], [first, last]: [&str; 2]) -> Outcome<Direction> {
    match keyword(word) {
        name if name == first => Ok(Direction::Forward),
        name if name == last => Ok(Direction::Backward),
        _ => Err(syntax_error()),
    }
}

/// Parses a timeout in seconds, and returns milliseconds.
pub(super) fn parse_timeout_ms(cx: &Context<'_>, word: &[u8]) -> Outcome<u64> {
    let seconds = parse_float_or(word, "timeout is not a float or out of range")?;
    checked_timeout(cx, (seconds * 1000.0).ceil() as i64)
}

pub(super) fn checked_timeout(cx: &Context<'_>, ms: i64) -> Outcome<u64> {
    ensure(ms >= 0, "timeout is negative")?;
    ensure(
        ms.checked_add(cx.unix_ms(cx.state.now)).is_some(),
        "timeout is out of range",
    )?;
    Ok(ms.unsigned_abs())
}

/// Ends a command that found nothing. The unit is blocked if there is a timeout and it may block.
pub(super) fn wait(
    cx: &mut Context<'_>,
    retry: &[Bytes],
    keys: &[Bytes],
    timeout_ms: Option<u64>,
) -> Outcome {
    if let Some(timeout_ms) = timeout_ms
        && cx.session.may_block
    {
        let mut checks = Vec::new();
        for word in keys {
            let key = cx.key(word)?;
            checks.push(cx.observe(key)?);
        }
        // A stream's entry is for all readers, and for one consumer of every group.
        let is_exclusive = !keyword(&retry[0]).starts_with("xread");
        cx.session.blocked = Some(Blocked {
            keys: checks,
            is_exclusive,
            timeout_ms,
            retry: retry.to_vec(),
        });
    }
    Ok(Reply::NullArray)
}
