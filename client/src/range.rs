//! Calls over a range: the request for each region, and the handling of its response.
//!
//! A [`Visit`] traverses a range with a [`Walk`], one request at a time. Its driver makes a call
//! for [`Visit::point`] and passes the response back. After an error, a visit can resume from the
//! same position.

use bytes::Bytes;
use tinykv_keys::check_key;
use tinykv_proto::kvrpcpb::{self, KeyRange, KvPair};
use tinykv_proto::store::{RawCountRequest, RawCountResponse};

use crate::error::{Error, Reason};
use crate::routing::{Point, Route};
use crate::walk::{Direction, Walk, successor};
use crate::wire::Ask;

/// Maximum number of pairs requested per page.
pub const PAGE_PAIRS: u32 = 1_024;

/// Size in bytes after which a store truncates a page.
pub const PAGE_BYTES: u32 = 2 << 20;

/// A call over a range that proceeds region by region.
pub trait Visit {
    /// The request sent to each region.
    type Request: Ask;

    /// Returns the routing point of the next request, or `None` if the visit is complete.
    fn point(&self) -> Option<Point>;

    /// Builds the request for the remaining part of the range in a region.
    fn request(&self, route: &Route) -> Self::Request;

    /// Handles the response to the last request, which was served on `route`.
    fn on_answer(&mut self, route: &Route, response: <Self::Request as Ask>::Response);
}

/// Removes a range.
#[derive(Clone, Debug)]
pub struct Removal {
    walk: Walk,
}

impl Removal {
    /// Creates a removal of the keys in `lower..upper`. An empty `upper` means unbounded.
    pub fn new(lower: Bytes, upper: Bytes) -> Removal {
        Removal {
            walk: Walk::new(Direction::Forward, lower, upper),
        }
    }

    /// Returns the start and end of the remaining range; an empty end means unbounded. The range's
    /// keys below that start have been removed.
    pub fn rest(&self) -> (&Bytes, &Bytes) {
        self.walk.rest()
    }
}

impl Visit for Removal {
    type Request = kvrpcpb::RawDeleteRangeRequest;

    fn point(&self) -> Option<Point> {
        self.walk.next_point()
    }

    fn request(&self, route: &Route) -> kvrpcpb::RawDeleteRangeRequest {
        let (start_key, end_key) = self.walk.rest_in(route);
        kvrpcpb::RawDeleteRangeRequest {
            start_key,
            end_key,
            ..Default::default()
        }
    }

    fn on_answer(&mut self, route: &Route, _done: kvrpcpb::RawDeleteRangeResponse) {
        self.walk.finish_region(route);
    }
}

/// Counts the keys of a range.
#[derive(Clone, Debug)]
pub struct Count {
    walk: Walk,
    /// Keys counted so far.
    pub count: u64,
    /// Those with an expiry.
    pub expiring: u64,
    /// The sum of their remaining times to live.
    pub ttl_ms_sum: u128,
}

impl Count {
    /// Creates a count of the keys in `lower..upper`. An empty `upper` means unbounded.
    pub fn new(lower: Bytes, upper: Bytes) -> Count {
        Count {
            walk: Walk::new(Direction::Forward, lower, upper),
            count: 0,
            expiring: 0,
            ttl_ms_sum: 0,
        }
    }
}

impl Visit for Count {
    type Request = RawCountRequest;

    fn point(&self) -> Option<Point> {
        self.walk.next_point()
    }

    fn request(&self, route: &Route) -> RawCountRequest {
        let (start_key, end_key) = self.walk.rest_in(route);
        RawCountRequest {
            start_key,
            end_key,
            ..Default::default()
        }
    }

    fn on_answer(&mut self, route: &Route, counted: RawCountResponse) {
        self.count += counted.count;
        self.expiring += counted.expiring.unwrap_or_default();
        self.ttl_ms_sum += u128::from(counted.ttl_ms_sum);
        if counted.resume_key.is_empty() {
            self.walk.finish_region(route);
        } else {
            self.walk.resume_from(counted.resume_key);
        }
    }
}

