//! Commands on sorted sets whose scores are [positions](crate::geo).

pub(super) mod search;

use bytes::Bytes;

use super::arguments::{NOT_A_FLOAT, keyword, parse_float_or};
use super::sorted_sets::{self, FRACTION_WORK};
use crate::collections::sorted_set::SortedSet;
use crate::context::Context;
use crate::failure::{Outcome, SYNTAX, ensure, error, syntax_error};
use crate::geo::Point;
use crate::reply::{Protocol, Reply};

/// The work of converting between a score and a position, and of measuring a distance.
const POINT_WORK: u64 = 200;

pub(super) fn geoadd(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let flags = words[2..].iter().map(|word| keyword(word));
    let flags = flags.take_while(|flag| ["nx", "xx", "ch"].contains(&&**flag));
    let has = |name| flags.clone().any(|flag| flag == name);
    ensure(!(has("nx") && has("xx")), SYNTAX)?;
    let (head, rest) = words.split_at(2 + flags.count());
    let (places, []) = rest.as_chunks() else {
        return Err(syntax_error());
    };
    cx.meter.charge_for_command(size_of_val(words))?;
    let mut zadd = head.to_vec();
    for [longitude, latitude, member] in places {
        cx.meter.spend(POINT_WORK)?;
        let score = parse_point(longitude, latitude)?.score();
        zadd.extend([score.to_string().into(), member.clone()]);
    }
    sorted_sets::zadd(cx, &zadd)
}

pub(super) fn geodist(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    ensure(words.len() <= 5, SYNTAX)?;
    let unit_m = words.get(4).map_or(Ok(1.0), |word| parse_unit_m(word))?;
    let set = SortedSet::open(cx, &words[1])?;
    match (locate(cx, &set, &words[2])?, locate(cx, &set, &words[3])?) {
        (Some(from), Some(to)) => distance_reply(cx, from.distance_m(to) / unit_m),
        _ => Ok(Reply::Null),
    }
}

pub(super) fn geohash(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (set, mut replies) = (SortedSet::open(cx, &words[1])?, Vec::new());
    for member in &words[2..] {
        let point = locate(cx, &set, member)?;
        replies.push(Reply::optional(point.map(|it| it.geohash().into())));
    }
    Ok(Reply::Array(replies))
}

pub(super) fn geopos(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (set, mut replies) = (SortedSet::open(cx, &words[1])?, Vec::new());
    for member in &words[2..] {
        let point = locate(cx, &set, member)?;
        replies.push(point.map_or(Ok(Reply::NullArray), |it| point_reply(cx, it))?);
    }
    Ok(Reply::Array(replies))
}

/// Returns a member's position, and charges for a reply about it.
fn locate(cx: &mut Context<'_>, set: &SortedSet, member: &[u8]) -> Outcome<Option<Point>> {
    cx.meter.spend(POINT_WORK)?;
    cx.meter.charge_for_command(0)?;
    Ok(set.score(cx, member)?.map(Point::from_score))
}

fn parse_point(longitude: &[u8], latitude: &[u8]) -> Outcome<Point> {
    let longitude = parse_float_or(longitude, NOT_A_FLOAT)?;
    let latitude = parse_float_or(latitude, NOT_A_FLOAT)?;
    let point = Some(Point {
        longitude,
        latitude,
    })
    .filter(|it| it.is_valid());
    point.ok_or_else(|| {
        error(&format!(
            "invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        ))
    })
}

fn parse_unit_m(word: &[u8]) -> Outcome<f64> {
    match &*keyword(word) {
        "m" => Ok(1.0),
        "km" => Ok(1_000.0),
        "ft" => Ok(0.3048),
        "mi" => Ok(1_609.34),
        _ => Err(error("unsupported unit provided. please use M, KM, FT, MI")),
    }
}

fn distance_reply(cx: &mut Context<'_>, distance: f64) -> Outcome {
    Ok(Reply::Bulk(print(cx, distance, 4)?.into()))
}

fn point_reply(cx: &mut Context<'_>, point: Point) -> Outcome {
    let mut coordinate = |degrees| -> Outcome {
        let text = print(cx, degrees, 17)?;
        Ok(match cx.session.protocol {
            Protocol::Resp2 => Reply::text(text.trim_end_matches('0').trim_end_matches('.')),
            Protocol::Resp3 => Reply::Double(text.parse().expect("a number was printed")),
        })
    };
    Ok(Reply::pair(
        coordinate(point.longitude)?,
        coordinate(point.latitude)?,
    ))
}

/// Prints a number, and charges for its reply.
fn print(cx: &mut Context<'_>, number: f64, decimals: usize) -> Outcome<String> {
    let text = format!("{number:.decimals$}");
    cx.meter.spend(FRACTION_WORK)?;
    cx.meter
        .charge_for_command(size_of::<Reply>() + text.len())?;
    Ok(text)
}
