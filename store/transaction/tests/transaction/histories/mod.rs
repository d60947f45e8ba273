//! Random histories of transactions over two regions.
//!
//! Clients run transactions in every mode that there is. They lose answers, send everything again, come
//! late and die between any two messages; readers resolve what they leave. Regions change leaders, which
//! cuts their logs; keys move between them, as in splits and merges; what nobody needs is collected, from
//! some disks earlier than from others. What the leaders keep in memory, the highest timestamp served and
//! the commits under way, is part of the history, as the protocol needs it.
//!
//! Afterwards the timestamps say whether everybody was told the truth: each read shows the newest commit
//! at or before its timestamp, no update is lost, each transaction has one fate on all its keys, and what
//! was acknowledged has come to pass.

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
/// Within so many histories every mistake is found.
const HUNT: u64 = 2000;

/// Every history is clean, and the situations that matter all occur.
#[test]
fn every_read_and_every_fate_is_true() {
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
fn every_mistake_is_found() {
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
