//! `rueidis`, a client for Go.

use std::process::Command;

use super::{assert_success, cluster, skip};

/// Environment variable with the directory of a Go module that requires the client.
const MODULE: &str = "TINYKV_TEST_GO_MODULE";

#[test]
fn rueidis_works() {
    let Some(module) = std::env::var_os(MODULE) else {
        let how = format!(
            "go mod init clients && go get github.com/redis/rueidis@v1 in a new DIR, and {MODULE}=DIR"
        );
        return skip("rueidis for Go", &how);
    };
    let cluster = cluster();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/foreign/redis_go.go");
    let output = Command::new("go")
        .args(["run", script, &cluster.resp()[1]])
        .current_dir(module)
        .output()
        .expect("go is there");
    assert_success(&output, &cluster);
}
