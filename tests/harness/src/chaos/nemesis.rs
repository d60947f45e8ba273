//! The faults injected into the cluster. Each strike repairs its fault before it returns.

mod clock;
mod descriptors;
mod full;
mod hosts;
mod injection;
mod log;
mod partition;
mod power;
mod process;
mod quota;
mod rot;
mod stall;
mod sync;
mod wipe;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;
use tinykv_env::Prng;
use tokio::time::sleep;

use super::disk::Kind;
use super::fleet::{Fleet, Requirements};
use super::load::{DISK_FULL, History};
use crate::network::{Host, Network};
use crate::tool::find;
use crate::{FakeClock, Node};
use partition::Shape;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Nemesis {
    /// Kill one, several or all processes with `kill -9`.
    Kill,
    /// Pause a process with SIGSTOP for half a second to ten seconds.
    Pause,
    /// Isolate one process from the others.
    Isolate,
    /// Partition the processes into two groups.
    Halves,
    /// Partition the stores so that each reaches only its two neighbours.
    Ring,
    /// Partition the stores into two halves, with one store that reaches both.
    Bridge,
    /// Drop one process's packets to the others, but not theirs to it.
    OneWay,
    /// Isolate the placement leader and a region's leader from their peers, but not from clients.
    Leaders,
    /// Restart each process in turn with SIGTERM and a new IP address, in zones 30 ms apart.
    Restart,
    /// Delete the directory of each store and member in turn, and restart it with the same flags.
    Wipe,
    /// Make a host vanish without a reset, and give its IP address to a second cluster.
    Vanish,
    /// Delay packets by up to 300 ms and look-ups by up to 5 s, thin a link, and restart its process.
    SlowNetwork,
    /// Cut the power of one process, all stores or all processes, on ext4.
    PowerExt4,
    /// Cut the power of one process, all stores or all processes, on xfs.
    PowerXfs,
    /// Make a store's fsync fail.
    Fsync,
    /// Damage a table on each store in turn.
    Rot,
    /// Make a leader's fsyncs hang.
    HungDisk,
    /// Delay a leader's fsyncs by 400 ms.
    SlowDisk,
    /// Fill the disks of stores.
    DiskFull,
    /// Exhaust the disk quotas of stores, on btrfs.
    Quota,
    /// Leave processes with few or no free file descriptors.
    Descriptors,
    /// Make log writes fail, with a full disk or a closed pipe.
    Log,
    /// Make wall clocks jump, and restart processes with different monotonic clocks.
    Clock,
}

/// The operator's tasks that a nemesis may interrupt in a combined run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Severity {
    /// Any task: the nemesis loses no data, and tolerates a process that exits.
    Mild,
    /// Only rotations.
    Severe,
}

/// The processes that a nemesis strikes, if it takes them in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Victims {
    All,
    One,
}

/// Counters and measurements of the injected faults, by name.
pub(super) type FaultStats = BTreeMap<&'static str, u64>;

/// The cluster, network and run state that a strike operates on.
pub(super) struct FaultContext<'a> {
    pub(super) fleet: &'a mut Fleet,
    pub(super) network: &'a mut Network,
    pub(super) random: &'a mut Prng,
    pub(super) fired: &'a mut FaultStats,
    pub(super) history: &'a History,
    /// Upper limit on the randomly chosen duration of a fault.
    pub(super) fault_time_max: Duration,
    pub(super) victims: Victims,
}

impl FaultContext<'_> {
    fn host(&self, node: Node) -> Host {
        self.network.host_at(self.fleet.cluster.address(node))
    }

    /// Returns all candidates, or a random one.
    fn victims(&mut self, candidates: Vec<Node>) -> Vec<Node> {
        match self.victims {
            Victims::All => candidates,
            Victims::One => Vec::from_iter(self.random.pick(&candidates).copied()),
        }
    }

    fn count(&mut self, what: &'static str, times: u64) {
        *self.fired.entry(what).or_default() += times;
    }

    /// Sleeps for a random time between `least` and `most` milliseconds, capped at `fault_time_max`. The
    /// duration is a parameter of the fault, not a wait for a condition.
    async fn sleep_between(&mut self, least: u64, most: u64) {
        let drawn = Duration::from_millis(self.random.between(least, most));
        sleep(drawn.min(self.fault_time_max)).await;
    }
}

impl Nemesis {
    /// Returns the nemesis's name on the command line.
    pub fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Returns a message if the host lacks a program or library that this nemesis needs.
    pub(super) fn missing_requirement(self) -> Option<String> {
        let package = |program: &str, package: &str| match find(program) {
            Some(_) => None,
            None => Some(format!("`{program}` is not installed (Debian: {package})")),
        };
        match self {
            Nemesis::PowerExt4 | Nemesis::DiskFull => Kind::Ext4.missing_requirement(),
            Nemesis::PowerXfs => Kind::Xfs.missing_requirement(),
            Nemesis::Quota => Kind::Btrfs.missing_requirement(),
            Nemesis::Fsync | Nemesis::HungDisk | Nemesis::SlowDisk => package("strace", "strace"),
            Nemesis::Clock => FakeClock::missing_requirement(),
            _ => None,
        }
    }

