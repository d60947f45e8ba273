//! Commands that read and set the expiry of keys.

use bytes::Bytes;
use tinykv_command::value::PlacementTime;

use super::arguments::{excerpt, keyword, parse_integer};
use crate::context::Context;
use crate::failure::{Failure, Outcome, ensure, error};
use crate::reply::Reply;

/// The meaning of a time in a command or a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimeFormat {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

impl TimeFormat {
    /// Returns the timing that an option of `SET` names.
    pub(super) fn from_option(name: &str) -> Option<TimeFormat> {
        match name {
            "ex" => Some(TimeFormat::Seconds),
            "px" => Some(TimeFormat::Millis),
            "exat" => Some(TimeFormat::UnixSeconds),
            "pxat" => Some(TimeFormat::UnixMillis),
            _ => None,
        }
    }

    /// Returns the length of the unit in milliseconds.
    pub(super) fn unit_ms(self) -> i64 {
        if matches!(self, TimeFormat::Seconds | TimeFormat::UnixSeconds) {
            1000
        } else {
            1
        }
    }

    /// Converts an argument to a time. Returns `None` on overflow.
    pub(super) fn resolve(self, cx: &Context<'_>, number: i64) -> Option<PlacementTime> {
        // A Unix time needs the clock too, because it may have passed.
        let (ms, now) = (number.checked_mul(self.unit_ms())?, cx.now());
        match self {
            TimeFormat::Seconds | TimeFormat::Millis => ms
                .checked_add_unsigned(now.0)
                .map(|time| PlacementTime(time.max(0) as u64)),
            _ if ms <= 0 => Some(PlacementTime(0)),
            _ => Some(cx.session.times.to_placement(ms as u64)),
        }
    }

    /// Parses an argument that must be positive.
    pub(super) fn parse_positive(
        self,
        cx: &Context<'_>,
        words: &[Bytes],
        word: &[u8],
    ) -> Outcome<PlacementTime> {
        let number = parse_integer(word)?;
        self.resolve(cx, number)
            .filter(|_| number > 0)
            .ok_or_else(|| invalid_time(words))
    }

    /// Converts a time to the number in a reply, after adding `rounding_ms`.
    pub(super) fn to_reply_number(
        self,
        cx: &Context<'_>,
        time: PlacementTime,
        rounding_ms: i64,
    ) -> i64 {
        let ms = match self {
            TimeFormat::Seconds | TimeFormat::Millis => {
                i64::try_from(time.0.saturating_sub(cx.now().0)).unwrap_or(i64::MAX)
            }
            _ => cx.unix_ms(time),
        };
        ms.saturating_add(rounding_ms) / self.unit_ms()
    }
}

/// The names of the conditions under which an expiry is set.
pub(super) const CONDITIONS: [&str; 4] = ["nx", "xx", "gt", "lt"];

/// Returns whether one of the [`CONDITIONS`] holds.
pub(super) fn condition_holds(
    condition: &str,
    old: Option<PlacementTime>,
    new: PlacementTime,
) -> bool {
    match condition {
        "nx" => old.is_none(),
        "xx" => old.is_some(),
        "gt" => old.is_some_and(|old| new > old),
        _ => old.is_none_or(|old| new < old),
    }
}

pub(super) fn invalid_time(words: &[Bytes]) -> Box<Failure> {
    error(&format!(
        "invalid expire time in '{}' command",
        keyword(&words[0])
    ))
}

pub(super) fn expire(cx: &mut Context<'_>, words: &[Bytes], timing: TimeFormat) -> Outcome {
    let mut given = [false; CONDITIONS.len()];
    for word in &words[3..] {
        let index = CONDITIONS
            .iter()
            .position(|name| word.eq_ignore_ascii_case(name.as_bytes()));
        given[index.ok_or_else(|| error(&format!("Unsupported option {}", excerpt(word))))?] = true;
    }
    let [nx, xx, gt, lt] = given;
    ensure(
        !(nx && (xx || gt || lt)),
        "NX and XX, GT or LT options at the same time are not compatible",
    )?;
    ensure(
        !(gt && lt),
        "GT and LT options at the same time are not compatible",
    )?;
    let new = timing
        .resolve(cx, parse_integer(&words[2])?)
        .ok_or_else(|| invalid_time(words))?;
    let key = cx.key(&words[1])?;
    let old = cx.expiry(key)?;
    let applies = cx.exists(key)?
        && CONDITIONS
            .iter()
            .zip(given)
            .all(|(name, is_given)| !is_given || condition_holds(name, old, new));
    if applies {
        cx.set_expiry(key, Some(new))?;
    }
    Ok(Reply::flag(applies))
}

pub(super) fn ttl(cx: &mut Context<'_>, words: &[Bytes], timing: TimeFormat) -> Outcome {
    let key = cx.key(&words[1])?;
    Ok(Reply::Integer(match cx.expiry(key)? {
        Some(time) => timing.to_reply_number(cx, time, timing.unit_ms() / 2),
        None if cx.exists(key)? => -1,
        None => -2,
    }))
}

pub(super) fn persist(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let key = cx.key(&words[1])?;
    let expires = cx.expiry(key)?.is_some();
    if expires {
        cx.set_expiry(key, None)?;
    }
    Ok(Reply::flag(expires))
}
