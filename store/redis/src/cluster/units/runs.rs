//! Chooses the units of a batch that share its next call. It is pure.
//!
//! A *run* is consecutive units of one region, or consecutive reads. A run takes one call and no locks. A few runs
//! go one after another, and a batch of more is one transaction, whose rounds do not grow with its regions.

use tinykv_client::routing::RegionId;

/// Number of runs above which one transaction is faster than a call for each.
const RUNS_MAX: usize = 9;

/// Number of calls above which reads are faster in one call that reads and validates all their regions.
const READ_CALLS_MAX: usize = 2;

/// The properties of a unit that decide its run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Footprint {
    /// The region of its first key, if it declares one.
    pub(super) region: Option<RegionId>,
    pub(super) only_reads: bool,
}

/// The number of leading units in a call, and the way in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Run {
    InRegion(usize),
    AcrossRegions(usize),
}

/// Returns the units of a batch's next call.
pub(super) fn first(batch: &[Footprint]) -> Run {
    let mut rest = batch;
    for _ in 0..RUNS_MAX {
        let (Run::InRegion(count) | Run::AcrossRegions(count)) = leading_run(rest);
        rest = &rest[count..];
    }
    if rest.is_empty() {
        leading_run(batch)
    } else {
        Run::AcrossRegions(batch.len())
    }
}

/// Returns the number of leading units in one region. A unit without a key stays with its neighbours.
pub(super) fn count_in_region(batch: &[Footprint]) -> usize {
    let first = batch.iter().find_map(|it| it.region);
    let stays = |it: &&Footprint| it.region.is_none() || it.region == first;
    batch.iter().take_while(stays).count()
}

fn leading_run(batch: &[Footprint]) -> Run {
    let reads = batch.iter().take_while(|it| it.only_reads).count();
    let mut rest = &batch[..reads];
    for _ in 0..READ_CALLS_MAX {
        rest = &rest[count_in_region(rest)..];
    }
    if rest.is_empty() {
        Run::InRegion(count_in_region(batch))
    } else {
        Run::AcrossRegions(reads)
    }
}

#[cfg(test)]
mod tests {
    use super::Run::{AcrossRegions, InRegion};
    use super::*;

    #[test]
    fn few_runs_go_one_after_another_and_many_together() {
        // A letter is a region, in upper case for a write. A dash is a unit without a key.
        for (batch, expected) in [
            ("AaA-AB", InRegion(5)),
            ("-AB", InRegion(2)),
            ("aabb", InRegion(2)),
            ("abcabcabcabcA", AcrossRegions(12)),
            ("Abcabcabcabca", InRegion(1)),
            ("ABABABABA", InRegion(1)),
            ("ABABABABAB", AcrossRegions(10)),
            ("abcDabcDabcDabcDabcD", AcrossRegions(20)),
        ] {
            let footprints = Vec::from_iter(batch.bytes().map(|it| Footprint {
                region: (it != b'-').then(|| RegionId(it.to_ascii_lowercase().into())),
                only_reads: it.is_ascii_lowercase(),
            }));
            assert_eq!(first(&footprints), expected, "{batch}");
        }
    }
}
