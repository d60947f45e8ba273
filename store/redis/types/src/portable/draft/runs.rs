//! The sorted runs of an external merge sort, stored in trees that are accessed only by position.

use std::cmp::Ordering;
use std::ops::Range;

use crate::context::Context;
use crate::failure::Outcome;
use crate::tree::{Handle, OwnedEntry, Tree};
use crate::{sort, varint};

/// A sequence of runs. Names ascend strictly within each, so a single run is an ordinary tree.
pub(super) struct Runs {
    /// The entries of all runs.
    pub(super) entries: Tree,
    /// One entry for each run, whose value is the run's first position.
    pub(super) starts: Tree,
}

/// The bytes that a step may still process. The last entry may exceed them.
pub(super) struct Allowance(pub(super) usize);

/// The next entry of each run, with the run's index. The lowest name comes last, and among equal names the
/// earliest run.
type Fronts = Vec<(Handle, usize)>;

impl Allowance {
    /// Accounts for an entry of `len` bytes.
    pub(super) fn spend(&mut self, len: usize) {
        const OVERHEAD_BYTES: usize = 32;
        self.0 = self.0.saturating_sub(OVERHEAD_BYTES + len);
    }
}

impl Runs {
    pub(super) fn count(&self) -> u64 {
        self.starts.len()
    }

    /// Adds entries in any order, to the last run if they all follow it. Of equal names, the last one stays.
    pub(super) fn push(
        &mut self,
        cx: &mut Context<'_>,
        mut entries: Vec<OwnedEntry>,
    ) -> Outcome<()> {
        entries.reverse();
        sort::by(&mut entries, |left, right| left.0.cmp(&right.0));
        entries.dedup_by(|next, kept| next.0 == kept.0);
        let (Some((first, _)), len) = (entries.first(), self.entries.len()) else {
            return Ok(());
        };
        let follows = len > 0 && {
            let last = self.entries.at(cx, len - 1)?;
            self.entries.compare(cx, last.entry().name, first)?.is_lt()
        };
        if !follows {
            let start = varint::join(&[len], &[]);
            self.starts.insert(cx, self.count(), &[], &start)?;
        }
        self.entries.append(cx, &entries)
    }

    /// Returns the positions of a run.
    pub(super) fn positions(&self, cx: &mut Context<'_>, run: u64) -> Outcome<Range<u64>> {
        Ok(self.start(cx, run)?..self.start(cx, run + 1)?)
    }

    /// Returns the lowest entries of some runs in order, and removes their positions from `unread`. Of equal
    /// names, that of the latest run stays.
    pub(super) fn merge(
        &self,
        cx: &mut Context<'_>,
        unread: &mut Vec<Range<u64>>,
        allowance: &mut Allowance,
    ) -> Outcome<Vec<OwnedEntry>> {
        let (mut fronts, mut merged) = (Fronts::new(), Vec::new());
        for run in 0..unread.len() {
            self.add_front(cx, &mut fronts, unread, run)?;
        }
        while allowance.0 > 0
            && let Some((lowest, run)) = fronts.pop()
        {
            let entry = lowest.entry();
            allowance.spend(entry.name.len + entry.value.len);
            let is_replaced = match fronts.last() {
                Some((next, _)) => self.compare(cx, &lowest, next)?.is_eq(),
                None => false,
            };
            if !is_replaced {
                let name = self.entries.read(cx, entry.name, 0)?;
                merged.push((name, self.entries.read(cx, entry.value, 0)?));
            }
            unread[run].start += 1;
            self.add_front(cx, &mut fronts, unread, run)?;
        }
        unread.retain(|positions| !positions.is_empty());
        Ok(merged)
    }

    fn start(&self, cx: &mut Context<'_>, run: u64) -> Outcome<u64> {
        if run == self.count() {
            return Ok(self.entries.len());
        }
        let found = self.starts.at(cx, run)?;
        self.starts
            .require(cx, varint::take(&mut found.entry().value.inline))
    }

    fn add_front(
        &self,
        cx: &mut Context<'_>,
        fronts: &mut Fronts,
        unread: &[Range<u64>],
        run: usize,
    ) -> Outcome<()> {
        if unread[run].is_empty() {
            return Ok(());
        }
        let front = self.entries.at(cx, unread[run].start)?;
        let (mut low, mut high) = (0, fronts.len());
        while low < high {
            let middle = low.midpoint(high);
            let (other, other_run) = &fronts[middle];
            match self.compare(cx, &front, other)?.then(run.cmp(other_run)) {
                Ordering::Less => low = middle + 1,
                _ => high = middle,
            }
        }
        fronts.insert(low, (front, run));
        Ok(())
    }

    /// Compares two names. Reads their pages only if the inline bytes do not decide.
    fn compare(&self, cx: &mut Context<'_>, left: &Handle, right: &Handle) -> Outcome<Ordering> {
        let (left, right) = (left.entry().name, right.entry().name);
        let common = left.inline.len().min(right.inline.len());
        match left.inline[..common].cmp(&right.inline[..common]) {
            Ordering::Equal => {
                let right = self.entries.read(cx, right, 0)?;
                self.entries.compare(cx, left, &right)
            }
            order => Ok(order),
        }
    }
}
