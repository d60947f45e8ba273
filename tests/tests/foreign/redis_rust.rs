//! Tests the Rust crate `redis` with the pool `deadpool-redis`, through a separate program in the
//! directory next to this file.

use std::process::Command;

use super::{assert_success, cluster, skip};

/// Environment variable with the path of the compiled program, which CI builds.
const PROGRAM: &str = "TINYKV_TEST_REDIS_RUST";

#[test]
fn a_rust_redis_connection_pool_works() {
    let Some(program) = std::env::var_os(PROGRAM) else {
        let how = format!(
            "cargo build --manifest-path tests/tests/foreign/redis_rust/Cargo.toml --target-dir DIR, \
             and {PROGRAM}=DIR/debug/redis-rust"
        );
        return skip("redis for Rust", &how);
    };
    let cluster = cluster();
    let output = Command::new(program).arg(&cluster.resp()[2]).output();
    let output = output.expect("it was built");
    assert_success(&output, &cluster);
}
