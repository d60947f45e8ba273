//! Damages a table on one store after another. The cluster must repair each by itself (D10).

use super::FaultContext;
use crate::Node;
use crate::chaos::fleet::STORES;
use crate::rot::{damage_table, wait_until_repaired};

pub(super) async fn inject(scene: &mut FaultContext<'_>) -> Result<(), String> {
    for node in scene.victims((0..STORES).map(Node::Store).collect()) {
        let cluster = &scene.fleet.cluster;
        if let Some(table) = damage_table(cluster, node, scene.random.below(100)) {
            wait_until_repaired(cluster, &table).await?;
            scene.count("tables_repaired", 1);
        }
    }
    Ok(())
}
