//! The health checks of a running store.

use std::sync::Arc;

use tinykv_machine::apply::StoreMachine;
use tinykv_node::handle::NodeHandle;
use tinykv_node::readiness::Readiness;
use tinykv_process::probes::{Health, Probes};
use tinykv_process::process::Stop;
use tinykv_process::spawn::FatalHandler;

use crate::context::cluster::ClusterState;

pub(super) fn probes(
    cluster: Arc<ClusterState>,
    node: NodeHandle<StoreMachine>,
    fatal: FatalHandler,
    stop: Stop,
) -> Probes {
    Probes::new(fatal, stop, readiness_check(Arc::clone(&cluster), node))
        .with_closed_check(move || cluster.role.is_closed())
}

/// Returns the function that decides whether the running store is ready.
fn readiness_check(
    cluster: Arc<ClusterState>,
    node: NodeHandle<StoreMachine>,
) -> impl Fn() -> Health {
    // A store without replicas cannot serve anything before placement has answered.
    let is_empty = node.directory().all().is_empty();
    move || match node.readiness() {
        _ if is_empty && cluster.wanted_replicas().is_none() => {
            Health::unhealthy("joining the cluster")
        }
        _ if cluster.state_copy.replicas_to_replace() > 0 => Health::unhealthy(format!(
            "replacing the former store at this address (replicas left: {})",
            cluster.state_copy.replicas_to_replace()
        )),
        Readiness::Ready if cluster.role.is_closed() => {
            Health::healthy("running; the cluster refuses clients, see /primary")
        }
        Readiness::Ready if node.is_out_of_space() => {
            Health::healthy("serving reads and deletes; the disk has no room for writes")
        }
        Readiness::Ready if !cluster.placement_responds() => {
            Health::healthy("serving; the placement driver does not answer this store")
        }
        Readiness::Ready => Health::healthy("serving"),
        unready => Health::unhealthy(unready),
    }
}
