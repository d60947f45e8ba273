//! Lists: entries without names, ordered only by position.

use std::ops::Range;

use bytes::Bytes;
use tinykv_command::value::CollectionKind;

use crate::context::Context;
use crate::failure::Outcome;
use crate::tree::{Direction, Tree};

/// A list. [`Direction::Forward`] names its left end.
pub(crate) struct List(pub(crate) Tree);

impl List {
    pub(crate) fn open(cx: &mut Context<'_>, key: &Bytes) -> Outcome<List> {
        cx.tree(key, CollectionKind::List).map(List)
    }

    pub(crate) fn save(self, cx: &mut Context<'_>) -> Outcome<()> {
        cx.save(self.0)
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.len()
    }

    pub(crate) fn range(
        &self,
        cx: &mut Context<'_>,
        range: Range<u64>,
        direction: Direction,
    ) -> Outcome<Vec<Bytes>> {
        let mut values = Vec::new();
        self.0.visit(cx, range, direction, &mut |cx, _, entry| {
            values.push(self.0.read(cx, entry.value, 0)?);
            Ok(true)
        })?;
        Ok(values)
    }

    /// Returns the positions of the first `count` occurrences of a value; `count` is at least 1.
    pub(crate) fn search(
        &self,
        cx: &mut Context<'_>,
        value: &[u8],
        range: Range<u64>,
        direction: Direction,
        count: u64,
    ) -> Outcome<Vec<u64>> {
        let mut positions = Vec::new();
        self.0
            .visit(cx, range, direction, &mut |cx, position, entry| {
                if entry.value.len == value.len() && self.0.compare(cx, entry.value, value)?.is_eq()
                {
                    cx.meter.charge_for_command(0)?;
                    positions.push(position);
                }
                Ok((positions.len() as u64) < count)
            })?;
        Ok(positions)
    }

    pub(crate) fn insert(
        &mut self,
        cx: &mut Context<'_>,
        position: u64,
        value: &[u8],
    ) -> Outcome<()> {
        self.0.insert(cx, position, &[], value)
    }

    pub(crate) fn push(
        &mut self,
        cx: &mut Context<'_>,
        end: Direction,
        value: &[u8],
    ) -> Outcome<()> {
        self.insert(cx, end.window(0..self.len(), 0, 0).start, value)
    }

    /// Removes and returns up to `count` values.
    pub(crate) fn pop(
        &mut self,
        cx: &mut Context<'_>,
        end: Direction,
        count: u64,
    ) -> Outcome<Vec<Bytes>> {
        let range = end.window(0..self.len(), 0, count);
        let values = self.range(cx, range.clone(), end)?;
        self.0.remove(cx, range)?;
        Ok(values)
    }
}
