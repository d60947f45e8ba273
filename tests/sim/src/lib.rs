//! A deterministic simulator that runs whole clusters of production code on one thread, in virtual
//! time.
//!
//! The seed determines everything: network conditions, clock rates, memtable and log segment sizes,
//! the kinds of faults, and the clients' requests. Stores run the production `Shard`, `Engine` and
//! state machine over [`tinykv_env::SimEnv`], along with the production service, reporting and
//! splitting code. Only threads, sockets and gRPC are left out; tests with real processes cover
//! those.
//!
//! Three in five seeds have a placement group of one or three members. Each member runs the
//! production core, `tinykv_placement::core`, from its leader loop to its gRPC methods. It has its
//! own machine, which suffers the same faults as those of the stores. In these seeds, stores send
//! heartbeats and execute orders, and clients look up routes. Administrators call placement to move
//! leaders and peers, split regions, drain stores, evict leaders and scatter regions.
//!
//! The membership of the placement group changes too. An added member asks which cluster it joins,
//! registers, and gets a peer in the group. Any member can be removed, including founders and
//! leaders, and its process detects the removal by itself.
//!
//! Every process starts with the shipped checks of its data directory, and a member with an empty one
//! runs the shipped discovery. Two seeds in fifty follow a script of accidents (`world/plots`): a
//! directory vanishes, returns, goes back to an older copy or loses a part. Their operator also changes
//! replica counts and rules, and runs `member rebuild`, `recover` and `region give-up`.
//!
//! In seeds without members, the simulator does placement's work, more aggressively than any
//! administrator, and clients get their routes directly from the simulator.
//!
//! Clients run the shipped `RawClient`, and exchange wire protocol messages with the stores.
//! Their requests come from one of two independent workload generators. MVCC transactions also run
//! through the whole `TransactionClient`. Some seeds run Redis's commands, transactions and scripts
//! instead, from the sender's `Attempts` to Lua and the collections. Others send pipelines to the
//! stores' Redis servers, which run the production code of a connection without its socket.
//!
//! A run has two phases. In the safety phase any component may fail, and the invariants must hold
//! after each event. In the liveness phase all faults are healed, and these conditions must hold
//! within bounded time:
//!
//! - Every key can be written, read and scanned.
//! - The newest regions tile the key space, and placement's routes match them.
//! - All replicas of a region are equal, and no removed peer remains.
//!
//! Finally, the linearizability checker verifies the clients' histories key by key. A scan's
//! results from each region must also match that region's state at one instant.
//!
//! The simulated operating system can fail any kind of call for any length of time. It reports a
//! lack of descriptors, memory, disk space or quota, or that it is busy. A lack of space may show
//! at the call itself or when a sync writes back the cache. The affected data is not yet
//! acknowledged, so these errors may cause only a delay. Any other sync failure ends the process
//! and marks its replicas as damaged.
//!
//! A third of the seeds have `lease-reads = "on"` in some or all processes. In the others, a machine
//! may stop together with its clocks (`world/stops`).
//!
//! Messages to stores are delivered by address. A store may return at another address, and its old
//! one may go to another store or cluster (`addresses`). Hosts may vanish without resetting their
//! connections, and links may be so thin that messages queue up.
//!
//! The same seed produces the same trace on every machine. All time and randomness derive from the
//! seed, and no ordering depends on addresses or hashes.
//!
//! # Message encoding
//!
//! | between | encoding |
//! | --- | --- |
//! | peers | the production transport's checksummed frames, preceded by its hello and verified by its checks |
//! | snapshots | message and region state in the same encoding; data as key-value pairs, because snapshot files belong to the streaming shell, which tests with real processes cover |
//! | clients and stores | encoded requests and responses of the wire protocol; commands are encoded once, as in the log |
//! | stores' heartbeats to each other and to placement; placement's other requests, responses and orders | encoded and decoded, using the production conversions |
//!
//! Messages between peers can also be corrupted: a bit is flipped, the payload is truncated under a
//! valid checksum, or the hello names another cluster or a stale start. All such messages are
//! rejected and counted.
//!
//! # Invariants
//!
//! Each invariant is checked after every event that can break it. In the table, `I` is
//! `invariants`, `D` is `invariants/durable`, and `L` is `invariants/rounds`, which tracks what
//! voters have promised their leader.
//!
//! | id | checked by |
//! | --- | --- |
//! | R1 | `I::on_leader` |
//! | R2 | `D::on_entries`: every synced entry, on any store |
//! | R3 | `I::on_election`: a new leader has every entry that any replica has applied |
//! | R4 | `I::on_applied`, by position and by effect; replicas are compared at the end |
//! | R5 | `I::on_progress` while a process runs; `D::on_hard_state`, `D::on_vote`, `D::on_recovered` across restarts |
//! | R6 | `I::on_commit` when a leader commits, `D::check_acknowledged` when it applies; both halves of a joint configuration |
//! | R7 | `I::on_commit` |
//! | R8 | `D::check_election`: elected by voters of the current configuration; the core asserts one change at a time |
//! | R9 | R4, and the tree asserts that an applied index never decreases |
//! | R10 | `I::on_read`: the read index covers all earlier commits, is applied, belongs to the leader's term, and is confirmed by a later round |
//! | C1 | the checker, over all operations |
//! | C2 | `L::on_lease`: a lease starts at the acknowledged round; `L::on_send`: a peer does not vote until its promise expires |
//! | R11 | liveness after healing; `placement/checks`: a leader knows its peers' addresses |
//! | R12 | `I::on_send`: a leader that transfers leadership has no lease |
//! | M1 | `I::on_region`, `check_routes`, the tiling at the end |
//! | M2 | `I::on_region`; at apply time, K6 in `observed_machine` |
//! | M3 | `I::on_lease`, in true time, including hibernating groups |
//! | M4 | M1, R4 and the comparison at the end; `L::on_lease`: no renewal during a split |
//! | M5 | M1, R4 and the comparison at the end; M3: a target's lease covers the keys of its merged source |
//! | M6 | a crash during snapshot installation; R4, `D::on_recovered`, the comparison at the end |
//! | M7 | `I::on_region`, `I::on_leader`, `I::on_progress`, leftover peers at the end |
//! | M8, M9, M10 | `invariants/placement`; M10 also by liveness, when replicas are removed beside a lost store |
//! | M11 | liveness, with leaders that fail as they enter or leave a joint configuration |
//! | M12 | `envelope` |
//! | M13, M14 | `world/rebuild`: one seed in fifty loses placement; M9 holds across the rebuild |
//! | M16 | `world/script`: no member serves from an older copy; M8 and M9 hold across it |
//! | M17 | `world/space`: no store holds more than its disk allows, and placement comes to rest |
//! | M18 | `invariants/heartbeats` |
//! | A2 | `world/drill`: one seed in fifty has a slow disk as its only fault |
//! | B5 to B8, B10 | `archives`: eight seeds in a hundred |
//! | B8, B9, B11 to B13, B15 | `world/sites`: one seed in fifty runs a primary beside its standby |
//! | B1, B2 | `transactions/backups`, `units/backups`: the shipped coordinators |
//! | K8 | `transactions/commit`: a rejected commit has no effect |
//! | C3 | `invariants/placement`: the rate at which timestamps advance |
//! | C4 | the checker |
//! | C7 | `invariants/support`: a bound peer does not vote, and a lease relies only on bound peers; M3 at each renewal |
//! | C8, C9 | the checker, in which a stale read begins earlier by its bound; `units/history` |
//! | D1 | `D::on_send`: an acknowledgement or a vote is durable before it is sent |
//! | D3, L1 | `D::on_recovered` |
//! | D4 | `World::on_work_result`: a process whose sync failed has exited; `Host::engine_failure`: no other error ends a process |
//! | D5, D6 | `Host::recover`: damage is detected, and a crash is not reported as damage; `D::on_recovered`: discarded entries never reappear; `D::on_send`: peers that were damaged or lost neither vote nor acknowledge |
//! | D5, D7 | `world::tail_drill`: damage to the last frame is corrected or reported, and a follower with a shorter log catches up |
//! | D8 | liveness once space is available again; the checker: writes rejected meanwhile had no effect |
//! | D9 | `world::accidents`: only a wrong directory is refused; D3, R6 and R8 show one that is not; `world::search`: no second cluster is founded or joined; `world::members`: a process exits if and only if it was removed |
//! | D8, L12 | `world::space_drill`: full disks take deletes, and then writes again within a time limit |
//! | pins | `world::pin_drill`: pins hold through restarts and failovers, and block no repair or drain |
//! | D10 | `world::rot_drill`: a rotten table is gone and its regions are whole within a time limit |
//! | D11 | `world::salvage`: every key is served again; `invariants/losses`: exactly the warned writes are lost |
//! | K1 | the checker: a rejected write is never visible |
//! | K4 | `host/work`: an expired proposal is rejected immediately; the checker |
//! | K2 | `client::fates` |
//! | K6 | `observed_machine` |
//! | K9 to K13 | `programs/locks`, `programs/lock_host`: one seed in fifty |
//! | T5 | `programs/tables`: one seed in fifty |
//! | U1, U2 | `units/history`: one serial order explains all replies and the final state |
//! | U7, U8 | `units/connections`: that order is also each connection's, and no write precedes an `EXEC` that watched its key |
//! | U3 | `units/calls`: no unit meets damage; `units/records` at the end |
//! | U4, U6 | `units/clients` |
//! | W1, W2, W3, W5 | `feeds/transcript`: a watch delivers exactly the applied writes; liveness: it delivers all of them |
//! | W4 | `feeds/journals`: a limit explains each loss of history |
//! | X5 | `store/collection`: compactions drop nothing that a replay needs; R4: no decision depends on records that may have been collected |
//!
//! # Modules
//!
//! - `setup` holds the parameters of a run, and `minimize` shrinks those of a failing seed.
//! - `world` drives the run and injects its faults.
//! - `host` is a machine with one process on it. `store` and `placement` are the two kinds of
//!   process, and `runtime` polls their production tasks.
//! - `client` is a simulated client, and `workload` generates its requests.
//! - `transactions` and `units` are the clients of MVCC transactions and of Redis's commands.
//! - `feeds` runs the client's `Watcher` in about one seed in five.
//! - `invariants` checks safety, and `judge` checks that a batch of seeds has enough coverage.

