//! Whole clusters of shards over an in-memory log and engine, with one deterministic run per seed.
//!
//! `TINYKV_SEEDS=A..B` (or a count) chooses the seeds. A failing one is printed with the command
//! that repeats it.

mod cluster;
mod damaged;
mod disk;
mod endings;
mod history;
mod lists;
mod pair;
mod random;
mod single;
mod situations;
mod store;

use std::ops::Range;

use cluster::{Cluster, Stats};

const SEEDS_DEFAULT: u64 = 150;
const CHAOS_MS: u64 = 6_000;

#[test]
fn invariants_hold_in_randomized_cluster_runs() {
    let mut total = Stats::default();
    let seeds = seeds();
    for seed in seeds.clone() {
        let stats = std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| {
            panic!(
                "seed {seed} failed; repeat it with: TINYKV_SEEDS={seed}..{} \
                 cargo test -p tinykv-replica --test cluster",
                seed + 1
            )
        });
        add(&mut total, &stats);
    }
    println!("{} seeds: {total:?}", seeds.end - seeds.start);
    if seeds.end - seeds.start >= SEEDS_DEFAULT {
        let must_hit = [
            total.acked,
            total.reads,
            total.lease_reads,
            total.undetermined,
            total.refused,
            total.crashes,
            total.changes,
            total.transfers,
            total.snapshots,
            total.superseded,
            total.splits,
            total.split_under_fire,
            total.children_waited,
            total.outdated,
            total.slept,
            total.compared,
            total.joint_seen,
            total.frozen,
            total.merged,
            total.thawed,
        ];
        assert!(
            must_hit.iter().all(|count| *count > 0),
            "something never happened: {total:?}"
        );
    }
}

#[test]
fn the_same_seed_produces_the_same_run() {
    for seed in 1..4 {
        let trace = || {
            let mut cluster = Cluster::new(seed);
            cluster.run(CHAOS_MS);
            cluster.trace
        };
        assert_eq!(trace(), trace(), "seed {seed} tells two stories");
    }
}

/// A transfer stops proposing, applies and answers the requests in flight, and only then hands
/// over. Every client gets a definite answer, whether the transfer succeeds or its target is
/// paused.
#[test]
fn a_leader_transfer_leaves_no_request_undetermined() {
    let mut transfers = 0;
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed);
        cluster.transfer_under_load(12);
        assert_eq!(cluster.stats.undetermined, 0, "seed {seed}");
        transfers += cluster.stats.transfers;
    }
    assert!(transfers > 50, "only {transfers} transfers came about");
}

fn run(seed: u64) -> Stats {
    let mut cluster = Cluster::new(seed);
    cluster.run(CHAOS_MS);
    let finals = cluster.finals();
    if let Err(problem) = cluster.history.check(&finals) {
        panic!("{problem}");
    }
    assert!(
        cluster.stats.acked > 20,
        "hardly anything was acknowledged: {:?}",
        cluster.stats
    );
    cluster.stats.slept = cluster.stores.iter().map(|it| it.slept).sum();
    cluster.stats.children_waited = cluster.stores.iter().map(|it| it.children_waited).sum();
    cluster.stats
}

fn add(total: &mut Stats, stats: &Stats) {
    total.acked += stats.acked;
    total.reads += stats.reads;
    total.lease_reads += stats.lease_reads;
    total.undetermined += stats.undetermined;
    total.refused += stats.refused;
    total.crashes += stats.crashes;
    total.changes += stats.changes;
    total.transfers += stats.transfers;
    total.snapshots += stats.snapshots;
    total.superseded += stats.superseded;
    total.gone += stats.gone;
    total.splits += stats.splits;
    total.split_under_fire += stats.split_under_fire;
    total.children_waited += stats.children_waited;
    total.outdated += stats.outdated;
    total.messages += stats.messages;
    total.slept += stats.slept;
    total.compared += stats.compared;
    total.joint += stats.joint;
    total.joint_seen += stats.joint_seen;
    total.frozen += stats.frozen;
    total.merged += stats.merged;
    total.thawed += stats.thawed;
    total.overtaken += stats.overtaken;
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("TINYKV_SEEDS") else {
        return 0..SEEDS_DEFAULT;
    };
    let number = |text: &str| {
        text.parse::<u64>()
            .expect("TINYKV_SEEDS is A..B or a count")
    };
    match text.split_once("..") {
        Some((from, to)) => number(from)..number(to),
        None => 0..number(&text),
    }
}
