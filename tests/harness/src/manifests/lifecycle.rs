//! The procedures of `docs/kubernetes.md`, while a Redis client writes through the Service.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::time::{Instant, interval};

use super::container::Image;
use super::release::{Release, pod_name};
use super::{Outcome, until};
use crate::Node;
use crate::network::Network;
use crate::resp::{Answer, Connection};

/// Interval between the client's writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// The pod in which commands run.
const CONSOLE: Node = Node::Placement(0);

/// The results of [`lifecycle`].
#[derive(Debug, Serialize)]
pub struct LifecycleReport {
    /// The duration of each procedure in seconds.
    pub seconds: BTreeMap<&'static str, u64>,
    /// The number of writes. Each succeeded, and was read at the end.
    pub writes: usize,
}

/// Installs the chart, updates it, deletes each volume in turn, and scales it out and in.
///
/// # Errors
/// A procedure does not complete, or a write fails or is lost.
pub async fn lifecycle(binary: &Path, network: &mut Network) -> Outcome<LifecycleReport> {
    let image = Image::new(binary)?;
    let mut release = Release::new(&image, network);
    let (mut seconds, mut begin) = (BTreeMap::new(), Instant::now());
    let mut finish = async |procedure, release: &Release<'_>| -> Outcome {
        until(async || release.container(CONSOLE).ctl("status")).await?;
        seconds.insert(
            procedure,
            std::mem::replace(&mut begin, Instant::now())
                .elapsed()
                .as_secs(),
        );
        Ok(())
    };
    release.apply("insecure=true,image.tag=first").await?;
    finish("install", &release).await?;
    let endpoints = release.endpoints.subscribe();
    let writer =
        tokio::task::spawn_blocking(move || write(&endpoints).map_err(|it| it.to_string()));

    release.apply("image.tag=second").await?;
    finish("update", &release).await?;
    scale_members(&mut release).await?;
    finish("scaling members", &release).await?;
    for node in (0..3).flat_map(|it| [Node::Store(it), Node::Placement(it)]) {
        release.replace_volume(node).await?;
    }
    finish("six volumes", &release).await?;
    scale_stores(&mut release).await?;
    finish("scaling stores", &release).await?;

    let endpoints = std::mem::take(&mut release.endpoints).borrow().clone();
    let writes = writer.await??;
    let mut connection = Connection::open(&endpoints[&Node::Store(0)])?;
    for key in (0..writes).map(|it| it.to_string()) {
        if connection.call(&["GET", &key])? != Answer::bulk(&key) {
            return Err(format!("write {key} of {writes} is lost").into());
        }
    }
    Ok(LifecycleReport { seconds, writes })
}

async fn scale_stores(release: &mut Release<'_>) -> Outcome {
    release.apply("store.replicas=5").await?;
    for store in [4, 3].map(Node::Store) {
        let (address, console) = (release.address(store)?, release.container(CONSOLE));
        until(async || {
            match console
                .ctl(&format!("region list --store {address}"))?
                .lines()
                .count()
            {
                0 | 1 => Err(format!("no region has moved to {address}").into()),
                _ => Ok(()),
            }
        })
        .await?;
        // A drained store exits, which closes its connections.
        release.endpoints.send_modify(|it| drop(it.remove(&store)));
        console.ctl(&format!("store drain {address} --wait"))?;
    }
    release.apply("store.replicas=3").await
}

async fn scale_members(release: &mut Release<'_>) -> Outcome {
    release.apply("placement.replicas=5").await?;
    for name in [4, 3].map(Node::Placement).map(pod_name) {
        release
            .container(CONSOLE)
            .ctl(&format!("member remove {name} --wait"))?;
    }
    release.apply("placement.replicas=3").await
}

/// Writes new keys through each endpoint in turn, until the Service is gone. Returns their number.
fn write(endpoints: &watch::Receiver<BTreeMap<Node, String>>) -> Outcome<usize> {
    Builder::new_current_thread()
        .enable_time()
        .build()?
        .block_on(async {
            let (mut writes, mut ticks) = (0, interval(WRITE_INTERVAL));
            while endpoints.has_changed().is_ok() {
                let address = endpoints.borrow().values().cycle().nth(writes).cloned();
                let (address, key) = (address.ok_or("no store is ready")?, writes.to_string());
                match Connection::open(&address).and_then(|mut it| it.call(&["SET", &key, &key])) {
                    Ok(answer) if answer == Answer::ok() => writes += 1,
                    other => return Err(format!("write {key} at {address}: {other:?}").into()),
                }
                ticks.tick().await;
            }
            Ok(writes)
        })
}
