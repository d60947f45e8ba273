//! The command line, asked about a cluster of processes.

use std::process::{Command, Output};
use std::time::Duration;

use tokio::time::Instant;

use super::{Cluster, Node};

/// How long a cluster may take to get somewhere.
const LIMIT: Duration = Duration::from_secs(60);

impl Cluster {
    /// Starts one member of placement and the first stores, and waits until all of them are up and
    /// nothing is wrong.
    ///
    /// # Panics
    /// That does not come to be.
    pub fn start_stores(&mut self, stores: usize) {
        let first = (0..stores).map(Node::Store);
        for node in [Node::Placement(0)].into_iter().chain(first) {
            self.start(node).expect("started");
        }
        self.until(&["store", "list"], |list| {
            list.matches(r#""state": "up""#).count() == stores
        });
        self.until(&["status"], |_| true);
    }

    /// Runs the command line on this cluster; answers are JSON.
    ///
    /// # Panics
    /// It cannot be run at all.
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
            .output();
        output.expect("the command line runs")
    }

    /// What a command prints that has to succeed.
    ///
    /// # Panics
    /// It does not.
    pub fn done(&self, arguments: &[&str]) -> String {
        let output = self.ctl(arguments);
        let logs = || self.logs();
        assert!(
            output.status.success(),
            "{arguments:?}: {output:?}\n{}",
            logs()
        );
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// The JSON that a command prints which has to succeed. Its words are separated by spaces.
    ///
    /// # Panics
    /// It does not succeed.
    pub fn json(&self, line: &str) -> serde_json::Value {
        serde_json::from_str(&self.done(&line.split(' ').collect::<Vec<_>>())).expect(line)
    }

    /// Runs a command that has to be refused with a sentence.
    ///
    /// # Panics
    /// It is not.
    pub fn refused(&self, line: &str, sentence: &str) {
        let output = self.ctl(&line.split(' ').collect::<Vec<_>>());
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(1) && told.contains(sentence),
            "{line}: {output:?}"
        );
    }

    /// Repeats a question until its answer is as wanted and its exit code is 0.
    ///
    /// # Panics
    /// That takes longer than a minute.
    pub fn until(&self, question: &[&str], wanted: impl Fn(&str) -> bool) {
        let begun = Instant::now();
        loop {
            let output = self.ctl(question);
            let answer = String::from_utf8_lossy(&output.stdout).into_owned();
            if output.status.success() && wanted(&answer) {
                return;
            }
            let logs = || self.logs();
            assert!(
                begun.elapsed() < LIMIT,
                "{question:?}: {output:?}\n{}",
                logs()
            );
        }
    }
}
