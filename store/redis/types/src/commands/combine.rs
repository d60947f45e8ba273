//! Unions, intersections and differences of sets and sorted sets.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_command::value::CollectionKind;

use super::arguments::{
    Options, integer_at_least, keyword, parse_float_or, parse_integer, zero_as_unlimited,
};
use super::{sets, sorted_sets};
use crate::collections::set;
use crate::collections::set::Set;
use crate::collections::sorted_set::to_ordered;
use crate::collections::sorted_set::{ScoredMember, SortedSet};
use crate::context::Context;
use crate::failure::{Outcome, SYNTAX, ensure, error, syntax_error};
use crate::reply::Reply;
use crate::sort;

const NEGATIVE_LIMIT: &str = "LIMIT can't be negative";

/// The way in which inputs are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Union,
    Inter,
    Diff,
}

/// The use of the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Output {
    Return,
    Store,
    Count,
}

/// An operand. The members of a plain set have the score 1.
enum Input {
    Plain(Set),
    Sorted(SortedSet),
}

struct Combination {
    operation: Operation,
    /// The operands with their weights; at least one.
    inputs: Vec<(Input, f64)>,
    aggregate: fn(f64, f64) -> f64,
    /// The number of members at which an intersection ends.
    limit: u64,
}

impl Input {
    fn len(&self) -> u64 {
        match self {
            Input::Plain(set) => set.len(),
            Input::Sorted(set) => set.len(),
        }
    }

    /// Returns a member by its position. All inputs have the same order, which keeps look-ups local.
    fn at(&self, cx: &mut Context<'_>, position: u64) -> Outcome<ScoredMember> {
        let range = position..position + 1;
        let found = match self {
            Input::Plain(set) => set.range(cx, range)?.pop().map(|member| (member, 1.0)),
            Input::Sorted(set) => set.hashed_range(cx, range)?.pop(),
        };
        Ok(found.expect("a range has an element for each position"))
    }

    fn score(&self, cx: &mut Context<'_>, member: &[u8]) -> Outcome<Option<f64>> {
        match self {
            Input::Plain(set) => Ok(set.contains(cx, member)?.then_some(1.0)),
            Input::Sorted(set) => set.score(cx, member),
        }
    }
}

impl Combination {
    /// Opens the keys, which must be sets or of `kind`.
    fn open(
        cx: &mut Context<'_>,
        keys: &[Bytes],
        operation: Operation,
        kind: CollectionKind,
    ) -> Outcome<Combination> {
        let mut inputs = Vec::new();
        for word in keys {
            cx.meter.charge_for_command(size_of::<Input>())?;
            let key = cx.key(word)?;
            let input = if kind == CollectionKind::SortedSet && cx.kind(key)? == Some(kind) {
                Input::Sorted(SortedSet::open(cx, word)?)
            } else {
                Input::Plain(Set::open(cx, word)?)
            };
            inputs.push((input, 1.0));
        }
        Ok(Combination {
            operation,
            inputs,
            aggregate: sum,
            limit: u64::MAX,
        })
    }

    fn evaluate(mut self, cx: &mut Context<'_>) -> Outcome<Vec<ScoredMember>> {
        if self.operation != Operation::Diff {
            // Redis adds scores in this order too, so that sums are rounded alike.
            sort::by(&mut self.inputs, |left, right| {
                left.0.len().cmp(&right.0.len())
            });
        }
        match self.operation {
            Operation::Union => self.unite(cx),
            _ => self.filter(cx),
        }
    }

    fn unite(&self, cx: &mut Context<'_>) -> Outcome<Vec<ScoredMember>> {
        let (mut members, mut indexes) = (Vec::<ScoredMember>::new(), BTreeMap::new());
        for (input, weight) in &self.inputs {
            for position in 0..input.len() {
                let mark = cx.meter.mark();
                let (member, score) = input.at(cx, position)?;
                let score = nan_to_zero(score * weight);
                cx.meter.charge_for_command(0)?;
                cx.meter.charge_search(members.len(), member.len())?;
                let index = *indexes.entry(member.clone()).or_insert(members.len());
                if let Some((_, total)) = members.get_mut(index) {
                    *total = (self.aggregate)(*total, score);
                    cx.meter.release(mark);
                } else {
                    members.push((member, score));
                }
            }
        }
        Ok(members)
    }

