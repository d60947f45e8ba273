//! The cluster under test: three placement members and five stores, each in its own network
//! namespace.

use std::path::Path;

use tempfile::TempDir;
use tinykv_env::Prng;
use tinykv_proto::placement::OverviewResponse;

use crate::health::{leading_member, overview, store_of};
use crate::network::{Host, Network};
use crate::{Cluster, FakeClock, Node, Output};

use super::disk::{Disk, Kind, LogDisk, prefix};

/// Number of placement members.
pub(super) const PLACEMENTS: usize = 3;
/// Number of stores.
pub(super) const STORES: usize = 5;

/// The environment that a nemesis requires for the processes.
#[derive(Clone, Debug, Default)]
pub(super) struct Requirements {
    /// Kinds of file system, assigned to the processes round-robin. If empty, the processes share
    /// the host's disk.
    pub(super) disks: Vec<Kind>,
    /// Whether each process has clocks of its own.
    pub(super) fake_clocks: bool,
    /// Whether the stores verify their files all the time.
    pub(super) verifies_often: bool,
    /// Whether each process writes its log to a small dedicated disk.
    pub(super) log_disks: bool,
    /// Whether a second cluster runs on the same network.
    pub(super) neighbour: bool,
}

/// The processes and their environment. `cluster` comes first, so the processes exit before their
/// disks are removed.
#[derive(Debug)]
pub(super) struct Fleet {
    pub(super) cluster: Cluster,
    /// A second cluster of one member and one store, which no client uses.
    pub(super) neighbour: Option<Cluster>,
    /// Data disks by node index; empty if the processes share the host's disk.
    pub(super) disks: Vec<Disk>,
    /// Log disks by node index; empty if the logs are on the host's disk.
    pub(super) logs: Vec<LogDisk>,
    /// Wall clocks by node index; empty if the processes share the host's.
    clocks: Vec<FakeClock>,
    _dir: TempDir,
}

impl Fleet {
    /// Configures all processes, on the hosts that `host` names. Starts only the second cluster.
    pub(super) fn plan(
        binary: &Path,
        network: &mut Network,
        host: fn(Node) -> Host,
        wants: &Requirements,
        random: &mut Prng,
    ) -> Result<Fleet, String> {
        let failed = |error: std::io::Error| error.to_string();
        let dir = tempfile::Builder::new()
            .prefix(&prefix())
            .tempdir()
            .map_err(failed)?;
        let mut disks = Vec::new();
        let mut logs = Vec::new();
        let mut clocks = Vec::new();
        let mut planned = Vec::new();
        for node in 0..PLACEMENTS + STORES {
            let mut process = network.plan(host(Fleet::node(node))).map_err(failed)?;
            let site = &mut process.site;
            if !wants.disks.is_empty() {
                let kind = wants.disks[node % wants.disks.len()];
                let disk = Disk::new(dir.path(), &format!("disk-{node}"), kind)?;
                site.data_dir = Some(disk.data_dir());
                disks.push(disk);
            }
            if wants.fake_clocks {
                let clock =
                    FakeClock::new(dir.path().join(format!("clock-{node}"))).map_err(failed)?;
                site.clock_ahead = Some(random.below(100_000));
                site.environment = clock.environment();
                clocks.push(clock);
            }
            if wants.log_disks {
                let disk = LogDisk::new(dir.path(), &format!("log-{node}"))?;
                site.output = Output::File(disk.log());
                logs.push(disk);
            }
            planned.push(process);
        }
        let stores = planned.split_off(PLACEMENTS);
        let mut cluster = Cluster::at(binary, dir.path(), planned, stores).map_err(failed)?;
        if wants.verifies_often {
            cluster =
                cluster.with_store_arguments(&["--verify-every-s=2", "--verify-mib-per-s=64"]);
        }
        let mut neighbour = None;
        if wants.neighbour {
            let planned = network
                .cluster(binary, Host::Neighbour, 1, 1)
                .map_err(failed)?;
            neighbour.insert(planned).start_all().map_err(failed)?;
        }
        Ok(Fleet {
            cluster,
            neighbour,
            disks,
            logs,
            clocks,
            _dir: dir,
        })
    }

    /// Fails if a process other than `leaving` has exited by itself.
    pub(super) fn check_running(&mut self, leaving: Option<Node>) -> Result<(), String> {
        for node in self.cluster.nodes() {
            if leaving != Some(node)
                && let Some(status) = self.cluster.poll_exit(node).map_err(|it| it.to_string())?
            {
                return Err(format!("{node:?} ended by itself: {status}"));
            }
        }
        Ok(())
    }

    /// Returns the node index of a process.
    pub(super) fn node_index(node: Node) -> usize {
        match node {
            Node::Placement(number) => number,
            Node::Store(number) => PLACEMENTS + number,
        }
    }

    /// Returns the process with the given node index.
    pub(super) fn node(place: usize) -> Node {
        match place.checked_sub(PLACEMENTS) {
            None => Node::Placement(place),
            Some(number) => Node::Store(number),
        }
    }

    /// Fetches the cluster overview from placement. Fails if no member responds.
    pub(super) async fn fetch_overview(&self) -> Result<OverviewResponse, String> {
        let seen = overview(&self.cluster.placements()).await;
        seen.ok_or_else(|| "placement does not answer".to_owned())
    }

    /// Picks the target of a fault: the placement leader (30%), a region's leader (40%), or a
    /// random process.
    pub(super) async fn pick_target(&self, random: &mut Prng) -> Node {
        let any = Fleet::node(random.below((PLACEMENTS + STORES) as u64) as usize);
        let dice = random.below(10);
        match self.fetch_overview().await {
            Ok(whole) if dice < 3 => leading_member(&self.cluster, &whole).unwrap_or(any),
            Ok(whole) if dice < 7 => self.leader_of_a_region(&whole, random).unwrap_or(any),
            _ => any,
        }
    }

    /// Returns the store that leads a randomly chosen region.
    pub(super) fn leader_of_a_region(
        &self,
        whole: &OverviewResponse,
        random: &mut Prng,
    ) -> Option<Node> {
        let leader = random.pick(&whole.regions)?.leader.as_ref()?;
        store_of(&self.cluster, whole, leader.store_id)
    }

    /// Sets the wall clock offset of a process.
    pub(super) fn set_clock(&self, place: usize, seconds_ahead: i64) -> Result<(), String> {
        let set = self.clocks[place].set(seconds_ahead);
        set.map_err(|error| error.to_string())
    }
}
