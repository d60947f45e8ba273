//! Transfers between raw keys in different regions, through redis-py. `transfers.py` checks that
//! the total is preserved.

use std::process::Stdio;

use tokio::process::{Child, Command};

use super::load::PARTS;

/// The running script. Dropping it kills the script.
pub(super) struct Transfers(Child);

impl Transfers {
    /// Starts the script. Reports a skip and returns `None` if `TINYKV_TEST_PYTHON` is not set.
    pub(super) fn start(stores: &[String]) -> Result<Option<Transfers>, String> {
        let Ok(python) = std::env::var("TINYKV_TEST_PYTHON") else {
            crate::skip("transfers by redis-py", "TINYKV_TEST_PYTHON is not set");
            return Ok(None);
        };
        let child = Command::new(&python)
            .args(["-c", include_str!("transfers.py"), &PARTS.to_string()])
            .args(stores)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn();
        let child = child.map_err(|error| format!("{python}: {error}"))?;
        Ok(Some(Transfers(child)))
    }

    /// Stops the script and returns the number of acknowledged transfers.
    pub(super) async fn stop(mut self) -> Result<u64, String> {
        drop(self.0.stdin.take());
        let output = self
            .0
            .wait_with_output()
            .await
            .map_err(|it| it.to_string())?;
        let count = String::from_utf8_lossy(&output.stdout).trim().parse();
        count.map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())
    }
}