/// A checksum over a range. Ranges with the same keys and values have equal checksums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum {
    /// The XOR of the CRC-64 of each key-value pair. It is independent of order and region
    /// boundaries.
    pub crc64_xor: u64,
    /// Number of keys.
    pub keys: u64,
    /// Total size of keys and values, in bytes.
    pub bytes: u64,
}

/// Combines the per-region checksums of a range.
#[derive(Clone, Debug)]
pub struct Sum {
    walk: Walk,
    /// The checksum of the regions visited so far.
    pub sum: Checksum,
}

impl Sum {
    /// Creates a checksum of the keys in `lower..upper`. An empty `upper` means unbounded.
    pub fn new(lower: Bytes, upper: Bytes) -> Sum {
        Sum {
            walk: Walk::new(Direction::Forward, lower, upper),
            sum: Checksum::default(),
        }
    }
}

impl Visit for Sum {
    type Request = kvrpcpb::RawChecksumRequest;

    fn point(&self) -> Option<Point> {
        self.walk.next_point()
    }

    fn request(&self, route: &Route) -> kvrpcpb::RawChecksumRequest {
        let (start_key, end_key) = self.walk.rest_in(route);
        kvrpcpb::RawChecksumRequest {
            ranges: vec![KeyRange { start_key, end_key }],
            ..Default::default()
        }
    }

    fn on_answer(&mut self, route: &Route, part: kvrpcpb::RawChecksumResponse) {
        self.sum.crc64_xor ^= part.checksum;
        self.sum.keys += part.total_kvs;
        self.sum.bytes += part.total_bytes;
        self.walk.finish_region(route);
    }
}

/// The parameters of a scan. The default scans all keys in ascending order.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    /// First key of the range.
    pub lower: Bytes,
    /// First key after the range; empty means unbounded.
    pub upper: Bytes,
    /// The order of the scan.
    pub direction: Direction,
    /// Whether to omit the values, which are then returned as empty.
    pub keys_only: bool,
    /// Maximum number of pairs to return.
    pub limit: Option<u64>,
}

impl Scan {
    /// Creates an ascending scan of all keys.
    pub fn all() -> Scan {
        Scan::default()
    }

    /// Creates an ascending scan of all keys that begin with `prefix`.
    pub fn prefix(prefix: impl Into<Bytes>) -> Scan {
        let lower = prefix.into();
        let upper = prefix_end(&lower);
        Scan::range(lower, upper)
    }

    /// Creates an ascending scan from `lower` up to `upper`, exclusive. An empty `upper` means
    /// unbounded.
    pub fn range(lower: impl Into<Bytes>, upper: impl Into<Bytes>) -> Scan {
        Scan {
            lower: lower.into(),
            upper: upper.into(),
            ..Scan::default()
        }
    }

    /// Scans the same keys in descending order.
    #[must_use]
    pub fn reverse(mut self) -> Scan {
        self.direction = Direction::Reverse;
        self
    }

    /// Leaves out `key` and all lower keys. This continues an ascending scan after its last key.
    #[must_use]
    pub fn after(mut self, key: impl AsRef<[u8]>) -> Scan {
        let lower = bound_after(key.as_ref());
        if lower.is_empty() {
            return self.before("");
        }
        self.lower = self.lower.max(lower);
        self
    }

    /// Leaves out `key` and all higher keys. This continues a descending scan after its last key.
    #[must_use]
    pub fn before(mut self, key: impl AsRef<[u8]>) -> Scan {
        // An empty bound would mean unbounded. No key is lower than a zero byte.
        let upper = key.as_ref().max(&[0]);
        if self.upper.is_empty() || upper < self.upper {
            self.upper = Bytes::copy_from_slice(upper);
        }
        self
    }

    /// Ends the scan after this many pairs.
    #[must_use]
    pub fn limit(mut self, pairs: u64) -> Scan {
        self.limit = Some(pairs);
        self
    }

    /// Leaves all values empty.
    #[must_use]
    pub fn keys_only(mut self) -> Scan {
        self.keys_only = true;
        self
    }
}

