//! Changes the addresses of hosts, and the speed of the network between them.

use std::error::Error;
use std::io;
use std::time::Duration;

use super::FaultContext;
use crate::Node;
use crate::chaos::REPLICATION_TIMEOUT;
use crate::health::wait_until_replicated;
use crate::network::Host;
use crate::scenario::restart_with_new_ip;

pub(super) async fn restart(scene: &mut FaultContext<'_>) -> Result<(), String> {
    scene.network.set_round_trip(Duration::from_millis(30));
    for node in scene.victims(scene.fleet.cluster.nodes()) {
        restart_with_new_ip(&mut scene.fleet.cluster, scene.network, node).await?;
        scene.count("restarted", 1);
    }
    scene.network.set_round_trip(Duration::ZERO);
    Ok(())
}

pub(super) async fn vanish(scene: &mut FaultContext<'_>) -> Result<(), Box<dyn Error>> {
    let node = scene.fleet.pick_target(scene.random).await;
    scene.network.unplug(Host::Own(node));
    scene.fleet.cluster.kill(node)?;
    scene.sleep_between(0, 3_000).await;
    let successor = match node {
        Node::Placement(_) => Node::Placement(0),
        Node::Store(_) => Node::Store(0),
    };
    scene
        .network
        .reassign(Host::Own(node), Host::Neighbour(successor))?;
    scene.count("addresses_reused", 1);
    scene.sleep_between(1_000, 4_000).await;
    scene.network.assign_new_ip(Host::Own(node))?;
    scene.fleet.cluster.start(node)?;

    let neighbour = scene
        .fleet
        .neighbour
        .as_ref()
        .ok_or("no second cluster runs")?;
    let stores = wait_until_replicated(&neighbour.placements(), 1, REPLICATION_TIMEOUT)
        .await?
        .stores
        .len();
    let keys = neighbour.ctl_ok(&["export", "--raw"]) + &neighbour.ctl_ok(&["export", "--txn"]);
    if stores == 1 && keys.is_empty() {
        Ok(())
    } else {
        Err(format!("M12: the second cluster has {stores} stores and the keys {keys:?}").into())
    }
}

pub(super) async fn slow_down(scene: &mut FaultContext<'_>) -> io::Result<()> {
    let node = scene.fleet.pick_target(scene.random).await;
    let host = scene.host(node);
    let (network, random) = (&mut *scene.network, &mut *scene.random);
    network.set_round_trip(Duration::from_millis(random.between(2, 300)));
    network.set_look_up_time(Duration::from_millis(random.below(5_000)));
    network.limit_bandwidth(host, random.between(2, 20));
    scene.fleet.cluster.kill(node)?;
    scene.fleet.cluster.start(node)?;
    scene.count("slowed", 1);
    scene.sleep_between(3_000, 10_000).await;
    scene.network.set_round_trip(Duration::ZERO);
    scene.network.set_look_up_time(Duration::ZERO);
    scene.network.heal();
    Ok(())
}