    /// Returns the environment that this nemesis requires for the processes.
    pub(super) fn requirements(self) -> Requirements {
        let disks = match self {
            Nemesis::PowerExt4 | Nemesis::DiskFull => vec![Kind::Ext4],
            Nemesis::PowerXfs => vec![Kind::Xfs],
            Nemesis::Quota => vec![Kind::Btrfs],
            _ => Vec::new(),
        };
        Requirements {
            disks,
            fake_clocks: self == Nemesis::Clock,
            verifies_often: self == Nemesis::Rot,
            log_disks: self == Nemesis::Log,
            neighbour: self == Nemesis::Vanish,
        }
    }

    /// Returns `None` if the nemesis needs an environment that a combined run lacks.
    pub(super) fn severity(self) -> Option<Severity> {
        match self {
            Nemesis::Kill
            | Nemesis::Pause
            | Nemesis::Isolate
            | Nemesis::Halves
            | Nemesis::Ring
            | Nemesis::Bridge
            | Nemesis::OneWay
            | Nemesis::Leaders
            | Nemesis::SlowNetwork
            | Nemesis::PowerExt4 => Some(Severity::Mild),
            Nemesis::Restart
            | Nemesis::Wipe
            | Nemesis::Fsync
            | Nemesis::Rot
            | Nemesis::HungDisk
            | Nemesis::SlowDisk
            | Nemesis::DiskFull
            | Nemesis::Descriptors => Some(Severity::Severe),
            // The sites must keep their clocks in step.
            Nemesis::Clock => None,
            Nemesis::Vanish | Nemesis::PowerXfs | Nemesis::Quota | Nemesis::Log => None,
        }
    }

    /// Returns whether the nemesis waits for the effect of writes, which a standby refuses.
    pub(super) fn needs_writes(self) -> bool {
        matches!(self, Nemesis::Fsync | Nemesis::HungDisk | Nemesis::SlowDisk)
    }

    /// Returns whether the nemesis destroys replicas, so that the others must be complete before it.
    pub(super) fn loses_replicas(self) -> bool {
        matches!(self, Nemesis::Wipe | Nemesis::Fsync | Nemesis::Rot)
    }

    /// Returns the counters that must be nonzero for the run to be meaningful.
    pub(super) fn required_counters(self) -> &'static [&'static str] {
        match self {
            Nemesis::Kill => &["killed"],
            Nemesis::Restart => &["restarted"],
            Nemesis::Wipe => &["volumes_wiped"],
            Nemesis::Vanish => &["addresses_reused"],
            Nemesis::SlowNetwork => &["slowed"],
            Nemesis::Pause => &["paused"],
            Nemesis::Isolate
            | Nemesis::Halves
            | Nemesis::Ring
            | Nemesis::Bridge
            | Nemesis::OneWay
            | Nemesis::Leaders => &["partitions", "packets_dropped"],
            Nemesis::PowerExt4 | Nemesis::PowerXfs => &["power_lost"],
            Nemesis::Fsync => &["ended_with_74", "replicas_replaced"],
            Nemesis::Rot => &["tables_repaired"],
            Nemesis::HungDisk => &[stall::HUNG_RECOVERY_KEY],
            Nemesis::SlowDisk => &[stall::SLOW_RECOVERY_KEY],
            Nemesis::DiskFull => &["disks_filled", DISK_FULL, "served_while_full"],
            Nemesis::Quota => &["quotas_set", "served_while_full"],
            Nemesis::Descriptors => &["descriptors_used_up", "served_without_descriptors"],
            Nemesis::Log => &["log_disks_filled", "log_pipes_closed"],
            Nemesis::Clock => &["clocks_set"],
        }
    }

    /// Injects the fault once and then repairs it.
    ///
    /// # Errors
    /// The cluster violated a guarantee, or the fault could not be injected or repaired.
    pub(super) async fn inject(self, scene: &mut FaultContext<'_>) -> Result<(), String> {
        match self {
            Nemesis::Kill => process::kill(scene).await,
            Nemesis::Restart => hosts::restart(scene).await,
            Nemesis::Wipe => wipe::inject(scene).await,
            Nemesis::Vanish => hosts::vanish(scene)
                .await
                .map_err(|error| error.to_string()),
            Nemesis::SlowNetwork => hosts::slow_down(scene)
                .await
                .map_err(|error| error.to_string()),
            Nemesis::Pause => process::pause(scene).await,
            Nemesis::Isolate => partition::inject(scene, Shape::Isolate).await,
            Nemesis::Halves => partition::inject(scene, Shape::Halves).await,
            Nemesis::Ring => partition::inject(scene, Shape::Ring).await,
            Nemesis::Bridge => partition::inject(scene, Shape::Bridge).await,
            Nemesis::OneWay => partition::inject(scene, Shape::OneWay).await,
            Nemesis::Leaders => partition::inject(scene, Shape::Leaders).await,
            Nemesis::PowerExt4 | Nemesis::PowerXfs => power::inject(scene).await,
            Nemesis::Fsync => sync::inject(scene).await,
            Nemesis::Rot => rot::inject(scene).await,
            Nemesis::HungDisk => stall::hang(scene).await,
            Nemesis::SlowDisk => stall::slow_disk(scene).await,
            Nemesis::DiskFull => full::inject(scene).await,
            Nemesis::Quota => quota::inject(scene).await,
            Nemesis::Descriptors => descriptors::inject(scene).await,
            Nemesis::Log => log::inject(scene).await,
            Nemesis::Clock => clock::inject(scene).await,
        }
    }
}
