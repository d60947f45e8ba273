//! Processes of a released version and of this one in one cluster.

use std::path::Path;

use tinykv_cluster::scenario::{self, Course};

use super::binary;

/// Names the `tinykv-ctl` of the release before.
const OLD: &str = "TINYKV_TEST_OLD";

#[test]
fn no_call_fails_while_a_cluster_is_upgraded() {
    let Some(old) = std::env::var_os(OLD) else {
        println!(
            "SKIPPED: {OLD} does not name the tinykv-ctl of an older release; to build it: \
             git worktree add target/old 8e0e971 && \
             cargo build --manifest-path target/old/Cargo.toml -p tinykv-ctl"
        );
        return;
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let upgrade = scenario::upgrade(Path::new(&old), binary(), 1, Course::Up, 4);
    match runtime.block_on(upgrade) {
        Ok(report) => {
            println!("{report:?}");
            assert_eq!(report.replaced, 4, "{report:?}");
            assert_eq!(report.refused, 2, "{report:?}");
            assert!(report.load.writes > 0, "{report:?}");
        }
        Err(problem) => panic!("{problem}"),
    }
}
