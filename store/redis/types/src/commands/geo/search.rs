//! `GEOSEARCH`, `GEOSEARCHSTORE`, and the older `GEORADIUS` commands.

use bytes::Bytes;

use super::{POINT_WORK, distance_reply, locate, parse_point, parse_unit_m, point_reply};
use crate::collections::sorted_set::{Side, SortedSet};
use crate::commands::arguments::{Options, excerpt, keyword, parse_float_or, parse_integer};
use crate::commands::sorted_sets;
use crate::context::Context;
use crate::failure::{Outcome, ensure, error, syntax_error};
use crate::geo::{Point, Shape};
use crate::reply::Reply;
use crate::sort;
use crate::tree::Direction::{self, Backward, Forward};

/// The number of candidates that are read at a time.
const BATCH_MEMBERS: u64 = 32;

/// The syntax of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Syntax {
    Radius,
    RadiusByMember,
    Search,
    SearchStore,
}

/// The arguments of a search.
#[derive(Default)]
struct Query<'a> {
    from_point: Option<Point>,
    /// The position of the member at the centre; any position if the key is missing.
    from_member: Option<Point>,
    shape: Option<Shape>,
    /// The unit of the distances in the result.
    unit_m: f64,
    /// The order by distance.
    order: Option<Direction>,
    count: Option<usize>,
    /// Whether the first `count` matches suffice, instead of the nearest or farthest.
    takes_any: bool,
    with_distance: bool,
    with_score: bool,
    with_point: bool,
    destination: Option<&'a Bytes>,
    /// Whether the destination gets distances as its scores.
    stores_distance: bool,
}

/// A member within the shape.
struct Match {
    member: Bytes,
    score: f64,
    /// The distance from the centre, in the query's unit.
    distance: f64,
}

/// Returns the index of the key in which `GEORADIUS` or `GEORADIUSBYMEMBER` stores its result.
pub(crate) fn destination(words: &[Bytes]) -> Option<usize> {
    let (mut found, mut rest) = (None, words.iter().enumerate().skip(5));
    while let Some((_, word)) = rest.next() {
        if matches!(&*keyword(word), "store" | "storedist") {
            found = rest.next().map(|(at, _)| at).or(found);
        }
    }
    found
}

pub(crate) fn search(cx: &mut Context<'_>, words: &[Bytes], syntax: Syntax) -> Outcome {
    let set = SortedSet::open(cx, &words[1 + usize::from(syntax == Syntax::SearchStore)])?;
    let query = Query::parse(cx, &set, words, syntax)?;
    let (centre, shape) = query.validate(&words[0], syntax)?;
    let mut matches = query.find(cx, &set, centre, shape)?;
    let nearest = (query.count.is_some() && !query.takes_any).then_some(Forward);
    if let Some(order) = query.order.or(nearest) {
        cx.meter.charge_sort(matches.len(), 0)?;
        sort::by(&mut matches, |one, other| match order {
            Forward => one.distance.total_cmp(&other.distance),
            Backward => other.distance.total_cmp(&one.distance),
        });
    }
    let matches = matches.into_iter().take(query.count.unwrap_or(usize::MAX));
    let Some(key) = query.destination else {
        let replies = matches.map(|it| query.reply(cx, it));
        return replies.collect::<Outcome<_>>().map(Reply::Array);
    };
    let scored = matches.map(|it| {
        if query.stores_distance {
            (it.member, it.distance)
        } else {
            (it.member, it.score)
        }
    });
    sorted_sets::store(cx, key, &Vec::from_iter(scored))
}

