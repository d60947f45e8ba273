//! `SORT` and `SORT_RO`.

use bytes::Bytes;
use tinykv_command::value::CollectionKind;

use super::arguments::{Options, keyword, parse_integer};
use crate::collections::hash::{Columns, Hash};
use crate::collections::list::List;
use crate::collections::set::Set;
use crate::collections::sorted_set::SortedSet;
use crate::collections::sorted_set::to_ordered;
use crate::context::Context;
use crate::context::session::raw_key;
use crate::failure::{Outcome, error, syntax_error};
use crate::number::parse_lenient_float;
use crate::reply::Reply;
use crate::sort;
use crate::tree::Direction;

/// The options of a sort.
struct Sort<'a> {
    direction: Direction,
    is_alphabetic: bool,
    /// Whether a `BY` pattern without `*` was given.
    keeps_order: bool,
    by: Option<&'a Bytes>,
    gets: Vec<&'a Bytes>,
    skip: u64,
    count: u64,
    /// The index of the word after `STORE`.
    destination: Option<usize>,
}

impl<'a> Sort<'a> {
    fn parse(words: &'a [Bytes]) -> Outcome<Sort<'a>> {
        let mut sort = Sort {
            direction: Direction::Forward,
            is_alphabetic: false,
            keeps_order: false,
            by: None,
            gets: Vec::new(),
            skip: 0,
            count: u64::MAX,
            destination: None,
        };
        let mut options = Options(words.get(2..).unwrap_or_default());
        while let Some(name) = options.name() {
            match &*name {
                "asc" => sort.direction = Direction::Forward,
                "desc" => sort.direction = Direction::Backward,
                "alpha" => sort.is_alphabetic = true,
                "limit" if options.0.len() >= 2 => {
                    sort.skip = parse_integer(options.value()?)?.max(0) as u64;
                    sort.count = parse_integer(options.value()?)?
                        .try_into()
                        .unwrap_or(u64::MAX);
                }
                "store" if keyword(&words[0]) == "sort" => {
                    sort.destination = Some(words.len() - options.0.len());
                    options.value()?;
                }
                "by" => sort.keeps_order |= !sort.by.insert(options.value()?).contains(&b'*'),
                "get" => sort.gets.push(options.value()?),
                _ => return Err(syntax_error()),
            }
        }
        Ok(sort)
    }

    /// Returns the elements of a key in the wanted order, within the limit.
    fn elements(&mut self, cx: &mut Context<'_>, word: &Bytes) -> Outcome<Vec<Bytes>> {
        let key = cx.key(word)?;
        let needed = |len| {
            if self.keeps_order {
                self.direction.window(0..len, self.skip, self.count)
            } else {
                0..len
            }
        };
        let direction = if self.keeps_order {
            self.direction
        } else {
            Direction::Forward
        };
        let elements = match cx.kind(key)? {
            Some(CollectionKind::Set) => {
                if self.keeps_order {
                    // A set has no order to keep.
                    (self.keeps_order, self.is_alphabetic, self.by) = (false, true, None);
                }
                Set::open(cx, word)?.all(cx)?
            }
            Some(CollectionKind::SortedSet) => {
                let set = SortedSet::open(cx, word)?;
                set.range(cx, needed(set.len()), direction)?
                    .into_iter()
                    .map(|(member, _)| member)
                    .collect()
            }
            _ => {
                let list = List::open(cx, word)?;
                list.range(cx, needed(list.len()), direction)?
            }
        };
        if self.keeps_order {
            Ok(elements)
        } else {
            self.order(cx, elements)
        }
    }

    fn order(&self, cx: &mut Context<'_>, elements: Vec<Bytes>) -> Outcome<Vec<Bytes>> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for element in elements {
            let weight = match self.by {
                Some(pattern) => look_up(cx, pattern, &element)?,
                None => Some(element.clone()),
            };
            let text = weight.as_deref().unwrap_or_default();
            bytes += text.len().max(element.len());
            cx.meter.charge_for_command(0)?;
            cx.meter.spend(text.len() as u64)?;
            let rank = if self.is_alphabetic {
                (0, weight)
            } else {
                let score = parse_lenient_float(text)
                    .ok_or_else(|| error("One or more scores can't be converted into double"))?;
                (to_ordered(score), Some(element.clone()))
            };
            rows.push((rank, element));
        }
        cx.meter.charge_sort(rows.len(), bytes)?;
        sort::by(&mut rows, |(left, _), (right, _)| match self.direction {
            Direction::Forward => left.cmp(right),
            Direction::Backward => right.cmp(left),
        });
        let kept = Direction::Forward.window(0..rows.len() as u64, self.skip, self.count);
        Ok(kept.map(|index| rows[index as usize].1.clone()).collect())
    }
}

/// Returns the index of the key in which a sort stores its result.
pub(super) fn destination(words: &[Bytes]) -> Option<usize> {
    Sort::parse(words).ok()?.destination
}

pub(super) fn sort(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut sort, mut values) = (Sort::parse(words)?, Vec::new());
    for element in sort.elements(cx, &words[1])? {
        for pattern in &sort.gets {
            values.push(look_up(cx, pattern, &element)?);
        }
        if sort.gets.is_empty() {
            values.push(Some(element));
        }
    }
    let Some(at) = sort.destination else {
        return Ok(Reply::Array(
            values.into_iter().map(Reply::optional).collect(),
        ));
    };
    let mut list = List(cx.replace_with_empty_tree(&words[at], CollectionKind::List)?);
    for value in &values {
        list.push(
            cx,
            Direction::Backward,
            value.as_deref().unwrap_or_default(),
        )?;
    }
    list.save(cx)?;
    Ok(Reply::count(values.len() as u64))
}

/// Returns the string or the hash field that a pattern such as `user:*->name` names for an element.
fn look_up(cx: &mut Context<'_>, pattern: &Bytes, element: &Bytes) -> Outcome<Option<Bytes>> {
    cx.meter.charge_for_command(0)?;
    cx.meter.spend((pattern.len() + element.len()) as u64)?;
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
        return Ok((pattern == "#").then(|| element.clone()));
    };
    let arrow = pattern[star..]
        .windows(3)
        .position(|bytes| bytes.starts_with(b"->"))
        .map(|at| star + at);
    let word = [
        &pattern[..star],
        element,
        &pattern[star + 1..arrow.unwrap_or(pattern.len())],
    ]
    .concat()
    .into();
    // A key that cannot be stored is missing.
    let Ok(raw_key) = raw_key(cx.session.database, &word) else {
        return Ok(None);
    };
    let key = cx.raw_key(&raw_key)?;
    match arrow {
        None => cx.string_or_none(key),
        Some(arrow) if cx.kind(key)? == Some(CollectionKind::Hash) => {
            let field =
                Hash::open(cx, &word)?.get(cx, &pattern.slice(arrow + 2..), Columns::Values)?;
            Ok(field.map(|field| field.value))
        }
        Some(_) => Ok(None),
    }
}
