//! No backup or export has half of an `LMOVE`, a `MULTI` or a script, also with a restart, a move or distant
//! stores (B3). `TINYKV_TEST_MOMENT_ROUNDS` sets the number of backups or exports in each test.

use std::collections::BTreeSet;
use std::io::Read;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tinykv_harness::health::overview;
use tinykv_harness::network::{self, Host};
use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, Node, operator, pause_between_polls, scenario};

use super::super::bucket::{self, URL};
use super::super::{PATIENCE, cluster, start, wait_until};
use super::HeldBackup;
use crate::{binary, within_limit};

const JOBS: i64 = 100;

const FILLER_MIB: usize = 32;

const SCRIPT: &str = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])";

/// A key in a region that the workload keeps changing.
const BUSY_KEY: &str = "k4/stock";

/// Clients whose commands each change two regions, and keep a sum. They stop when it is dropped.
struct Workload {
    is_over: Arc<AtomicBool>,
    /// Each client, and the number of its commands that have succeeded.
    clients: Vec<(JoinHandle<()>, Arc<AtomicU64>)>,
}

/// The event between the capture of a moment and the end of its backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disturbance {
    /// A store restarts before it has exported the region of this key.
    Restart(&'static str),
    /// A region leaves the store that has its snapshot.
    Move,
}