mod addresses;
mod archives;
mod capacities;
mod client;
mod envelope;
mod event;
mod faults;
mod feeds;
mod host;
mod identities;
mod invariants;
mod judge;
mod minimize;
mod network;
mod observed_machine;
mod placement;
mod process;
mod programs;
mod report;
mod runtime;
mod schedule;
mod setup;
mod store;
mod trace;
mod transactions;
mod units;
mod workload;
mod world;

pub use judge::{BATCH_MIN, check_coverage};
pub use minimize::{MinimalFailure, minimize};
pub use network::{Address, Conditions, Cut, Network};
pub use report::Report;
pub use schedule::Schedule;
pub use setup::{Profile, Setup};
pub use trace::Trace;

/// The result of running one seed.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Statistics of the run.
    pub report: Report,
    /// A description of the violation that ended the run, if any.
    pub violation: Option<String>,
    /// The full trace, if it was requested.
    pub trace: Option<String>,
    /// Number of scheduled faults that came due, including those that had no target.
    pub faults_due: u64,
}

/// Runs one seed with all of its faults enabled.
pub fn run(seed: u64, profile: Profile, keep_trace: bool) -> Outcome {
    run_with(seed, &Setup::new(profile), keep_trace)
}

/// Runs one seed with the given setup. A failed assertion in the code under test also counts as a
/// violation.
pub fn run_with(seed: u64, setup: &Setup, keep_trace: bool) -> Outcome {
    let mut world = world::World::new(seed, setup, keep_trace);
    let life = std::panic::AssertUnwindSafe(|| world.run());
    let (ended, probes) = tinykv_machine::probe::collect(|| std::panic::catch_unwind(life));
    let violation = ended.unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("a panic without text");
        Some(format!("assertion: {text}"))
    });
    let mut outcome = world.into_outcome(violation);
    for probe in probes {
        outcome.report.probe(probe);
    }
    outcome
}

/// Sets the receiver of failed assertions in a release, where [`run`] cannot catch them. The process then
/// exits with 1.
pub fn on_fatal_violation(report: impl Fn(&str) + Send + Sync + 'static) {
    if cfg!(panic = "abort") {
        std::panic::set_hook(Box::new(move |panic| {
            let text = panic.payload_as_str().unwrap_or("a panic without text");
            report(&format!("assertion: {text}"));
            std::process::exit(1);
        }));
    }
}

#[cfg(test)]
mod tests;
