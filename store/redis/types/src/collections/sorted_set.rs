//! Sorted sets, with two entries for each member.
//!
//! ```text
//! 0 hash member   → the score's bits with their bytes reversed, which keeps round numbers short
//! 1 score member  → nothing
//! ```

use std::ops::Range;

use bytes::Bytes;
use tinykv_command::value::CollectionKind;

use super::{HASHED_PREFIX_LEN, checked_member, hashed_name, numbered_name, parse_numbered_name};
use crate::context::Context;
use crate::failure::Outcome;
use crate::tree::{Direction, Entry, Tree};
use crate::varint;

const SIGN: u64 = 1 << 63;

/// A sorted set. Scores are never NaN, and negative zero is stored as zero.
pub(crate) struct SortedSet(pub(crate) Tree);

/// A member with its score.
pub(crate) type ScoredMember = (Bytes, f64);

/// The side of equal elements on which a range ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Before,
    After,
}

impl SortedSet {
    pub(crate) fn open(cx: &mut Context<'_>, key: &Bytes) -> Outcome<SortedSet> {
        cx.tree(key, CollectionKind::SortedSet).map(SortedSet)
    }

    pub(crate) fn save(self, cx: &mut Context<'_>) -> Outcome<()> {
        cx.save(self.0)
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.len() / 2
    }

    pub(crate) fn score(&self, cx: &mut Context<'_>, member: &[u8]) -> Outcome<Option<f64>> {
        let (_, found) = self.0.find(cx, &hashed_name(member))?;
        found
            .map(|found| self.score_of(cx, found.entry()))
            .transpose()
    }

    /// Returns the rank of a member that has this score.
    pub(crate) fn rank(&self, cx: &mut Context<'_>, member: &[u8], score: f64) -> Outcome<u64> {
        let rank = self.rank_of_name(cx, &numbered_name(to_ordered(score), member))?;
        self.0.require(cx, (rank < self.len()).then_some(rank))
    }

    /// Returns the number of members up to one side of a score.
    pub(crate) fn rank_of_score(
        &self,
        cx: &mut Context<'_>,
        score: f64,
        side: Side,
    ) -> Outcome<u64> {
        match (score, side) {
            (f64::NEG_INFINITY, Side::Before) => Ok(0),
            (f64::INFINITY, Side::After) => Ok(self.len()),
            _ => self.rank_of_name(
                cx,
                &numbered_name(to_ordered(score) + u64::from(side == Side::After), &[]),
            ),
        }
    }

    /// Returns the number of members up to one side of `bound`, provided that members ascend with rank.
    pub(crate) fn rank_of_member(
        &self,
        cx: &mut Context<'_>,
        bound: &[u8],
        side: Side,
    ) -> Outcome<u64> {
        let (mut low, mut high, mark) = (0, self.len(), cx.meter.mark());
        // With one score, as Redis requires for such ranges, one descent finds the bound.
        if let Some(score) = self.common_score(cx)? {
            let mut name = numbered_name(score, bound);
            name.extend((side == Side::After).then_some(0));
            return self.rank_of_name(cx, &name);
        }
        while low < high {
            let middle = low.midpoint(high);
            let found = self.0.at(cx, self.len() + middle)?;
            let (_, member) = parse_numbered_name(cx, &self.0, found.entry())?;
            if member < bound || (side == Side::After && member == bound) {
                low = middle + 1;
            } else {
                high = middle;
            }
            cx.meter.release(mark);
        }
        Ok(low)
    }

    /// Returns the members with some ranks.
    pub(crate) fn range(
        &self,
        cx: &mut Context<'_>,
        ranks: Range<u64>,
        direction: Direction,
    ) -> Outcome<Vec<ScoredMember>> {
        let mut members = Vec::new();
        self.0.visit(
            cx,
            self.len() + ranks.start..self.len() + ranks.end,
            direction,
            &mut |cx, _, entry| {
                let (ordered, member) = parse_numbered_name(cx, &self.0, entry)?;
                let score = from_ordered(ordered);
                self.0.expect(cx, !score.is_nan())?;
                members.push((member, score));
                Ok(true)
            },
        )?;
        Ok(members)
    }

    /// Returns the members at some positions in the order of their hashes.
    pub(crate) fn hashed_range(
        &self,
        cx: &mut Context<'_>,
        range: Range<u64>,
    ) -> Outcome<Vec<ScoredMember>> {
        let mut members = Vec::new();
        self.0
            .visit(cx, range, Direction::Forward, &mut |cx, _, entry| {
                members.push((
                    self.0.read(cx, entry.name, HASHED_PREFIX_LEN)?,
                    self.score_of(cx, entry)?,
                ));
                Ok(true)
            })?;
        Ok(members)
    }

