//! Tests two unmodified clients from PyPI: the pure-Python `tikv_python` 0.1.1 and the wheel
//! `tikv-client` 0.0.4.

use std::process::Command;

use tinykv_harness::fixtures::{PYTHON, assert_success, split_cluster};
use tinykv_harness::skip;

#[test]
fn python_client_calls_work_across_regions() {
    run("tikv_python==0.1.1", "tikv", "tikv_python.py");
}

#[test]
fn python_client_transactions_work_across_regions() {
    run("tikv-client==0.0.4", "tikv_client", "tikv_wheel.py");
}

fn run(package: &str, module: &str, script: &str) {
    let python = std::env::var(PYTHON).unwrap_or_else(|_| "python3".to_owned());
    let probe = Command::new(&python)
        .args(["-c", &format!("from {module} import RawClient")])
        .output();
    match probe {
        Ok(output) if output.status.success() => {}
        Ok(_) => {
            let how = format!(
                "{python} has no {module}; python3 -m venv DIR && DIR/bin/pip install \
                 {package}, and {PYTHON}=DIR/bin/python"
            );
            return skip(package, &how);
        }
        Err(error) => return skip(package, &format!("{python}: {error}")),
    }
    let cluster = split_cluster(crate::binary());
    let script = format!("{}/tests/foreign/{script}", env!("CARGO_MANIFEST_DIR"));
    let output = Command::new(&python)
        .arg(script)
        .args(cluster.placements().to_vec())
        .output()
        .expect("it ran a moment ago");
    assert_success(&output, &cluster);
}
