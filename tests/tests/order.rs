//! No client can see a region's boundary or a paused clock. The simulator covers the same promises under
//! faults; these tests cover sockets, threads and the costs.

mod atomicity;
mod paused_leader;
mod syncs;

use std::process::Command;

use tinykv_harness::operator::{split, transfer_leader};
use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, Node, scenario};

use crate::{TIME_LIMIT, within_limit};
use paused_leader::StoppableClock;

/// The bound between the two regions of the replicated cluster.
const BOUND: &str = "m";

#[test]
fn regions_and_paused_clocks_are_invisible_in_a_replicated_cluster() {
    let mut planned = Cluster::new(crate::binary(), 1, 3).expect("a plan");
    let mut clock = StoppableClock::install(&mut planned, Node::Store(0));
    let mut cluster = within_limit(scenario::start(planned));
    within_limit(split(&cluster.placements(), &[BOUND], TIME_LIMIT));
    lead(&mut cluster, "a", 0);
    lead(&mut cluster, BOUND, 1);
    atomicity::two_msets_leave_no_mixture(&cluster);
    atomicity::reads_see_no_half_of_a_transaction(&cluster);
    atomicity::a_later_set_is_never_visible_first(&cluster);
    atomicity::exec_fails_after_any_write_to_a_watched_key(&cluster);
    paused_leader::returns_no_overwritten_value(&mut cluster, &mut clock);
}

/// Makes the store with this index lead a key's region.
fn lead(cluster: &mut Cluster, key: &str, index: usize) {
    let overview = within_limit(scenario::wait(cluster));
    let mut stores = overview.stores.iter().filter_map(|it| it.store.as_ref());
    let store = stores.find(|it| it.address == cluster.address(Node::Store(index)));
    let id = store.expect("the store is registered").id;
    within_limit(transfer_leader(&cluster.placements(), key, id, TIME_LIMIT));
}

/// Compiles a library from C, and preloads it into a process that has yet to start.
fn preload(cluster: &mut Cluster, node: Node, code: &str) {
    let [source, library] =
        ["preload.c", "preload.so"].map(|name| cluster.log_dir().join(name).display().to_string());
    std::fs::write(&source, code).expect("the directory is writable");
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", "-o", &library, &source, "-ldl"])
        .output()
        .expect("a C compiler is installed");
    assert!(compiled.status.success(), "{compiled:?}");
    let variable = ("LD_PRELOAD".to_owned(), library);
    cluster.site(node).environment.extend([variable]);
}

fn connect(cluster: &Cluster, store: usize) -> Connection {
    Connection::open(&cluster.resp()[store]).expect("the store listens")
}

/// Sends inline commands in one write.
fn send(connection: &mut Connection, commands: &[impl AsRef<str>]) {
    let lines = commands.iter().map(|it| format!("{}\r\n", it.as_ref()));
    let sent = connection.send(String::from_iter(lines).as_bytes());
    sent.expect("the connection is open");
}

fn receive(connection: &mut Connection) -> Answer {
    connection.read().expect("the store replies")
}

fn pipeline(connection: &mut Connection, commands: &[impl AsRef<str>]) -> Vec<Answer> {
    send(connection, commands);
    commands.iter().map(|_| receive(connection)).collect()
}

/// Repeats a command until it succeeds, because a busy machine may cause an election.
fn call(connection: &mut Connection, command: &str) -> Answer {
    let began = tokio::time::Instant::now();
    loop {
        send(connection, &[command]);
        match receive(connection) {
            Answer::Error(error) => assert!(began.elapsed() < TIME_LIMIT, "{command}: {error}"),
            answer => return answer,
        }
    }
}

/// Returns `commands` between `MULTI` and `EXEC`.
fn transaction(commands: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut lines = vec!["MULTI".to_owned()];
    lines.extend(commands);
    lines.push("EXEC".to_owned());
    lines
}
