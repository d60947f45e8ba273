//! The task that keeps a node's report of its resources current.

use std::path::PathBuf;

use tinykv_replica::StateMachine;

use crate::handle::NodeHandle;
use crate::resources::SAMPLE_INTERVAL;

/// Samples the node's resources until the future is dropped.
pub(super) async fn run<S: StateMachine>(node: NodeHandle<S>, data_dir: PathBuf) {
    loop {
        let resources = node.resources();
        resources
            .sample(data_dir.clone(), node.disk(), node.now())
            .await;
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}
