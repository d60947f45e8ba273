//! Tests the unmodified Python client `redis` 8.2.1 from PyPI.

use std::process::Command;

use super::{PYTHON, assert_success, cluster, skip};

#[test]
fn redis_py_transactions_and_locks_work() {
    let python = std::env::var(PYTHON).unwrap_or_else(|_| "python3".to_owned());
    let probe = Command::new(&python)
        .args(["-c", "import redis, django"])
        .output();
    if !probe.is_ok_and(|output| output.status.success()) {
        let how = format!(
            "{python} lacks redis or django; python3 -m venv DIR && DIR/bin/pip install \
             redis==8.2.1 django==5.2, and {PYTHON}=DIR/bin/python"
        );
        return skip("redis for Python", &how);
    }
    let cluster = cluster();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/foreign/redis_python.py");
    let output = Command::new(&python)
        .args([script, &cluster.resp()[0]])
        .output()
        .expect("it ran a moment ago");
    assert_success(&output, &cluster);
}
