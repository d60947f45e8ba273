//! Runs command-line tool commands against a cluster of processes.

use std::process::{Command, Output};
use std::time::Duration;

use tokio::time::Instant;

use super::{Cluster, Node};

/// Timeout for the cluster to reach an expected state.
const LIMIT: Duration = Duration::from_mins(1);

impl Cluster {
    /// Starts one placement member and the first `stores` stores, and waits until all are up and
    /// the cluster is healthy, apart from having fewer stores than `replica_count`.
    ///
    /// # Panics
    /// A process cannot be started, or the cluster does not become healthy in time.
    pub fn start_stores(&mut self, stores: usize) {
        let first = (0..stores).map(Node::Store);
        for node in [Node::Placement(0)].into_iter().chain(first) {
            self.start(node).expect("started");
        }
        self.poll_until(&["store", "list"], |list| {
            list.matches(r#""state": "up""#).count() == stores
        });
        self.wait_for_start();
    }

    /// Waits until the cluster is healthy, apart from having fewer stores than `replica_count`.
    ///
    /// # Panics
    /// That takes more than a minute.
    pub fn wait_for_start(&self) {
        self.poll_output(&["status"], shows_started_cluster);
    }

    /// Runs the command-line tool against this cluster, with JSON output. It uses the files `credentials`
    /// and `keys` in the log directory for backups.
    ///
    /// # Panics
    /// The tool cannot be started.
    pub fn ctl(&self, arguments: &[&str]) -> Output {
        let output = Command::new(self.binary())
            .args(["-u", &self.placements().join(",")])
            .args(["-o", "json", "--timeout", "30"])
            .args(arguments)
            .current_dir(self.log_dir())
            .env(
                "TINYKV_BACKUP_CREDENTIALS",
                self.log_dir().join("credentials"),
            )
            .envs(
                Some(self.log_dir().join("keys"))
                    .filter(|it| it.exists())
                    .map(|it| ("TINYKV_BACKUP_KEY_FILE", it)),
            )
            .output();
        output.expect("the command line runs")
    }

    /// Runs a command that must succeed and returns its standard output.
    ///
    /// # Panics
    /// The command fails.
    pub fn ctl_ok(&self, arguments: &[&str]) -> String {
        let output = self.ctl(arguments);
        let logs = || self.logs();
        assert!(
            output.status.success(),
            "{arguments:?}: {output:?}\n{}",
            logs()
        );
        String::from_utf8_lossy_owned(output.stdout)
    }

    /// Runs a command that must succeed and parses its output as JSON. `line` is split into
    /// arguments at spaces.
    ///
    /// # Panics
    /// The command fails, or its output is not JSON.
    pub fn json(&self, line: &str) -> serde_json::Value {
        serde_json::from_str(&self.ctl_ok(&line.split(' ').collect::<Vec<_>>())).expect(line)
    }

    /// Runs a command that must exit with code 1 and an error message containing `sentence`.
    ///
    /// # Panics
    /// The exit code or the message differs.
    pub fn assert_refused(&self, line: &str, sentence: &str) {
        let output = self.ctl(&line.split(' ').collect::<Vec<_>>());
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(1) && told.contains(sentence),
            "{line}: {output:?}"
        );
    }

    /// Repeats a command until it exits with code 0 and its output satisfies `wanted`.
    ///
    /// # Panics
    /// The condition is not met within a minute.
    pub fn poll_until(&self, question: &[&str], wanted: impl Fn(&str) -> bool) {
        self.poll_output(question, |output| {
            output.status.success() && wanted(&String::from_utf8_lossy(&output.stdout))
        });
    }

    fn poll_output(&self, question: &[&str], wanted: impl Fn(&Output) -> bool) {
        let begun = Instant::now();
        loop {
            let output = self.ctl(question);
            if wanted(&output) {
                return;
            }
            let logs = || self.logs();
            assert!(
                begun.elapsed() < LIMIT,
                "{question:?}: {output:?}\n{}",
                logs()
            );
            crate::pause_between_polls();
        }
    }
}

/// Returns whether the JSON of `status` has no problem, apart from fewer stores than `replica_count`.
pub fn shows_started_cluster(status: &Output) -> bool {
    let json: serde_json::Value = serde_json::from_slice(&status.stdout).unwrap_or_default();
    let is_about_count = |command: &serde_json::Value| {
        command
            .as_str()
            .is_some_and(|it| it.starts_with("tinykv-ctl config set replica_count "))
    };
    let commands = json["commands"].as_array();
    commands.is_some_and(|all| all.iter().all(is_about_count))
}