impl<'a> Query<'a> {
    fn parse(
        cx: &mut Context<'_>,
        set: &SortedSet,
        words: &'a [Bytes],
        syntax: Syntax,
    ) -> Outcome<Query<'a>> {
        let (mut query, mut options) = (Query::default(), Options(&words[2..]));
        match syntax {
            Syntax::Radius => {
                query.parse_point(&mut options)?;
                query.parse_circle(&mut options)?;
            }
            Syntax::RadiusByMember => {
                query.parse_member(cx, set, &mut options)?;
                match query.parse_circle(&mut options) {
                    // Redis ignores the radius if the key is missing.
                    Err(_) if set.len() == 0 => query.shape = Some(Shape::Circle { radius_m: 0.0 }),
                    parsed => parsed?,
                }
            }
            Syntax::Search => {}
            Syntax::SearchStore => (query.destination, options.0) = (Some(&words[1]), &words[3..]),
        }
        let is_search = matches!(syntax, Syntax::Search | Syntax::SearchStore);
        while let Some(name) = options.name() {
            match (&*name, query.shape) {
                ("withdist", _) => query.with_distance = true,
                ("withhash", _) => query.with_score = true,
                ("withcoord", _) => query.with_point = true,
                ("any", _) => query.takes_any = true,
                ("asc", _) => query.order = Some(Forward),
                ("desc", _) => query.order = Some(Backward),
                ("count", _) => {
                    let count = parse_integer(options.value()?)?;
                    ensure(count > 0, "COUNT must be > 0")?;
                    query.count = Some(count as usize);
                }
                ("store" | "storedist", _)
                    if !is_search && !keyword(&words[0]).ends_with("_ro") =>
                {
                    query.destination = Some(options.value()?);
                    query.stores_distance = name == "storedist";
                }
                _ if !is_search => return Err(syntax_error()),
                ("storedist", _) if syntax == Syntax::SearchStore => query.stores_distance = true,
                ("frommember", _) if query.from_point.is_none() => {
                    query.parse_member(cx, set, &mut options)?
                }
                ("fromlonlat", _) if query.from_member.is_none() => {
                    query.parse_point(&mut options)?
                }
                ("byradius", None | Some(Shape::Circle { .. })) => {
                    query.parse_circle(&mut options)?
                }
                ("bybox", None | Some(Shape::Box { .. })) => query.parse_box(&mut options)?,
                _ => return Err(syntax_error()),
            }
        }
        Ok(query)
    }

    fn parse_point(&mut self, options: &mut Options<'_>) -> Outcome<()> {
        self.from_point = Some(parse_point(options.value()?, options.value()?)?);
        Ok(())
    }

    fn parse_member(
        &mut self,
        cx: &mut Context<'_>,
        set: &SortedSet,
        options: &mut Options<'_>,
    ) -> Outcome<()> {
        let point = locate(cx, set, options.value()?)?;
        ensure(
            point.is_some() || set.len() == 0,
            "could not decode requested zset member",
        )?;
        self.from_member = Some(point.unwrap_or_default());
        Ok(())
    }

    fn parse_circle(&mut self, options: &mut Options<'_>) -> Outcome<()> {
        let (radius, unit) = (options.value()?, options.value()?);
        let radius = parse_float_or(radius, "need numeric radius")?;
        ensure(radius >= 0.0, "radius cannot be negative")?;
        self.unit_m = parse_unit_m(unit)?;
        self.shape = Some(Shape::Circle {
            radius_m: radius * self.unit_m,
        });
        Ok(())
    }

    fn parse_box(&mut self, options: &mut Options<'_>) -> Outcome<()> {
        let (width, height, unit) = (options.value()?, options.value()?, options.value()?);
        let width = parse_float_or(width, "need numeric width")?;
        let height = parse_float_or(height, "need numeric height")?;
        ensure(
            width.min(height) >= 0.0,
            "height or width cannot be negative",
        )?;
        self.unit_m = parse_unit_m(unit)?;
        self.shape = Some(Shape::Box {
            width_m: width * self.unit_m,
            height_m: height * self.unit_m,
        });
        Ok(())
    }

    /// Checks that the options fit together, and returns the centre and the shape.
    fn validate(&self, name: &[u8], syntax: Syntax) -> Outcome<(Point, Shape)> {
        if self.destination.is_some() && self.detail_count() > 0 {
            let subject = match syntax {
                Syntax::SearchStore => "GEOSEARCHSTORE",
                _ => "STORE option in GEORADIUS",
            };
            return Err(error(&format!(
                "{subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        let lacks = |options: &str| {
            error(&format!(
                "exactly one of {options} can be specified for {}",
                excerpt(name)
            ))
        };
        let centre = self.from_point.or(self.from_member);
        let centre = centre.ok_or_else(|| lacks("FROMMEMBER or FROMLONLAT"))?;
        let shape = self.shape.ok_or_else(|| lacks("BYRADIUS and BYBOX"))?;
        ensure(
            self.count.is_some() || !self.takes_any,
            "the ANY argument requires COUNT argument",
        )?;
        Ok((centre, shape))
    }

    /// Returns the matches cell by cell. Only they stay in memory.
    fn find(
        &self,
        cx: &mut Context<'_>,
        set: &SortedSet,
        centre: Point,
        shape: Shape,
    ) -> Outcome<Vec<Match>> {
        let mut matches = Vec::new();
        for scores in shape.cover(centre) {
            let start = set.rank_of_score(cx, scores.start as f64, Side::Before)?;
            let end = set.rank_of_score(cx, scores.end as f64, Side::Before)?;
            for first in (start..end).step_by(BATCH_MEMBERS as usize) {
                let mark = cx.meter.mark();
                let candidates = set.range(cx, first..end.min(first + BATCH_MEMBERS), Forward)?;
                cx.meter.release(mark);
                cx.meter.spend(POINT_WORK * candidates.len() as u64)?;
                for (member, score) in candidates {
                    let Some(distance_m) = shape.distance_within(centre, Point::from_score(score))
                    else {
                        continue;
                    };
                    cx.meter
                        .charge_for_command(size_of::<Match>() + member.len())?;
                    matches.push(Match {
                        member,
                        score,
                        distance: distance_m / self.unit_m,
                    });
                    if self.takes_any && self.count == Some(matches.len()) {
                        return Ok(matches);
                    }
                }
            }
        }
        Ok(matches)
    }

    fn reply(&self, cx: &mut Context<'_>, found: Match) -> Outcome {
        if self.detail_count() == 0 {
            return Ok(Reply::Bulk(found.member));
        }
        let mut items = Vec::with_capacity(1 + self.detail_count());
        cx.meter
            .charge_for_command(items.capacity() * size_of::<Reply>())?;
        items.push(Reply::Bulk(found.member));
        if self.with_distance {
            items.push(distance_reply(cx, found.distance)?);
        }
        if self.with_score {
            items.push(Reply::Integer(found.score as i64));
        }
        if self.with_point {
            items.push(point_reply(cx, Point::from_score(found.score))?);
        }
        Ok(Reply::Array(items))
    }

    /// Returns the number of items that follow each member in the reply.
    fn detail_count(&self) -> usize {
        usize::from(self.with_distance)
            + usize::from(self.with_score)
            + usize::from(self.with_point)
    }
}
