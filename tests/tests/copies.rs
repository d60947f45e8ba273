//! Copies a store's data directory as the deployment guide describes, and then starts both copies.

use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use tinykv_harness::{Cluster, Node, http};
use tokio::time::timeout;

/// Timeout of each step.
const LIMIT: Duration = Duration::from_secs(60);

/// The exit code of a process whose data directory is rejected.
const REFUSED: i32 = 3;

struct Site(Cluster);

impl Site {
    /// Copies a stopped store's directory with `cp -a`. The destination must not exist yet.
    fn copy(&self, from: usize, to: usize) {
        let (from, to) = (Node::Store(from), Node::Store(to));
        let copied = Command::new("cp")
            .arg("-a")
            .args([self.0.data_dir(from), self.0.data_dir(to)])
            .status();
        assert!(copied.expect("there is cp").success());
    }

    /// Starts a store and waits until placement has admitted it.
    fn come_back(&mut self, store: usize) {
        self.0.start(Node::Store(store)).expect("started");
        let address = self.0.address(Node::Store(store)).to_owned();
        self.0.poll_until(&["store", "list"], |stores| {
            let stores: serde_json::Value = serde_json::from_str(stores).expect("JSON");
            let mut stores = stores.as_array().expect("a list").iter();
            stores.any(|store| store["address"] == address.as_str() && store["state"] == "up")
                // The list may still show the killed process at this address.
                && runtime().block_on(http::get(&address, "/health")).is_ok()
        });
    }

    /// Starts a store and asserts that it is rejected.
    fn assert_refused(&mut self, store: usize) {
        self.0.start(Node::Store(store)).expect("started");
        self.assert_ends(store);
    }

    /// Asserts that a store running on the stale copy exits and reports the reason.
    fn assert_ends(&mut self, store: usize) {
        let node = Node::Store(store);
        let ended = runtime().block_on(async { timeout(LIMIT, self.0.wait_for_exit(node)).await });
        let Ok(ended) = ended else {
            panic!("it goes on\n{}", self.0.logs());
        };
        let status = ended.expect("a process of ours");
        let Some(said) = self.0.exit_reason(node) else {
            panic!("it gives no reason\n{}", self.0.logs());
        };
        assert_eq!(status.code(), Some(REFUSED), "{said}");
        let directory = self.0.data_dir(node).to_string_lossy();
        let sentence = "another copy of this data directory";
        assert!(said.contains(sentence), "{said}");
        assert!(said.contains(&*directory), "{said}");
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}

/// Starts three stores that each hold every region. A fourth process is configured without data, as
/// the new host for one of them.
fn site() -> Site {
    let binary = crate::binary();
    let mut site = Site(Cluster::new(binary, 1, 4).expect("a plan"));
    site.0.start_stores(3);
    site.0.ctl_ok(&["put", "greeting", "hello"]);
    site
}

#[test]
fn only_the_first_started_copy_of_a_store_keeps_running() {
    let mut site = site();
    site.0.kill(Node::Store(0)).expect("killed");
    site.copy(0, 3);
    site.come_back(3);
    for _start in 0..3 {
        site.assert_refused(0);
    }
    site.0.poll_until(&["status"], |_| true);

    // The reverse case: the original starts first, so the copy is rejected.
    site.0.kill(Node::Store(3)).expect("killed");
    std::fs::remove_dir_all(site.0.data_dir(Node::Store(0))).expect("removed");
    site.copy(3, 0);
    site.come_back(3);
    site.assert_refused(0);
    site.0.poll_until(&["status"], |_| true);
    site.0
        .poll_until(&["get", "greeting"], |answer| answer.contains("hello"));
    assert_eq!(
        site.0.poll_exit(Node::Store(3)).expect("ours"),
        None,
        "it runs"
    );
}

#[test]
fn a_store_exits_when_a_later_copy_of_its_directory_is_admitted() {
    let mut site = site();
    // A copy of a running store would lack what the store acknowledges afterwards.
    site.0
        .signal(Node::Store(0), Signal::SIGSTOP)
        .expect("paused");
    site.copy(0, 3);
    site.come_back(3);
    // The original runs for a moment before it is refused. Without its peers, it cannot acknowledge
    // an entry in that time.
    let peers = [1, 2].map(Node::Store);
    for peer in peers {
        site.0.kill(peer).expect("killed");
    }
    site.0
        .signal(Node::Store(0), Signal::SIGCONT)
        .expect("resumed");
    site.assert_ends(0);
    for peer in peers {
        site.0.start(peer).expect("started");
    }
    site.0
        .poll_until(&["get", "greeting"], |answer| answer.contains("hello"));
    site.0.poll_until(&["status"], |_| true);
}