/// Returns the first valid key after `key`; empty if there is none.
pub(crate) fn bound_after(key: &[u8]) -> Bytes {
    key.get(..tinykv_keys::KEY_BYTES_MAX)
        .map_or_else(|| successor(key), prefix_end)
}

/// Returns the first key after all keys that begin with `prefix`; empty if there is none.
pub(crate) fn prefix_end(prefix: &[u8]) -> Bytes {
    tinykv_keys::prefix_end(prefix).into()
}

/// Rejects a bound that exceeds the maximum key length. An empty bound means unbounded.
pub(crate) fn check_bound(bound: &[u8]) -> Result<(), Error> {
    match check_key(bound) {
        Err(tinykv_keys::LimitError::EmptyKey) | Ok(()) => Ok(()),
        Err(error) => Err(Error::unsent(Reason::Invalid(error))),
    }
}

/// The pages of a scan. Each is a snapshot of its region.
#[derive(Clone, Debug)]
pub struct Pages {
    walk: Walk,
    direction: Direction,
    keys_only: bool,
    /// Number of pairs still to read, excluding those in `page`.
    left: u64,
    /// Whether pages include each key's remaining time to live.
    with_ttls: bool,
    /// The pairs of the last page, in scan order.
    pub page: Vec<KvPair>,
    /// The remaining time to live of each key in `page`, in milliseconds; 0 means no expiry. Empty
    /// if the store did not report them.
    pub ttls_ms: Vec<u64>,
}

impl Pages {
    /// Creates a scan positioned at the start of its range.
    pub fn new(scan: Scan) -> Pages {
        Pages {
            walk: Walk::new(scan.direction, scan.lower, scan.upper),
            direction: scan.direction,
            keys_only: scan.keys_only,
            left: scan.limit.unwrap_or(u64::MAX),
            with_ttls: false,
            page: Vec::new(),
            ttls_ms: Vec::new(),
        }
    }

    /// Creates a scan whose pages include each key's remaining time to live.
    pub fn with_ttls(scan: Scan) -> Pages {
        Pages {
            with_ttls: true,
            ..Pages::new(scan)
        }
    }

    /// Returns the start and end of the remaining range; an empty end means unbounded.
    pub fn rest(&self) -> (&Bytes, &Bytes) {
        self.walk.rest()
    }

    /// Returns the maximum number of pairs in the next page.
    fn limit(&self) -> u32 {
        u32::try_from(self.left)
            .unwrap_or(PAGE_PAIRS)
            .min(PAGE_PAIRS)
    }
}

impl Visit for Pages {
    type Request = kvrpcpb::RawScanRequest;

    fn point(&self) -> Option<Point> {
        self.walk.next_point().filter(|_| self.left > 0)
    }

    fn request(&self, route: &Route) -> kvrpcpb::RawScanRequest {
        let (lower, upper) = self.walk.rest_in(route);
        let (start_key, end_key) = match self.direction {
            Direction::Forward => (lower, upper),
            Direction::Reverse => (upper, lower),
        };
        kvrpcpb::RawScanRequest {
            start_key,
            end_key,
            limit: self.limit(),
            key_only: self.keys_only,
            reverse: self.direction == Direction::Reverse,
            bytes_max: PAGE_BYTES,
            with_ttls: self.with_ttls,
            ..Default::default()
        }
    }

    fn on_answer(&mut self, route: &Route, response: kvrpcpb::RawScanResponse) {
        if !response.resume_key.is_empty() {
            self.walk.resume_from(response.resume_key);
        } else if let Some(last) = response.kvs.last()
            && response.kvs.len() >= self.limit() as usize
        {
            let from = match self.direction {
                Direction::Forward => successor(&last.key),
                Direction::Reverse => last.key.clone(),
            };
            self.walk.resume_from(from);
        } else {
            self.walk.finish_region(route);
        }
        self.left -= (response.kvs.len() as u64).min(self.left);
        self.page = response.kvs;
        self.ttls_ms = response.ttls_ms;
    }
}

#[cfg(test)]
mod tests;
