//! Commands that return random elements.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::arguments::{keyword, negatable_integer};
use crate::collections::hash::{Columns, Hash};
use crate::collections::set::Set;
use crate::collections::sorted_set::SortedSet;
use crate::context::Context;
use crate::failure::{Outcome, SYNTAX, ensure};
use crate::reply::Reply;

/// The arguments after the key.
struct Sample {
    /// The number of distinct elements, or if negative that of independent draws.
    count: Option<i64>,
    has_values: bool,
}

impl Sample {
    /// Parses the arguments, given the option that asks for values or scores.
    fn parse(words: &[Bytes], option: &str) -> Outcome<Sample> {
        let count = words
            .get(2)
            .map(|word| negatable_integer(word))
            .transpose()?;
        let has_values = words.len() > 3;
        if has_values {
            ensure(words.len() == 4 && keyword(&words[3]) == option, SYNTAX)?;
            ensure(
                count.map(i64::abs) <= Some(i64::MAX / 2),
                "value is out of range",
            )?;
        }
        Ok(Sample { count, has_values })
    }

    /// Draws positions below `len`.
    fn random_positions(&self, cx: &mut Context<'_>, len: u64) -> Outcome<Vec<u64>> {
        let count = self.count.unwrap_or(-1);
        let draws = if count < 0 && len > 0 {
            count.unsigned_abs()
        } else {
            count.unsigned_abs().min(len)
        };
        cx.meter
            .charge_for_command((draws as usize).saturating_mul(3 * size_of::<u64>()))?;
        // A Fisher-Yates shuffle that stores only the displaced positions.
        let (mut positions, mut displaced) = (Vec::new(), BTreeMap::new());
        for drawn in 0..draws {
            positions.push(if count < 0 {
                cx.state.random.below(len)
            } else {
                let chosen = drawn + cx.state.random.below(len - drawn);
                let first = displaced.get(&drawn).copied().unwrap_or(drawn);
                displaced.insert(chosen, first).unwrap_or(chosen)
            });
        }
        Ok(positions)
    }

    fn reply(&self, cx: &Context<'_>, mut elements: Vec<(Reply, Reply)>) -> Reply {
        match self.count {
            None => elements.pop().map_or(Reply::Null, |(name, _)| name),
            Some(_) if self.has_values => Reply::pairs(elements, cx.session.protocol),
            Some(_) => Reply::Array(elements.into_iter().map(|(name, _)| name).collect()),
        }
    }
}

pub(super) fn srandmember(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    ensure(words.len() <= 3, SYNTAX)?;
    let sample = Sample::parse(words, "")?;
    let (set, mut elements) = (Set::open(cx, &words[1])?, Vec::new());
    for position in sample.random_positions(cx, set.len())? {
        elements.push((
            Reply::optional(set.range(cx, position..position + 1)?.pop()),
            Reply::Null,
        ));
    }
    Ok(sample.reply(cx, elements))
}

pub(super) fn zrandmember(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let sample = Sample::parse(words, "withscores")?;
    let (set, mut elements) = (SortedSet::open(cx, &words[1])?, Vec::new());
    for position in sample.random_positions(cx, set.len())? {
        for (member, score) in set.hashed_range(cx, position..position + 1)? {
            elements.push((Reply::Bulk(member), Reply::Double(score)));
        }
    }
    Ok(sample.reply(cx, elements))
}

pub(super) fn hrandfield(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let sample = Sample::parse(words, "withvalues")?;
    let columns = if sample.has_values {
        Columns::Both
    } else {
        Columns::Names
    };
    let (hash, mut elements) = (Hash::open(cx, &words[1])?, Vec::new());
    let len = hash.len(cx)?;
    let mut positions = sample.random_positions(cx, len)?;
    hash.skip_expired(cx, &mut positions)?;
    for position in positions {
        for field in hash.range(cx, position..position + 1, columns)? {
            elements.push((Reply::Bulk(field.name), Reply::Bulk(field.value)));
        }
    }
    Ok(sample.reply(cx, elements))
}