    /// Returns the members of the first input that are in all others, or in none for a difference.
    fn filter(&self, cx: &mut Context<'_>) -> Outcome<Vec<ScoredMember>> {
        let ((first, weight), mut members) = (&self.inputs[0], Vec::new());
        'members: for position in 0..first.len() {
            let mark = cx.meter.mark();
            let (member, score) = first.at(cx, position)?;
            let mut total = nan_to_zero(score * weight);
            for (other, weight) in &self.inputs[1..] {
                match (other.score(cx, &member)?, self.operation) {
                    (Some(score), Operation::Inter) => {
                        total = (self.aggregate)(total, score * weight)
                    }
                    (None, Operation::Diff) => {}
                    _ => {
                        cx.meter.release(mark);
                        continue 'members;
                    }
                }
            }
            members.push((member, total));
            if members.len() as u64 == self.limit {
                break;
            }
        }
        Ok(members)
    }
}

pub(super) fn sets(
    cx: &mut Context<'_>,
    words: &[Bytes],
    operation: Operation,
    output: Output,
) -> Outcome {
    let keys = &words[1 + usize::from(output == Output::Store)..];
    let members = Combination::open(cx, keys, operation, CollectionKind::Set)?.evaluate(cx)?;
    if output == Output::Return {
        return Ok(sets::reply(set::sort_like_intset(
            members.into_iter().map(|(member, _)| member).collect(),
        )));
    }
    let mut set = Set(cx.replace_with_empty_tree(&words[1], CollectionKind::Set)?);
    for (member, _) in &members {
        set.insert(cx, member)?;
    }
    set.save(cx)?;
    Ok(Reply::count(members.len() as u64))
}

pub(super) fn sintercard(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let count = integer_at_least(&words[1], 1, "numkeys should be greater than 0")?;
    let (mut options, mut limit) = (Options(&words[2..]), u64::MAX);
    let keys = options
        .0
        .split_off(..count as usize)
        .ok_or_else(|| error("Number of keys can't be greater than number of args"))?;
    while let Some(name) = options.name() {
        ensure(name == "limit", SYNTAX)?;
        limit = zero_as_unlimited(integer_at_least(options.value()?, 0, NEGATIVE_LIMIT)?);
    }
    let combination = Combination::open(cx, keys, Operation::Inter, CollectionKind::Set)?;
    Ok(Reply::count(
        Combination {
            limit,
            ..combination
        }
        .evaluate(cx)?
        .len() as u64,
    ))
}

pub(super) fn sorted(
    cx: &mut Context<'_>,
    words: &[Bytes],
    operation: Operation,
    output: Output,
) -> Outcome {
    let mut options = Options(&words[1 + usize::from(output == Output::Store)..]);
    let count @ 1.. = parse_integer(options.value()?)? else {
        return Err(error(&format!(
            "at least 1 input key is needed for '{}' command",
            keyword(&words[0])
        )));
    };
    let keys = options
        .0
        .split_off(..count as usize)
        .ok_or_else(syntax_error)?;
    let mut combination = Combination::open(cx, keys, operation, CollectionKind::SortedSet)?;
    let (is_weighted, mut has_scores) = (
        operation != Operation::Diff && output != Output::Count,
        false,
    );
    while let Some(name) = options.name() {
        match &*name {
            "weights" if is_weighted && options.0.len() >= keys.len() => {
                for (_, weight) in &mut combination.inputs {
                    *weight = parse_float_or(options.value()?, "weight value is not a float")?;
                }
            }
            "aggregate" if is_weighted => {
                combination.aggregate = match &*keyword(options.value()?) {
                    "sum" => sum,
                    "min" => |total, score| if score < total { score } else { total },
                    "max" => |total, score| if score > total { score } else { total },
                    _ => return Err(syntax_error()),
                };
            }
            "withscores" if output == Output::Return => has_scores = true,
            "limit" if output == Output::Count => {
                combination.limit =
                    zero_as_unlimited(integer_at_least(options.value()?, 0, NEGATIVE_LIMIT)?)
            }
            _ => return Err(syntax_error()),
        }
    }
    let mut members = combination.evaluate(cx)?;
    match output {
        Output::Count => Ok(Reply::count(members.len() as u64)),
        Output::Store => sorted_sets::store(cx, &words[1], &members),
        Output::Return => {
            cx.meter.charge_sort(
                members.len(),
                members.iter().map(|(member, _)| member.len()).sum(),
            )?;
            sort::by(&mut members, |left, right| {
                (to_ordered(left.1), &left.0).cmp(&(to_ordered(right.1), &right.0))
            });
            let layout = has_scores.then_some(cx.session.protocol);
            sorted_sets::reply(cx, members, layout)
        }
    }
}

fn sum(total: f64, score: f64) -> f64 {
    nan_to_zero(total + score)
}

fn nan_to_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
