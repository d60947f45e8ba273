//! Runs a Python program that uses Redis's protocol through redis-py, and checks its own invariants.

use std::process::Stdio;

use tokio::process::{Child, Command};

use super::load::PARTS;

/// The variable that names a Python with redis-py.
pub(super) const PYTHON_VARIABLE: &str = "TINYKV_TEST_PYTHON";

/// Transfers between raw keys in different regions, which must preserve the total.
pub(super) const TRANSFERS: &str = include_str!("transfers.py");

/// Pipelines and commands on several keys, which must be ordered and atomic across regions (U1, U7).
pub(super) const ORDER: &str = include_str!("order.py");

/// The running program. Dropping it kills the program.
pub(super) struct RedisClient(Child);

impl RedisClient {
    /// Starts a program with the number of parts and the stores' URLs as its arguments.
    pub(super) fn start(source: &str, urls: &[String]) -> Result<RedisClient, String> {
        let python = std::env::var(PYTHON_VARIABLE);
        let python = python.map_err(|error| format!("{PYTHON_VARIABLE}: {error}"))?;
        let child = Command::new(&python)
            .args(["-c", source, &PARTS.to_string()])
            .args(urls)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn();
        let child = child.map_err(|error| format!("{python}: {error}"))?;
        Ok(RedisClient(child))
    }

    /// Stops the program and returns the number of its acknowledged writes.
    pub(super) async fn stop(mut self) -> Result<u64, String> {
        drop(self.0.stdin.take());
        let output = self
            .0
            .wait_with_output()
            .await
            .map_err(|it| it.to_string())?;
        let count = String::from_utf8_lossy(&output.stdout).trim().parse();
        count.map_err(|_| String::from_utf8_lossy_owned(output.stderr))
    }
}
