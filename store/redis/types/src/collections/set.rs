//! Sets: entries named `0 hash member`, without values.

use std::ops::Range;

use bytes::Bytes;
use tinykv_command::value::CollectionKind;

use super::{HASHED_PREFIX_LEN, ORDERED_LEN_MAX, checked_member, hashed_name};
use crate::context::Context;
use crate::failure::Outcome;
use crate::tree::{Direction, Tree};
use crate::{number, sort};

/// A set.
pub(crate) struct Set(pub(crate) Tree);

impl Set {
    pub(crate) fn open(cx: &mut Context<'_>, key: &Bytes) -> Outcome<Set> {
        cx.tree(key, CollectionKind::Set).map(Set)
    }

    pub(crate) fn save(self, cx: &mut Context<'_>) -> Outcome<()> {
        cx.save(self.0)
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.len()
    }

    pub(crate) fn contains(&self, cx: &mut Context<'_>, member: &[u8]) -> Outcome<bool> {
        Ok(self.0.find(cx, &hashed_name(member))?.1.is_some())
    }

    /// Returns the members at some positions, in the order of their hashes.
    pub(crate) fn range(&self, cx: &mut Context<'_>, range: Range<u64>) -> Outcome<Vec<Bytes>> {
        let mut members = Vec::new();
        self.0
            .visit(cx, range, Direction::Forward, &mut |cx, _, entry| {
                members.push(self.0.read(cx, entry.name, HASHED_PREFIX_LEN)?);
                Ok(true)
            })?;
        Ok(members)
    }

    /// Returns all members, [in Redis's order](sort_like_intset) if it has one.
    pub(crate) fn all(&self, cx: &mut Context<'_>) -> Outcome<Vec<Bytes>> {
        self.range(cx, 0..self.len()).map(sort_like_intset)
    }

    /// Adds a member. Returns whether it is new.
    pub(crate) fn insert(&mut self, cx: &mut Context<'_>, member: &[u8]) -> Outcome<bool> {
        let name = hashed_name(member);
        let (position, None) = self.0.find(cx, &name)? else {
            return Ok(false);
        };
        self.0.insert(cx, position, &name, &[])?;
        Ok(true)
    }

    /// Removes a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, cx: &mut Context<'_>, member: &[u8]) -> Outcome<bool> {
        self.0.delete(cx, &hashed_name(member))
    }

    /// Checks all entries.
    pub(crate) fn check(&self, cx: &mut Context<'_>) -> Outcome<()> {
        self.0.visit(
            cx,
            0..self.len(),
            Direction::Forward,
            &mut |cx, _, entry| {
                checked_member(cx, &self.0, entry)?;
                self.0.expect(cx, entry.value.len == 0)?;
                Ok(true)
            },
        )
    }
}

/// Sorts a few members that are all integers, as Redis's `intset` encoding does.
pub(crate) fn sort_like_intset(members: Vec<Bytes>) -> Vec<Bytes> {
    let integers = members
        .iter()
        .take(ORDERED_LEN_MAX)
        .map_while(|member| Some((number::parse(member)?, member)));
    let mut integers: Vec<(i64, &Bytes)> = integers.collect();
    if integers.len() < members.len() {
        return members;
    }
    sort::by(&mut integers, |left, right| left.0.cmp(&right.0));
    integers
        .iter()
        .map(|(_, member)| Bytes::clone(member))
        .collect()
}
