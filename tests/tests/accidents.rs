//! Processes that start on old, partial and foreign data directories, and the ways out of a loss.

mod directories;
mod log_end;
mod losses;
mod placement;
mod stores;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tinykv_harness::{Cluster, Node, http, scenario};

use crate::{binary, within_limit};

/// Timeout for the cluster to reach an expected state.
const PATIENCE: Duration = Duration::from_secs(90);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A cluster, with the actions of its machines and its operator.
struct Deployment(Cluster);

impl Deployment {
    fn planned(members: usize, stores: usize) -> Deployment {
        Deployment(Cluster::new(binary(), members, stores).expect("a plan"))
    }

    fn running(members: usize, stores: usize) -> Deployment {
        Deployment(within_limit(scenario::start(
            Deployment::planned(members, stores).0,
        )))
    }

    fn start(&mut self, nodes: &[Node]) {
        for node in nodes {
            self.0.start(*node).expect("started");
        }
    }

    fn kill(&mut self, nodes: &[Node]) {
        for node in nodes {
            self.0.kill(*node).expect("killed");
        }
    }

    /// Kills a process, and copies its directory to the named volume.
    fn snapshot(&mut self, node: Node, volume: &str) {
        self.kill(&[node]);
        replace(&self.0.log_dir().join(volume), self.0.data_dir(node));
    }

    /// Kills a process, and moves its directory to the named volume.
    fn unmount(&mut self, node: Node, volume: &str) {
        self.snapshot(node, volume);
        remove(self.0.data_dir(node));
    }

    /// Kills a process, and replaces its directory by a copy of the named volume.
    fn mount(&mut self, node: Node, volume: &str) {
        self.kill(&[node]);
        replace(self.0.data_dir(node), &self.0.log_dir().join(volume));
    }

    /// Polls a condition until it holds.
    #[track_caller]
    fn until(&mut self, what: &str, mut holds: impl FnMut(&mut Deployment) -> bool) {
        let begin = tokio::time::Instant::now();
        while !holds(self) {
            assert!(
                begin.elapsed() < PATIENCE,
                "{what}\n{}\n{}",
                self.output("status"),
                self.0.logs()
            );
            within_limit(async {
                tokio::time::sleep(POLL_INTERVAL).await;
                Ok(())
            });
        }
    }

    /// Waits until `/readyz` has this status, and a body that contains `text`.
    #[track_caller]
    fn until_readiness(&mut self, node: Node, status: u16, text: &str) {
        self.until(&format!("{node:?} answers {status} `{text}`"), |it| {
            assert_eq!(
                it.0.poll_exit(node).expect("a child"),
                None,
                "{}",
                it.0.log_tail(node, 9)
            );
            let page = within_limit(async {
                Ok(http::get_with_status(it.0.address(node), "/readyz").await)
            });
            page.is_ok_and(|page| page.0 == status && page.1.contains(text))
        });
    }

    /// Waits until a process exits with code 3, and checks that it names the remedy.
    #[track_caller]
    fn until_refused(&mut self, node: Node, remedy: &str) {
        let mut exit = None;
        self.until(&format!("{node:?} exits"), |it| {
            exit = it.0.poll_exit(node).expect("a child");
            exit.is_some()
        });
        println!("{}", self.0.log_tail(node, 9));
        assert_eq!(exit.and_then(|it| it.code()), Some(3));
        let reason = self.0.exit_reason(node).expect("the exit is explained");
        assert!(reason.contains(remedy), "the refusal lacks `{remedy}`");
    }

    /// Waits until `status` is unhealthy, and reports `text`.
    #[track_caller]
    fn until_reported(&mut self, text: &str) {
        self.until(text, |it| {
            let status = it.output("status");
            status["healthy"] == false && status.to_string().contains(text)
        });
    }

    /// Repeats a command until it succeeds.
    #[track_caller]
    fn run(&mut self, line: &str) {
        self.until(line, |it| {
            let output = it.0.ctl(&Vec::from_iter(line.split(' ')));
            print!("{}", String::from_utf8_lossy(&output.stderr));
            output.status.success()
        });
    }

    /// Returns the output of a command that may fail.
    fn output(&self, line: &str) -> Value {
        let output = self.0.ctl(&Vec::from_iter(line.split(' ')));
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    fn get(&self, key: &str) -> Value {
        self.0.json(&format!("get {key}"))[0]["value"].clone()
    }

    /// Returns the contents of a process's file `IDENTITY`.
    fn identity(&self, node: Node) -> Value {
        let text = fs::read_to_string(self.0.data_dir(node).join("IDENTITY")).unwrap_or_default();
        let (body, _checksum) = text.trim_end().rsplit_once('\n').unwrap_or_default();
        serde_json::from_str(body).unwrap_or_default()
    }

    fn id(&self, node: Node) -> u64 {
        self.identity(node)["identity"]["member_id"]
            .as_u64()
            .expect("an identity")
    }

    /// Runs a command that changes placement's state, and waits until a store has saved the change.
    /// `text` must occur in the new state.
    fn run_until_copied(&mut self, line: &str, text: &str, store: Node) {
        self.run(line);
        let hex = Vec::from_iter(text.bytes().map(|it| format!("{it:02x}"))).concat();
        self.until("the store has a copy", |it| {
            fs::read_to_string(it.0.data_dir(store).join("PLACEMENT"))
                .is_ok_and(|copy| copy.contains(&hex))
        });
    }

    /// Rebuilds placement in the empty directory of the first member, and starts that member.
    fn rebuild(&mut self, from: Node, without: Option<Node>) {
        let (from, without) = (
            self.0.address(from),
            without.map(|it| format!(" --without {}", self.0.address(it))),
        );
        self.run(&format!(
            "member rebuild --from {from} --name placement-1 --data-dir placement-1 --yes{}",
            without.unwrap_or_default()
        ));
        self.start(&[Node::Placement(0)]);
    }
}

fn remove(path: &Path) {
    if path.is_dir() {
        fs::remove_dir_all(path).expect("removed");
    } else if path.exists() {
        fs::remove_file(path).expect("removed");
    }
}

/// Replaces a file or directory by a copy of `source`, or by nothing if that does not exist.
fn replace(path: &Path, source: &Path) {
    remove(path);
    if source.exists() {
        let copied = Command::new("cp")
            .args(["-a", "--sparse=always"])
            .args([source, path])
            .status();
        assert!(copied.expect("there is cp").success());
    }
}
