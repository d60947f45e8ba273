//! Splits a batch of keys into per-region requests.

use std::ops::Deref;

use bytes::Bytes;

use crate::routing::{Point, Route};

/// Maximum number of keys in one request.
pub const PART_KEYS_MAX: usize = 512;

/// Maximum size of one request, in bytes. A single larger item is sent alone.
pub const PART_BYTES_MAX: usize = 1 << 20;

/// The size at which a store ends its response to a read of keys. The remaining keys are requested again.
pub const READ_BYTES_MAX: u32 = 4 << 20;

/// A keyed item that is sent in batches.
pub trait Item {
    /// Returns the key by which the item is routed.
    fn key(&self) -> &Bytes;

    /// Returns the number of bytes that the item adds to a request.
    fn size(&self) -> usize;

    /// Returns the maximum number of such items in one request, and their maximum size.
    fn part_limits(&self) -> (usize, usize) {
        (PART_KEYS_MAX, PART_BYTES_MAX)
    }
}

/// A key and its value in a bulk load, whose requests are large enough to become tables.
pub(crate) struct LoadedPair(pub(crate) (Bytes, Bytes));

impl Item for LoadedPair {
    fn key(&self) -> &Bytes {
        self.0.key()
    }

    fn size(&self) -> usize {
        self.0.size()
    }

    fn part_limits(&self) -> (usize, usize) {
        (128 * PART_KEYS_MAX, 4 * PART_BYTES_MAX)
    }
}

impl Item for Bytes {
    fn key(&self) -> &Bytes {
        self
    }

    fn size(&self) -> usize {
        self.len()
    }
}

/// A key and its value.
impl Item for (Bytes, Bytes) {
    fn key(&self) -> &Bytes {
        &self.0
    }

    fn size(&self) -> usize {
        self.0.len() + self.1.len()
    }
}

/// A key, its value, and its time to live in milliseconds; 0 means no expiry.
impl Item for (Bytes, Bytes, u64) {
    fn key(&self) -> &Bytes {
        &self.0
    }

    fn size(&self) -> usize {
        self.0.len() + self.1.len()
    }
}

/// Returns how many leading items belong to the region and fit into one request. The items must be
/// sorted. Returns 0 if the first item is outside the region.
pub fn part_len<T: Item>(items: &[T], route: &Route) -> usize {
    let mut size = 0;
    let (keys_max, bytes_max) = items.first().map_or((0, 0), Item::part_limits);
    let fits = |(index, item): &(usize, &T)| {
        size += item.size();
        route.bounds().contains(item.key()) && (*index == 0 || size <= bytes_max)
    };
    items
        .iter()
        .take(keys_max)
        .enumerate()
        .take_while(fits)
        .count()
}

/// Sorts items by key and keeps only the last item for each key, as if they had been sent in order.
pub fn sort_and_deduplicate<T: Item>(items: Vec<T>) -> Vec<T> {
    let mut items = items;
    // The sort is stable, so the last item given for a key ends its run.
    items.sort_by(|one, two| one.key().cmp(two.key()));
    let mut kept: Vec<T> = Vec::with_capacity(items.len());
    for item in items {
        match kept.last_mut() {
            Some(last) if last.key() == item.key() => *last = item,
            _ => kept.push(item),
        }
    }
    kept
}

/// A cursor that divides a sorted batch into consecutive parts. Each part fits into one request on
/// its current route.
#[derive(Clone, Debug)]
pub struct Parts<S> {
    /// The batch.
    items: S,
    /// Number of finished items.
    done: usize,
    /// Number of further items in the last request.
    covered: usize,
}

impl<T: Item, S: Deref<Target = [T]>> Parts<S> {
    /// Creates a cursor at the start of a batch. The items must be sorted.
    pub fn new(items: S) -> Parts<S> {
        Parts {
            items,
            done: 0,
            covered: 0,
        }
    }

    /// Returns the routing point of the next request, or `None` if no items remain.
    pub fn point(&self) -> Option<Point> {
        let first = self.items.get(self.done)?;
        Some(Point::At(first.key().clone()))
    }

    /// Returns the items for a request on this route.
    pub fn part(&mut self, route: &Route) -> &[T] {
        let rest = &self.items[self.done..];
        self.covered = part_len(rest, route);
        &rest[..self.covered]
    }

    /// Leaves the last `count` items of the current request for the next one. The first item always counts
    /// as answered, so the batch ends.
    pub fn put_back(&mut self, count: usize) {
        self.covered -= count.min(self.covered.saturating_sub(1));
    }

    /// Finishes the current call, successful or not, and returns its items. If the call never sent
    /// a request, the deadline has passed and all remaining items are returned.
    pub fn take(&mut self) -> &[T] {
        let from = self.done;
        self.done = match std::mem::take(&mut self.covered) {
            0 => self.items.len(),
            covered => from + covered,
        };
        &self.items[from..self.done]
    }
}

#[cfg(test)]
mod tests;
