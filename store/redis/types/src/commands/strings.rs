//! Commands on strings.

use std::ops::Range;

use bytes::Bytes;
use tinykv_command::decimal::{self, DecimalError};
use tinykv_command::value::PlacementTime;

use super::arguments::{
    NOT_A_FLOAT, NOT_AN_INTEGER, Options, pairs, parse_integer, parse_integer_or,
    resolve_index_range,
};
use super::expiry::TimeFormat;
use crate::context::Context;
use crate::failure::{Outcome, SYNTAX, ensure, error, syntax_error};
use crate::reply::Reply;
use crate::{lcs, number};

/// The options of `SET` and `GETEX`.
#[derive(Default)]
struct SetOptions<'a> {
    /// `XX` or `NX`.
    must_exist: Option<bool>,
    returns_old: bool,
    /// `KEEPTTL` or `PERSIST`, which reverse what the command does to the expiry.
    has_expiry_flag: bool,
    expiry: Option<(TimeFormat, &'a Bytes)>,
}

impl<'a> SetOptions<'a> {
    /// Parses an expiry and any of `flags`.
    fn parse(words: &'a [Bytes], flags: &[&str]) -> Outcome<SetOptions<'a>> {
        let (mut parsed, mut options) = (SetOptions::default(), Options(words));
        while let Some(name) = options.name() {
            if let Some(timing) = TimeFormat::from_option(&name) {
                ensure(
                    parsed.expiry.is_none_or(|(earlier, _)| earlier == timing),
                    SYNTAX,
                )?;
                parsed.expiry = Some((timing, options.value()?));
                continue;
            }
            ensure(flags.contains(&&*name), SYNTAX)?;
            match &*name {
                "nx" | "xx" => ensure(
                    parsed.must_exist.replace(name == "xx") != Some(name == "nx"),
                    SYNTAX,
                )?,
                "get" => parsed.returns_old = true,
                _ => parsed.has_expiry_flag = true,
            }
        }
        ensure(!(parsed.has_expiry_flag && parsed.expiry.is_some()), SYNTAX)?;
        Ok(parsed)
    }

    fn expires_at(&self, cx: &Context<'_>, words: &[Bytes]) -> Outcome<Option<PlacementTime>> {
        self.expiry
            .map(|(timing, word)| timing.parse_positive(cx, words, word))
            .transpose()
    }
}

/// Returns the string of a key, or an empty one if the key is missing.
pub(super) fn read(cx: &mut Context<'_>, word: &Bytes) -> Outcome<Bytes> {
    let key = cx.key(word)?;
    Ok(cx.string(key)?.unwrap_or_default())
}

pub(super) fn get(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let key = cx.key(&words[1])?;
    cx.string(key).map(Reply::optional)
}

pub(super) fn mget(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let mut values = Vec::new();
    for word in &words[1..] {
        let key = cx.key(word)?;
        values.push(Reply::optional(cx.string_or_none(key)?));
    }
    Ok(Reply::Array(values))
}

pub(super) fn set(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let options = SetOptions::parse(&words[3..], &["nx", "xx", "get", "keepttl"])?;
    let mut expires_at = options.expires_at(cx, words)?;
    let key = cx.key(&words[1])?;
    let old = options.returns_old.then(|| get(cx, words)).transpose()?;
    if options.must_exist == Some(!cx.exists(key)?) {
        return Ok(old.unwrap_or(Reply::Null));
    }
    if options.has_expiry_flag {
        expires_at = cx.expiry(key)?;
    }
    cx.set_string(key, words[2].clone(), expires_at)?;
    Ok(old.unwrap_or(Reply::OK))
}

pub(super) fn setex(cx: &mut Context<'_>, words: &[Bytes], timing: TimeFormat) -> Outcome {
    let expires_at = timing.parse_positive(cx, words, &words[2])?;
    let key = cx.key(&words[1])?;
    cx.set_string(key, words[3].clone(), Some(expires_at))?;
    Ok(Reply::OK)
}

pub(super) fn mset(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    for [word, value] in pairs(words, 1)? {
        let key = cx.key(word)?;
        cx.set_string(key, value.clone(), None)?;
    }
    Ok(Reply::OK)
}

pub(super) fn msetnx(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    for [word, _] in pairs(words, 1)? {
        let key = cx.key(word)?;
        if cx.exists(key)? {
            return Ok(Reply::Integer(0));
        }
    }
    mset(cx, words)?;
    Ok(Reply::Integer(1))
}

pub(super) fn getset(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let old = get(cx, words)?;
    mset(cx, words)?;
    Ok(old)
}

pub(super) fn getdel(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let key = cx.key(&words[1])?;
    let old = cx.string(key)?;
    cx.delete(key)?;
    Ok(Reply::optional(old))
}

pub(super) fn getex(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let options = SetOptions::parse(&words[2..], &["persist"])?;
    let key = cx.key(&words[1])?;
    let Some(value) = cx.string(key)? else {
        return Ok(Reply::Null);
    };
    let expires_at = options.expires_at(cx, words)?;
    if expires_at.is_some() || (options.has_expiry_flag && cx.expiry(key)?.is_some()) {
        cx.set_expiry(key, expires_at)?;
    }
    Ok(Reply::Bulk(value))
}

pub(super) fn strlen(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let key = cx.key(&words[1])?;
    Ok(Reply::count(cx.string_len(key)?.unwrap_or(0)))
}

pub(super) fn getrange(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (first, last) = (parse_integer(&words[2])?, parse_integer(&words[3])?);
    let key = cx.key(&words[1])?;
    let range = if last < first && first < 0 {
        0..0
    } else {
        resolve_byte_range(first, last, cx.string_len(key)?.unwrap_or(0))
    };
    cx.substring(key, range).map(Reply::Bulk)
}

/// Like [`resolve_index_range`], but an end before the string means its first position.
pub(super) fn resolve_byte_range(first: i64, last: i64, len: u64) -> Range<u64> {
    resolve_index_range(first, last.max(-(len as i64)), len)
}

pub(super) fn append(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let key = cx.key(&words[1])?;
    let len = cx.string_len(key)?.unwrap_or(0);
    cx.overwrite(key, len, &words[2]).map(Reply::count)
}

pub(super) fn setrange(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let offset =
        u64::try_from(parse_integer(&words[2])?).map_err(|_| error("offset is out of range"))?;
    if words[3].is_empty() {
        return strlen(cx, words);
    }
    let key = cx.key(&words[1])?;
    cx.overwrite(key, offset, &words[3]).map(Reply::count)
}

/// Executes `INCR` and `INCRBY`, or with a `sign` of -1 `DECR` and `DECRBY`.
pub(super) fn increment(cx: &mut Context<'_>, words: &[Bytes], sign: i64) -> Outcome {
    let amount = words.get(2).map_or(Ok(1), |word| parse_integer(word))?;
    let delta = amount
        .checked_mul(sign)
        .ok_or_else(|| error("decrement would overflow"))?;
    let key = cx.key(&words[1])?;
    let sum = add_integer(cx.string(key)?.as_deref(), delta, NOT_AN_INTEGER)?;
    let expires_at = cx.expiry(key)?;
    cx.set_string(key, sum.to_string().into(), expires_at)?;
    Ok(Reply::Integer(sum))
}

/// Adds to a stored integer. Fails with `malformed` if it is none.
pub(super) fn add_integer(old: Option<&[u8]>, delta: i64, malformed: &str) -> Outcome<i64> {
    let sum = parse_integer_or(old.unwrap_or(b"0"), malformed)?.checked_add(delta);
    sum.ok_or_else(|| error("increment or decrement would overflow"))
}

pub(super) fn incrbyfloat(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let key = cx.key(&words[1])?;
    let (old, expires_at) = (cx.string(key)?, cx.expiry(key)?);
    let sum = add_decimal(old.as_deref(), &words[2], NOT_A_FLOAT)?;
    cx.set_string(key, sum.clone(), expires_at)?;
    Ok(Reply::Bulk(sum))
}

/// Adds to a stored decimal number. Fails with `malformed` if it is none.
pub(super) fn add_decimal(old: Option<&[u8]>, delta: &[u8], malformed: &str) -> Outcome<Bytes> {
    let old = old.unwrap_or(b"0");
    let are_finite = [is_finite(old, malformed)?, is_finite(delta, NOT_A_FLOAT)?];
    ensure(
        are_finite == [true; 2],
        "increment would produce NaN or Infinity",
    )?;
    let sum = decimal::add(old, delta)
        .map_err(|_| error("the sum would have more than 21 digits before its point"))?;
    Ok(sum.into())
}

/// Tells a decimal number from infinity. Fails with `malformed` for anything else.
pub(super) fn is_finite(text: &[u8], malformed: &str) -> Outcome<bool> {
    /// The length from which Redis does not parse a number.
    const TEXT_BYTES_LIMIT: usize = 5 << 10;
    ensure(text.len() < TEXT_BYTES_LIMIT, malformed)?;
    let is_decimal = decimal::add(text, b"0") != Err(DecimalError::Malformed);
    ensure(
        is_decimal || number::parse_float(text).is_some_and(f64::is_infinite),
        malformed,
    )?;
    Ok(is_decimal)
}

pub(super) fn lcs(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    for word in &words[1..3] {
        let key = cx.key(word)?;
        ensure(
            cx.kind(key)?.is_none(),
            "The specified keys must contain string values",
        )?;
    }
    let (mut wanted, mut options) = (lcs::LcsOptions::default(), Options(&words[3..]));
    while let Some(name) = options.name() {
        match &*name {
            "idx" => wanted.matches = true,
            "len" => wanted.length = true,
            "withmatchlen" => wanted.match_lengths = true,
            "minmatchlen" => {
                wanted.match_length_min = parse_integer(options.value()?)?.max(0) as usize
            }
            _ => return Err(syntax_error()),
        }
    }
    ensure(
        !(wanted.matches && wanted.length),
        "If you want both the length and indexes, please just use IDX.",
    )?;
    let (left, right) = (read(cx, &words[1])?, read(cx, &words[2])?);
    if let cells @ ..=lcs::CELLS_MAX = (left.len() + 1).saturating_mul(right.len() + 1) {
        cx.meter.charge_for_command(cells * size_of::<u32>())?;
        cx.meter.spend(2 * cells as u64)?;
    }
    Ok(lcs::answer(&left, &right, wanted))
}