    /// Adds a member, or changes its score.
    pub(crate) fn insert(
        &mut self,
        cx: &mut Context<'_>,
        member: &[u8],
        score: f64,
    ) -> Outcome<()> {
        let name = hashed_name(member);
        let value = stored_score(score);
        let (position, found) = self.0.find(cx, &name)?;
        match found
            .map(|found| self.score_of(cx, found.entry()))
            .transpose()?
        {
            Some(old) => {
                self.0.replace(cx, position, &value)?;
                self.remove_entry(cx, &numbered_name(to_ordered(old), member))?;
            }
            None => self.0.insert(cx, position, &name, &value)?,
        }
        self.0
            .put(cx, &numbered_name(to_ordered(score), member), &[])
    }

    /// Removes a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, cx: &mut Context<'_>, member: &[u8]) -> Outcome<bool> {
        let (position, found) = self.0.find(cx, &hashed_name(member))?;
        let Some(score) = found
            .map(|found| self.score_of(cx, found.entry()))
            .transpose()?
        else {
            return Ok(false);
        };
        self.0.remove(cx, position..position + 1)?;
        self.remove_entry(cx, &numbered_name(to_ordered(score), member))?;
        Ok(true)
    }

    /// Removes the members with some ranks.
    pub(crate) fn remove_range(&mut self, cx: &mut Context<'_>, ranks: Range<u64>) -> Outcome<()> {
        let (len, count) = (self.len(), ranks.end - ranks.start);
        // Each member lies in another leaf of the hashed section, so keeping a few is cheaper than
        // removing many.
        if count > (len - count) * 4 {
            let mut kept = self.range(cx, 0..ranks.start, Direction::Forward)?;
            kept.append(&mut self.range(cx, ranks.end..len, Direction::Forward)?);
            self.0.remove(cx, 0..self.0.len())?;
            return kept
                .iter()
                .try_for_each(|(member, score)| self.insert(cx, member, *score));
        }
        let members = self.range(cx, ranks.clone(), Direction::Forward)?;
        self.0.remove(cx, len + ranks.start..len + ranks.end)?;
        members
            .iter()
            .try_for_each(|(member, _)| self.remove_entry(cx, &hashed_name(member)))
    }

    /// Checks that both sections have the same members and scores.
    pub(crate) fn check(&self, cx: &mut Context<'_>) -> Outcome<()> {
        self.0.expect(cx, self.0.len().is_multiple_of(2))?;
        self.0.visit(
            cx,
            0..self.len(),
            Direction::Forward,
            &mut |cx, _, entry| {
                let (member, score) = (
                    checked_member(cx, &self.0, entry)?,
                    self.score_of(cx, entry)?,
                );
                let (_, found) = self
                    .0
                    .find(cx, &numbered_name(to_ordered(score), &member))?;
                self.0.require(cx, found.map(|_| true))
            },
        )
    }

    /// Returns the [ordered](to_ordered) score of all members, if they have the same.
    fn common_score(&self, cx: &mut Context<'_>) -> Outcome<Option<u64>> {
        let Some(last_rank) = self.len().checked_sub(1) else {
            return Ok(None);
        };
        let mut score_at = |rank| {
            let found = self.0.at(cx, self.len() + rank)?;
            let score = found
                .entry()
                .name
                .inline
                .get(1..)
                .and_then(<[u8]>::first_chunk);
            self.0.require(cx, score.copied().map(u64::from_be_bytes))
        };
        let (first, last) = (score_at(0)?, score_at(last_rank)?);
        Ok((first == last).then_some(first))
    }

    pub(crate) fn score_of(&self, cx: &Context<'_>, mut entry: Entry<'_>) -> Outcome<f64> {
        let score =
            varint::take(&mut entry.value.inline).map(|bits| f64::from_bits(bits.swap_bytes()));
        self.0.require(cx, score.filter(|score| !score.is_nan()))
    }

    fn rank_of_name(&self, cx: &mut Context<'_>, name: &[u8]) -> Outcome<u64> {
        let rank = self.0.rank(cx, name)?.checked_sub(self.len());
        self.0.require(cx, rank.filter(|rank| *rank <= self.len()))
    }

    fn remove_entry(&mut self, cx: &mut Context<'_>, name: &[u8]) -> Outcome<()> {
        let existed = self.0.delete(cx, name)?;
        self.0.expect(cx, existed)
    }
}

/// Returns a member's value in the hashed section.
pub(crate) fn stored_score(score: f64) -> Vec<u8> {
    varint::join(&[(score + 0.0).to_bits().swap_bytes()], &[])
}

/// Maps scores to integers of the same order.
pub(crate) fn to_ordered(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

fn from_ordered(ordered: u64) -> f64 {
    f64::from_bits(if ordered & SIGN == 0 {
        !ordered
    } else {
        ordered ^ SIGN
    })
}
