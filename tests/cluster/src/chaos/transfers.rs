//! Transfers between raw keys of different regions through redis-py; `transfers.py` checks their sum.

use std::process::Stdio;

use tokio::process::{Child, Command};

use super::load::PARTS;

/// The script at work. Dropping it ends it.
pub(super) struct Transfers(Child);

impl Transfers {
    /// `None`, loudly, without a Python that has the client.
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

    /// Returns how many transfers were confirmed.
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
