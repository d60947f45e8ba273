//! The report of a process's resources, for `status`, `doctor` and the alerts.
//!
//! A task samples each resource. One counts as *exhausted* once it has been at its limit for longer than a
//! peak lasts, and until it has been below it for a while. A problem therefore does not flap.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_process::memory::{container_budget, resident_bytes};
use tinykv_process::resources::{self, FileSystem, Resource, Usage};
use tinykv_process::server::Server;
use tinykv_proto::explain::ResourceUse;

use crate::storage::leader_priority::ShortageDetector;
use crate::storage::reserve::DiskState;

/// Interval between two samples.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// The time below its limit after which a resource is no longer exhausted.
const RELIEF_TIME_MIN: Duration = Duration::from_secs(4);
/// The descriptors that count as used although they are free. Retries take and return the last ones.
const DESCRIPTORS_FREE_MIN: u64 = 4;

/// A function that measures a resource. It may block.
type Gauge = Arc<dyn Fn() -> Option<Usage> + Send + Sync>;

/// The resources of a process, with their latest samples.
#[derive(Default)]
pub struct Resources {
    /// The resources that the owner of the node has added.
    gauges: Mutex<Vec<(Resource, Gauge)>>,
    states: Mutex<BTreeMap<Resource, State>>,
}

/// One measurement of a resource.
#[derive(Clone, Copy, Debug)]
struct Sample {
    resource: Resource,
    usage: Usage,
    /// Whether none of it is left at this moment.
    is_short: bool,
}

#[derive(Clone, Copy, Debug)]
struct State {
    usage: Usage,
    detector: ShortageDetector,
}

impl Resources {
    /// Adds a resource, which `gauge` measures. The gauge must not own the node.
    pub fn watch(
        &self,
        resource: Resource,
        gauge: impl Fn() -> Option<Usage> + Send + Sync + 'static,
    ) {
        self.gauges.lock().push((resource, Arc::new(gauge)));
    }

    /// Adds the connections of the process's port, and its memory. That is limited to `memory_bytes_max`,
    /// or by a smaller container.
    pub fn watch_process(&self, server: &Server, memory_bytes_max: u64) {
        let (peers, clients) = (server.connections(), server.connections());
        self.watch(Resource::PeerConnections, move || Some(peers.peers()));
        self.watch(Resource::ClientConnections, move || Some(clients.clients()));
        let limit = memory_bytes_max.min(container_budget().unwrap_or(u64::MAX));
        self.watch(Resource::Memory, move || {
            resident_bytes().map(|used| Usage { used, limit })
        });
    }

    /// Returns the latest sample of each resource.
    pub fn report(&self) -> Vec<ResourceUse> {
        let states = self.states.lock();
        let uses = states.iter().map(|(resource, state)| ResourceUse {
            name: resource.name().to_owned(),
            used: state.usage.used,
            limit: state.usage.limit,
            is_exhausted: state.detector.is_short(),
        });
        uses.collect()
    }

    /// Measures all resources, and records the samples.
    pub(crate) async fn sample(&self, data_dir: PathBuf, disk: DiskState, now: Duration) {
        let gauges = self.gauges.lock().clone();
        // The node's pool may hang with the disk.
        let samples = tokio::task::spawn_blocking(move || measure(&gauges, &data_dir, disk));
        if let Ok(samples) = samples.await {
            self.record(&samples, now);
        }
    }

    /// Replaces the samples. A resource that could not be measured is forgotten.
    fn record(&self, samples: &[Sample], now: Duration) {
        let mut states = self.states.lock();
        states.retain(|resource, _| samples.iter().any(|it| it.resource == *resource));
        for sample in samples {
            let state = states.entry(sample.resource).or_insert(State {
                usage: sample.usage,
                detector: ShortageDetector::new(sample.resource.peak_time_max(), RELIEF_TIME_MIN),
            });
            state.usage = sample.usage;
            state.detector.update(!sample.is_short, now);
        }
    }
}

impl Sample {
    fn new(resource: Resource, usage: Usage) -> Sample {
        let is_short = match resource {
            Resource::OpenFiles => usage.used + DESCRIPTORS_FREE_MIN >= usage.limit,
            _ => usage.is_at_limit(),
        };
        Sample {
            resource,
            usage,
            is_short,
        }
    }
}

fn measure(gauges: &[(Resource, Gauge)], data_dir: &Path, disk: DiskState) -> Vec<Sample> {
    let file_system = FileSystem::of(data_dir);
    let writability = file_system.map(|it| Usage::of_slots(it.is_read_only.into(), 1));
    let system = [
        (Resource::Inodes, file_system.and_then(|it| it.inodes)),
        (Resource::Writability, writability),
        (Resource::OpenFiles, resources::open_files()),
        (Resource::Threads, resources::threads()),
    ];
    let added = gauges.iter().map(|(resource, gauge)| (*resource, gauge()));
    let mut samples: Vec<Sample> = system
        .into_iter()
        .chain(added)
        .filter_map(|(resource, usage)| Some(Sample::new(resource, usage?)))
        .collect();
    let disk = file_system.map(|it| disk_sample(it, disk, &samples));
    samples.extend(disk);
    samples
}

/// Returns the sample of the disk's bytes. A node also refuses writes after one has failed although bytes
/// are free. That indicates a quota, unless one of the `others` explains it.
fn disk_sample(file_system: FileSystem, disk: DiskState, others: &[Sample]) -> Sample {
    let free_bytes = file_system.available_bytes + disk.held_bytes;
    let usage = Usage {
        used: file_system.total_bytes.saturating_sub(free_bytes),
        limit: file_system.total_bytes.saturating_sub(disk.reserve_bytes),
    };
    let has_other_cause = others
        .iter()
        .any(|it| it.is_short && it.resource.blocks_files());
    Sample {
        resource: Resource::Disk,
        usage,
        is_short: disk.is_low && (usage.is_at_limit() || !has_other_cause),
    }
}

#[cfg(test)]
mod tests;
