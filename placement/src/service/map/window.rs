//! The part of the regions that a map shows.
//!
//! A page names a window by its first region, so splits and merges elsewhere do not move it.

use serde::{Deserialize, Serialize};

/// A window as pages and their URLs have it: the id of the first region, and the number of regions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Window(pub(super) u64, pub(super) usize);

/// A window at one moment. It lies within the regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    /// The position of the first region in key order.
    pub(super) first: usize,
    pub(super) count: usize,
}

impl Span {
    /// Returns the `count` regions from `first` on, or else the last `count` of all `total`.
    pub(super) fn new(first: usize, count: usize, total: usize) -> Span {
        let count = count.max(1).min(total);
        let first = first.min(total - count);
        Span { first, count }
    }

    /// Finds a window among the `ids` of all regions, and moves it as far as the `selected` position
    /// requires. If its first region is gone, it surrounds the selection, or else shows all regions.
    pub(super) fn of(window: Option<Window>, ids: &[u64], selected: Option<usize>) -> Span {
        let whole = Span::new(0, ids.len(), ids.len());
        let Some(Window(id, count)) = window else {
            return whole;
        };
        let first = match (ids.iter().position(|it| *it == id), selected) {
            (Some(first), Some(at)) => first.clamp((at + 1).saturating_sub(count.max(1)), at),
            (Some(first), None) => first,
            (None, Some(at)) => at.saturating_sub(count / 2),
            (None, None) => return whole,
        };
        Span::new(first, count, ids.len())
    }

    /// Returns the window of this span, or `None` if it has all regions.
    pub(super) fn window(self, ids: &[u64]) -> Option<Window> {
        (self.count < ids.len()).then(|| Window(ids[self.first], self.count))
    }

    /// Returns the equally large windows before and after this span.
    pub(super) fn neighbours(self, ids: &[u64]) -> [Option<Window>; 2] {
        let firsts = [
            self.first.saturating_sub(self.count),
            self.first + self.count,
        ];
        firsts.map(|first| {
            let moved = Span::new(first, self.count, ids.len());
            moved.window(ids).filter(|_| moved != self)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(window: Window, ids: &[u64], selected: Option<u64>) -> Vec<u64> {
        let at = ids.iter().position(|it| Some(*it) == selected);
        let span = Span::of(Some(window), ids, at);
        ids[span.first..][..span.count].to_vec()
    }

    #[test]
    fn a_window_keeps_its_regions_and_its_selection() {
        let window = Window(3, 2);
        assert_eq!(shown(window, &[1, 2, 3, 4, 5], None), [3, 4]);
        assert_eq!(shown(window, &[8, 9, 1, 2, 3, 4, 5], None), [3, 4]);
        assert_eq!(shown(window, &[1, 3, 8, 9, 4, 5], Some(4)), [9, 4]);
        assert_eq!(shown(window, &[1, 2, 4, 5], Some(4)), [2, 4]);
        assert_eq!(shown(window, &[1, 2, 4, 5], None), [1, 2, 4, 5]);
        assert_eq!(shown(Window(3, 0), &[1, 2, 3], Some(2)), [2]);
        assert_eq!(shown(Window(3, usize::MAX), &[2, 3], Some(2)), [2, 3]);
        assert!(shown(window, &[], None).is_empty());
    }

    #[test]
    fn the_neighbours_of_a_window_end_with_the_regions() {
        let around = |first, count| Span::new(first, count, 5).neighbours(&[1, 2, 3, 4, 5]);
        assert_eq!(around(0, 2), [None, Some(Window(3, 2))]);
        assert_eq!(around(2, 2), [Some(Window(1, 2)), Some(Window(4, 2))]);
        assert_eq!(around(3, 2), [Some(Window(2, 2)), None]);
        assert_eq!(around(0, 5), [None, None]);
    }
}
