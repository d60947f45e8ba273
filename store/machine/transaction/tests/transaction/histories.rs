//! Random histories of transactions over two regions.
//!
//! Clients run transactions in every mode. They lose responses, resend requests, arrive late and
//! crash between any two messages; readers resolve the locks they leave. Regions change leaders,
//! which truncates their logs. Keys move between regions, as in splits and merges. Garbage is
//! collected at different times on different disks. The history also models the leaders' in-memory
//! state that the protocol needs: the highest timestamp served and the commits in flight.
//!
//! Afterwards the history is verified by its timestamps. Each read must return the newest commit at
//! or before its timestamp, no update may be lost, each transaction must have one outcome on all
//! its keys, and every acknowledged commit must have taken effect.

mod client;
mod mistakes;
mod reading;
mod recovery;
mod region;
mod truth;
mod world;

use std::collections::BTreeSet;

use mistakes::MISTAKES;
use world::{Probe, World};

/// Histories that are run unless `TINYKV_SEEDS` says otherwise.
const SEEDS: u64 = 300;
/// Maximum number of histories needed to detect each injected mistake.
const HUNT: u64 = 2000;

/// Every history is clean, and the situations that matter all occur.
#[test]
fn random_histories_have_consistent_reads_and_outcomes() {
    let seeds = std::env::var("TINYKV_SEEDS").ok();
    let seeds = seeds.map_or(SEEDS, |text| text.parse().expect("a number of seeds"));
    let mut occurred = BTreeSet::new();
    for seed in 0..seeds {
        match World::run(seed, None) {
            Ok(hit) => occurred.extend(hit),
            Err(fault) => panic!("seed {seed}: {fault}"),
        }
    }
    let missed: Vec<_> = Probe::ALL
        .iter()
        .filter(|it| !occurred.contains(it))
        .collect();
    assert!(missed.is_empty(), "{missed:?} never occurred");
}

/// The histories find every mistake that is planted.
#[test]
fn every_planted_bug_is_detected() {
    let mut missed = Vec::new();
    for mistake in MISTAKES {
        let mut faults = (0..HUNT).map(|seed| (seed, World::run(seed, Some(*mistake)).err()));
        match faults.find_map(|(seed, fault)| Some((seed, fault?))) {
            Some((seed, fault)) => println!("{mistake:?}: seed {seed}: {fault}"),
            None => missed.push(mistake),
        }
    }
    assert!(missed.is_empty(), "nobody notices {missed:?}");
}
