//! Chooses the boundary that best divides a region's load, if there is one.
//!
//! Each sampled key gives a candidate boundary. Requests are counted as below it, above it, or
//! crossing it; both parts would have to serve a crossing request. The score is the busier part's
//! share of the sample. The lowest score wins, and must not exceed `SHARE_MAX`. The boundary must
//! also divide the newer half of the sample (`NEWER_SHARE_MAX`), because inserts of ascending keys
//! look evenly spread overall although all future ones fall above the boundary.
//!
//! The result is the shortest boundary that divides the sample in the same way, because all users see
//! the bounds of all regions.

use tinykv_keys::{Bounds, RoutingKey, engine};
use tinykv_node::regions::traffic::reservoir::Sample;

/// Minimum number of sampled requests needed to choose a boundary.
pub const SAMPLES_MIN: usize = 100;
/// Minimum number of sampled requests for each of several parts.
const PART_SAMPLES_MIN: usize = 16;
/// Maximum share of the load for the busier part.
const SHARE_MAX: f64 = 0.75;
/// Maximum share of the sample's newer half for the busier part. It is higher because there are
/// fewer samples.
const NEWER_SHARE_MAX: f64 = 0.85;

/// The reason a load cannot be divided.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub enum DivideError {
    /// Too few requests were sampled.
    #[error("{0} requests were sampled; {SAMPLES_MIN} are needed to find a boundary")]
    TooFewSamples(usize),
    /// Most of the load is on one key, or on a few adjacent keys that no boundary separates.
    #[error("the best boundary leaves {percent} % of the load in one part: a key is hot")]
    OneKey {
        /// The share of the busier part.
        percent: u32,
    },
    /// Most requests are scans that both parts would have to serve.
    #[error("the best boundary leaves {percent} % of the load in one part: scans cross it")]
    ScansSpan {
        /// The share of the busier part.
        percent: u32,
    },
    /// The hot range moves through the key space.
    #[error("the hot range is moving; a split would not divide it")]
    MovingHotspot,
}

/// The sampled requests, sorted for counting.
struct Load {
    /// The lowest key of each request, sorted. An empty key is the start of the key space.
    firsts: Vec<Vec<u8>>,
    /// The highest key of each request, sorted. `None` is the end of the key space and sorts last.
    lasts: Vec<Option<Vec<u8>>>,
}

/// The number of requests on each side of a boundary.
struct Division {
    below: usize,
    above: usize,
    /// Requests that cross the boundary.
    across: usize,
}

impl Load {
    fn new<'a>(samples: impl Iterator<Item = &'a Sample>) -> Load {
        let mut load = Load {
            firsts: Vec::new(),
            lasts: Vec::new(),
        };
        let boundary = |key: &[u8]| engine::boundary_before(key).map(RoutingKey::into_bytes);
        for Sample { span, .. } in samples {
            load.firsts.push(boundary(&span.first).unwrap_or_default());
            load.lasts.push(boundary(&span.last));
        }
        load.firsts.sort_unstable();
        load.lasts
            .sort_unstable_by(|one, two| (one.is_none(), one).cmp(&(two.is_none(), two)));
        load
    }

    /// Returns the shortest boundary inside `bounds` that has the same requests on each side.
    fn shorten(&self, bounds: &Bounds<'_>, boundary: &RoutingKey) -> RoutingKey {
        let keys = self.firsts.iter().chain(self.lasts.iter().flatten());
        let below = keys
            .map(Vec::as_slice)
            .filter(|key| *key < boundary.as_bytes());
        boundary.shortest_above(below.fold(bounds.start, Ord::max))
    }

    fn divided_at(&self, boundary: &[u8]) -> Division {
        let is_below = |last: &Option<Vec<u8>>| last.as_deref().is_some_and(|last| last < boundary);
        let below = self.lasts.partition_point(is_below);
        let all = self.firsts.len();
        let above = all
            - self
                .firsts
                .partition_point(|first| first.as_slice() < boundary);
        Division {
            below,
            above,
            across: all - below - above,
        }
    }
}

impl Division {
    /// Returns the number of requests that the busier part would serve.
    fn busier_count(&self) -> usize {
        self.below.max(self.above) + self.across
    }

    /// Returns the busier part's share of all requests.
    fn larger_share(&self) -> f64 {
        let all = self.below + self.above + self.across;
        self.busier_count() as f64 / all.max(1) as f64
    }
}

/// Returns the boundary that best divides a region's sampled load.
///
/// # Errors
/// Fails if no boundary divides the load.
pub fn choose(bounds: &Bounds<'_>, samples: &[Sample]) -> Result<RoutingKey, DivideError> {
    if samples.len() < SAMPLES_MIN {
        return Err(DivideError::TooFewSamples(samples.len()));
    }
    let load = Load::new(samples.iter());
    let mut candidates = load.firsts.clone();
    candidates.dedup();
    let candidates = candidates.into_iter().map(RoutingKey::from_stored);
    let best = candidates
        .filter(|boundary| bounds.can_split_at(boundary))
        .map(|boundary| (load.divided_at(boundary.as_bytes()), boundary))
        .min_by_key(|(division, _)| division.busier_count());
    let Some((division, boundary)) = best else {
        return Err(diagnose(samples, 1.0));
    };
    if division.larger_share() > SHARE_MAX {
        return Err(diagnose(samples, division.larger_share()));
    }
    let mut positions: Vec<u64> = samples.iter().map(|sample| sample.position).collect();
    positions.sort_unstable();
    let middle = positions[positions.len() / 2];
    let newer = Load::new(samples.iter().filter(|sample| sample.position >= middle));
    if newer.divided_at(boundary.as_bytes()).larger_share() <= NEWER_SHARE_MAX {
        Ok(load.shorten(bounds, &boundary))
    } else {
        Err(DivideError::MovingHotspot)
    }
}

/// Returns ascending boundaries that divide a load, which [`choose`] has accepted, into at most `parts`
/// equal parts. A boundary is omitted if half of a part's requests would cross it.
pub fn quantiles(bounds: &Bounds<'_>, samples: &[Sample], parts: usize) -> Vec<RoutingKey> {
    let load = Load::new(samples.iter());
    let parts = parts.min(samples.len() / PART_SAMPLES_MIN);
    let keys = (1..parts).map(|part| load.firsts[part * samples.len() / parts].as_slice());
    let mut keys: Vec<&[u8]> = keys.collect();
    keys.dedup();
    keys.retain(|key| {
        let division = load.divided_at(key);
        division.below > 0 && 2 * parts * division.across < samples.len()
    });
    let boundaries = keys.into_iter().map(RoutingKey::from_stored);
    let inside = boundaries.filter(|it| bounds.can_split_at(it));
    inside.map(|it| load.shorten(bounds, &it)).collect()
}

/// Diagnoses why even the best boundary leaves `share` of the load in one part.
fn diagnose(samples: &[Sample], share: f64) -> DivideError {
    let percent = (share * 100.0).round() as u32;
    let is_scan = |sample: &&Sample| sample.span.first != sample.span.last;
    let scans = samples.iter().filter(is_scan).count();
    if 2 * scans > samples.len() {
        DivideError::ScansSpan { percent }
    } else {
        DivideError::OneKey { percent }
    }
}

#[cfg(test)]
mod tests;
