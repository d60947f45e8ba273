//! Sorts slices of any type with one instance of the sorting code, which is slow to compile.

use std::cmp::Ordering;

/// Sorts items. Equal ones keep their order.
pub(crate) fn by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let mut sources = permutation(items.len(), &|left, right| {
        compare(&items[left], &items[right])
    });
    for start in 0..items.len() {
        let mut at = start;
        while sources[at] != start {
            items.swap(at, sources[at]);
            at = std::mem::replace(&mut sources[at], at);
        }
        sources[at] = at;
    }
}

/// Returns the indexes below `len` in sorted order.
#[inline(never)]
fn permutation(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indexes: Vec<usize> = (0..len).collect();
    indexes.sort_by(|left, right| compare(*left, *right));
    indexes
}
