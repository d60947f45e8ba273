//! The number of syncs that a pipeline or a transaction takes must not grow with its regions.

use tinykv_client::Bytes;
use tinykv_harness::layout::NO_LOAD_SPLITS;
use tinykv_harness::operator::split_in_batches;
use tinykv_harness::resp::Answer;
use tinykv_harness::{Cluster, Node, scenario};

use super::{call, connect, pipeline, preload, transaction};
use crate::{TIME_LIMIT, metric, within_limit};

const SYNCS_MAX: u64 = 12;

/// A busy machine spreads the entries of one round over several syncs, so the best attempt counts. One
/// round for each region would exceed the limit in all of them.
const ATTEMPTS: usize = 30;

#[test]
fn writes_to_many_regions_share_their_syncs() {
    let mut planned = Cluster::new(crate::binary(), 1, 1).expect("a plan");
    // A starved development build proposes more slowly than a disk syncs, so each entry would get its own sync.
    preload(&mut planned, Node::Store(0), include_str!("slow_sync.c"));
    let cluster = within_limit(scenario::start(
        planned.with_store_arguments(&NO_LOAD_SPLITS),
    ));
    let bounds = Vec::from_iter((1..100).map(|number| Bytes::from(format!("cache:{number:03}"))));
    within_limit(split_in_batches(&cluster.placements(), &bounds, TIME_LIMIT));
    // Neighbours in the pipeline are far apart.
    let keys = Vec::from_iter((0..100).map(|number| format!("cache:{:03}:n", number * 37 % 100)));
    let each = |keys: &[String], name: &str, rest: &str| {
        Vec::from_iter(keys.iter().map(|key| format!("{name} {key} {rest}")))
    };
    for commands in [
        each(&keys, "SET", "1"),
        each(&keys, "SET", "1 EX 600"),
        transaction(each(&keys[..40], "INCRBY", "1")),
    ] {
        let mut counts = Vec::new();
        let is_met = (0..ATTEMPTS).any(|_| {
            let syncs = count_syncs(&cluster, &keys, &commands);
            counts.push(syncs);
            syncs.is_some_and(|it| it <= SYNCS_MAX)
        });
        assert!(is_met, "{:?}… took {counts:?} syncs", &commands[..2]);
    }
}

/// Returns the syncs until all commands have replied, or `None` if one has failed.
fn count_syncs(cluster: &Cluster, keys: &[String], commands: &[String]) -> Option<u64> {
    let syncs = || metric(cluster, 0, "tinykv_log_sync_seconds_count");
    let mut connection = connect(cluster, 0);
    // This loads the routes, and waits until the locks of the previous attempt are gone.
    call(&mut connection, &format!("MGET {}", keys.join(" ")));
    let before = syncs();
    let replies = pipeline(&mut connection, commands);
    let has_failed = replies.iter().any(|it| matches!(it, Answer::Error(_)));
    (!has_failed).then(|| syncs() - before)
}
