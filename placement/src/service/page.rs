//! The size of a response that lists regions.
//!
//! A boundary may be as long as a key, so the number of regions does not bound a response.

/// Maximum number of regions in one page.
pub(super) const REGIONS_MAX: usize = 10_000;

/// The size of the boundaries at which a page ends. With [`REGIONS_MAX`], it keeps a page below the 4 MiB
/// that gRPC clients accept by default, even if the page lists each region twice.
const BOUND_BYTES_MAX: usize = 1 << 20;

/// The room that is left in a page.
#[derive(Debug)]
pub(super) struct Page {
    regions_left: usize,
    bytes_left: usize,
}

impl Page {
    /// Begins a page of up to `limit` regions; 0 means as many as a page may have.
    pub(super) fn new(limit: usize) -> Page {
        Page {
            regions_left: match limit {
                0 => REGIONS_MAX,
                limit => limit.min(REGIONS_MAX),
            },
            bytes_left: BOUND_BYTES_MAX,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.regions_left == 0 || self.bytes_left == 0
    }

    /// Adds the region with these boundaries, unless the page is full. The first region always fits.
    pub(super) fn admit(&mut self, start: &[u8], end: &[u8]) -> bool {
        if self.is_full() {
            return false;
        }
        self.regions_left -= 1;
        self.bytes_left = self.bytes_left.saturating_sub(start.len() + end.len());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn length(limit: usize, bound_bytes: usize) -> usize {
        let (mut page, bound) = (Page::new(limit), vec![0; bound_bytes]);
        (0..).take_while(|_| page.admit(&bound, &bound)).count()
    }

    #[test]
    fn a_page_ends_at_its_count_or_its_size() {
        assert_eq!(length(3, 10), 3);
        assert_eq!(length(0, 10), REGIONS_MAX);
        assert_eq!(length(usize::MAX, 10), REGIONS_MAX);
        assert_eq!(length(0, 64 << 10), 8);
        assert_eq!(length(0, BOUND_BYTES_MAX), 1);
    }
}