/// The leader of the first region coordinates a backup or an export.
const DISTURBANCES: [Disturbance; 3] = [
    Disturbance::Restart(BUSY_KEY),
    Disturbance::Move,
    Disturbance::Restart("k0/jobs"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_backup_is_torn_by_a_restart_or_a_move() {
    let mut cluster = cluster(4).await;
    let (bucket, _server) = bucket::start(&cluster).await;
    let workload = Workload::start(&cluster);
    for (round, disturbance) in (0..rounds(3)).zip(DISTURBANCES.into_iter().cycle()) {
        workload.await_progress();
        cluster.json("put k1/marker before");
        lead_apart_from_coordinator(&cluster, BUSY_KEY).await;
        let earlier_leader = leader_of(&cluster, disturbance.key()).await;
        let backup = HeldBackup::start(&cluster, &bucket);
        cluster.json("put k1/marker after");
        disturbance.cause(&mut cluster, earlier_leader).await;
        let done = backup.finish(&cluster);
        println!("{disturbance:?}: {done}");
        scenario::wait(&mut cluster).await.expect("whole again");
        let id = done["id"].as_str().expect("an id");
        cluster.json(&format!("restore {URL} {id} --prefix k --to {round}/k"));
        assert_whole(&cluster, &format!("{round}/"));

        // A restart makes the backup start again at a later moment, and a move does not.
        let expected = match disturbance {
            Disturbance::Restart(_) => "after",
            Disturbance::Move => "before",
        };
        let marker = call(&cluster, &["GET", &format!("{round}/k1/marker")]);
        assert_eq!(marker, Answer::bulk(expected), "{disturbance:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_export_is_torn_by_a_restart_or_a_move() {
    let mut cluster = cluster(4).await;
    // These keys come first and exceed all buffers, so an export that is not read stays in its first region.
    let filler = "-".repeat(1 << 20);
    for number in 0..FILLER_MIB {
        call(&cluster, &["SET", &format!("k0/filler/{number}"), &filler]);
    }
    let workload = Workload::start(&cluster);
    for (_, disturbance) in (0..rounds(3)).zip(DISTURBANCES.into_iter().cycle()) {
        workload.await_progress();
        cluster.json("put k1/marker before");
        let earlier_leader = leader_of(&cluster, disturbance.key()).await;
        let mut export = Command::new(cluster.binary())
            .args(["-u", &cluster.placements().join(",")])
            .args(["export", "--records", "jsonl"])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it runs");
        let mut records = vec![0];
        let pipe = export.stdout.as_mut().expect("piped");
        pipe.read_exact(&mut records).expect("it begins");
        cluster.json("put k1/marker after");
        disturbance.cause(&mut cluster, earlier_leader).await;
        let mut output = export.wait_with_output().expect("it ends");
        records.append(&mut output.stdout);
        scenario::wait(&mut cluster).await.expect("whole again");

        if disturbance == Disturbance::Move {
            assert!(output.status.success(), "{output:?}");
            let records = String::from_utf8_lossy(&records);
            assert_export_is_whole(&records);
            assert!(records.contains(r#""value":"before""#));
        } else {
            // The lost moment cannot be replaced, because a part of it has been written.
            let message = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(1), "{message}");
            assert!(message.contains("the export is incomplete"), "{message}");
        }
        workload.await_progress();
        assert_export_is_whole(&export_workload(&cluster));
    }
}

#[test]
fn no_backup_or_export_is_torn_at_round_trips_of_300_ms() {
    network::within("distant backups", |network| {
        let planned = network.cluster(binary(), Host::Own, 1, 3).expect("a plan");
        let cluster = within_limit(async { Ok(start(planned).await) });
        let workload = Workload::start(&cluster);
        for round in 0..rounds(1) {
            workload.await_progress();
            network.set_round_trip(Duration::from_millis(300));
            let done = cluster.json("backup create b");
            assert_export_is_whole(&export_workload(&cluster));
            network.set_round_trip(Duration::ZERO);
            println!("{done}");
            let pause_us = done["pause_us"].as_u64().expect("a number");
            assert!((250_000..2_000_000).contains(&pause_us), "{done}");
            cluster.json(&format!("restore b --prefix k --to {round}/k"));
            assert_whole(&cluster, &format!("{round}/"));
        }
    });
}

impl Disturbance {
    /// Returns a key of the affected region.
    fn key(self) -> &'static str {
        match self {
            Disturbance::Restart(key) => key,
            Disturbance::Move => BUSY_KEY,
        }
    }

    /// Causes the event. `earlier_leader` led the affected region before the moment was captured.
    async fn cause(self, cluster: &mut Cluster, earlier_leader: usize) {
        match self {
            Disturbance::Restart(key) => {
                // One of these led the region when it was captured.
                for store in BTreeSet::from([earlier_leader, leader_of(cluster, key).await]) {
                    cluster.kill(Node::Store(store)).expect("killed");
                    cluster.start(Node::Store(store)).expect("started");
                }
            }
            Disturbance::Move => move_leader_away(cluster, BUSY_KEY).await,
        }
    }
}

impl Workload {
    /// Starts the clients on a cluster that is split at `k1` to `k4`.
    fn start(cluster: &Cluster) -> Workload {
        let push = [&["RPUSH", "k0/jobs"][..], &["job"; JOBS as usize]].concat();
        assert_eq!(call(cluster, &push), Answer::Integer(JOBS));
        let transactions: [&'static [&[&str]]; 3] = [
            &[
                &["LMOVE", "k0/jobs", "k3/jobs", "LEFT", "RIGHT"],
                &["LMOVE", "k0/jobs", "k3/jobs", "LEFT", "RIGHT"],
                &["LMOVE", "k3/jobs", "k0/jobs", "LEFT", "RIGHT"],
            ],
            &[
                &["MULTI"],
                &["DECR", "k0/money"],
                &["INCR", "k2/money"],
                &["EXEC"],
            ],
            &[&["EVAL", SCRIPT, "2", "k1/stock", BUSY_KEY]],
        ];
        let is_over = Arc::new(AtomicBool::new(false));
        let spawn = |(commands, address): (&'static [&[&str]], &String)| {
            let (address, is_over) = (address.clone(), Arc::clone(&is_over));
            let successes = Arc::new(AtomicU64::new(0));
            let counter = Arc::clone(&successes);
            let client = move || {
                while !is_over.load(Ordering::Relaxed) {
                    let _store_restarts = repeat(&address, commands, &counter, &is_over);
                    pause_between_polls();
                }
            };
            let thread = thread::Builder::new().spawn(client).expect("a thread");
            (thread, successes)
        };
        let clients = transactions.into_iter().zip(cluster.resp());
        Workload {
            clients: clients.map(spawn).collect(),
            is_over,
        }
    }

    /// Waits until each client has run its commands from beginning to end.
    fn await_progress(&self) {
        for (_, successes) in &self.clients {
            let wanted = successes.load(Ordering::Relaxed) + 2;
            wait_until("progress", || successes.load(Ordering::Relaxed) >= wanted);
        }
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for (thread, _) in self.clients.drain(..) {
            let _has_printed_its_panic = thread.join();
        }
    }
}

/// Repeats commands on one connection, and counts the passes without an error.
fn repeat(
    address: &str,
    commands: &[&[&str]],
    successes: &AtomicU64,
    is_over: &AtomicBool,
) -> std::io::Result<()> {
    let mut connection = Connection::open(address)?;
    while !is_over.load(Ordering::Relaxed) {
        let mut has_succeeded = true;
        for command in commands {
            has_succeeded &= !connection.call(command)?.is_error("");
        }
        successes.fetch_add(u64::from(has_succeeded), Ordering::Relaxed);
    }
    Ok(())
}

/// Asserts that a copy of the workload's keys under `prefix` has its sums.
fn assert_whole(cluster: &Cluster, prefix: &str) {
    let read = |command, key| match call(cluster, &[command, &format!("{prefix}{key}")]) {
        Answer::Integer(length) => length,
        Answer::Bulk(text) => String::from_utf8_lossy(&text).parse().expect("a number"),
        other => panic!("{command} {prefix}{key}: {other:?}"),
    };
    let sums = [
        read("LLEN", "k0/jobs") + read("LLEN", "k3/jobs"),
        read("GET", "k0/money") + read("GET", "k2/money"),
        read("GET", "k1/stock") + read("GET", BUSY_KEY),
    ];
    assert_eq!(sums, [JOBS, 0, 0], "the sums under {prefix}");
}

/// Exports the workload's keys. The range begins after the filler.
fn export_workload(cluster: &Cluster) -> String {
    cluster.ctl_ok(&["export", "k0/j", "l", "--records", "jsonl"])
}

/// Asserts that the workload's keys in an export have their sums.
fn assert_export_is_whole(records: &str) {
    let sum = |suffix: &str| -> i64 {
        let lines = records.lines().filter(|line| line.contains(suffix));
        let numbers = lines.map(|line| {
            let record: serde_json::Value = serde_json::from_str(line).expect("JSON");
            let value = record["value"].as_str().expect("a string");
            value.parse::<i64>().expect("a number")
        });
        let numbers = Vec::from_iter(numbers);
        assert_eq!(numbers.len(), 2, "{suffix}");
        numbers.iter().sum()
    };
    let jobs = records.matches(r#""job""#).count() as i64;
    assert_eq!([jobs, sum("/money"), sum("/stock")], [JOBS, 0, 0]);
}

fn rounds(default: usize) -> usize {
    std::env::var("TINYKV_TEST_MOMENT_ROUNDS").map_or(default, |it| it.parse().expect("a number"))
}

fn call(cluster: &Cluster, words: &[&str]) -> Answer {
    let mut connection = Connection::open(&cluster.resp()[0]).expect("a connection");
    connection.call(words).expect("an answer")
}

/// Returns the number of the store that leads the region of `key`.
async fn leader_of(cluster: &Cluster, key: &str) -> usize {
    let whole = overview(&cluster.placements()).await.expect("an overview");
    let leader = operator::region_of(&whole, key).and_then(|it| it.leader);
    let id = leader.expect("a leader").store_id;
    let mut stores = whole.stores.iter().filter_map(|it| it.store.as_ref());
    let address = &stores.find(|it| it.id == id).expect("a store").address;
    let position = cluster.stores().iter().position(|it| it == address);
    position.expect("it is of this cluster")
}

/// Gives the region of `key` a leader whose restart the coordinator of backups survives.
async fn lead_apart_from_coordinator(cluster: &Cluster, key: &str) {
    let placements = cluster.placements();
    let whole = overview(&placements).await.expect("an overview");
    let [first, own] = ["k0", key].map(|it| operator::region_of(&whole, it).expect("a region"));
    let coordinator = first.leader.expect("a leader").store_id;
    let peers = &own.region.as_ref().expect("its peers").peers;
    let mut stores = own.leader.iter().chain(peers).map(|it| it.store_id);
    let other = stores.find(|it| *it != coordinator).expect("a peer");
    let led = operator::transfer_leader(&placements, key, other, PATIENCE);
    led.await.expect("it leads");
}

/// Moves the leader's replica of the region of `key` to the store that has none.
async fn move_leader_away(cluster: &Cluster, key: &str) {
    let whole = overview(&cluster.placements()).await.expect("an overview");
    let status = operator::region_of(&whole, key).expect("a region");
    let peers = &status.region.as_ref().expect("its peers").peers;
    let from = status.leader.expect("a leader").store_id;
    let mut stores = whole.stores.iter().filter_map(|it| it.store.as_ref());
    let has_no_voter = |id| peers.iter().take(3).all(|peer| peer.store_id != id);
    let to = stores.find(|it| has_no_voter(it.id)).expect("a store").id;
    let placements = cluster.placements();
    let moved = operator::move_peer(&placements, key, from, to, PATIENCE);
    moved.await.expect("it moves");
}
