//! Chooses the faults of a seed and their timing.

use std::time::Duration;

use tinykv_env::{CrashMode, Prng, SystemError};

use super::network::Cut;

/// An operating system error, and the calls of a process that fail with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SyscallFault {
    pub(super) error: SystemError,
    pub(super) calls: Calls,
}

/// A selection of the calls that can fail with an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Calls {
    /// Only the n-th call from now.
    Nth(u64),
    /// The n-th call from now and all later ones.
    FromNth(u64),
    /// One in n calls.
    OneIn(u64),
}

impl From<SyscallFault> for tinykv_env::Fault {
    fn from(refusal: SyscallFault) -> tinykv_env::Fault {
        match refusal.calls {
            Calls::Nth(n) => tinykv_env::Fault::nth(refusal.error, n),
            Calls::FromNth(n) => tinykv_env::Fault::from_nth(refusal.error, n),
            Calls::OneIn(n) => tinykv_env::Fault::one_in(refusal.error, n),
        }
    }
}

/// A fault to inject, or the healing of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Cut links between processes.
    Partition(Cut),
    /// Restore all links and choose new network conditions.
    Heal,
    /// Crash a process immediately. `mode` determines which data its disk keeps.
    Crash { process: usize, mode: CrashMode },
    /// Crash a process in the middle of its n-th I/O from now.
    CrashAtIo {
        process: usize,
        ios: u64,
        mode: CrashMode,
    },
    /// Pause a process for a while, perhaps with its clocks. It then resumes, unaware of the pause.
    Pause { process: usize, for_: Duration },
    /// Change the sync latency of a process's disk.
    SlowDisk { process: usize, sync: Duration },
    /// Cut the power to all processes at the same instant.
    PowerLoss { mode: CrashMode },
    /// Transfer the leadership of a group.
    Transfer,
    /// Move a peer of a group to a store that has none.
    Move,
    /// Split a region.
    Split,
    /// Merge a region into a neighbour.
    Merge,
    /// Send an administrator's request to placement.
    Admin { call: AdminCall, store: usize },
    /// Add a member to the placement group.
    AddMember,
    /// Remove a member from the placement group.
    RemoveMember,
    /// Set a process's wall clock to be off by `offset_ms` milliseconds.
    ClockJump { process: usize, offset_ms: i64 },
    /// Temporarily limit the free space on a process's disk to `slack` bytes.
    DiskFull {
        process: usize,
        slack: u64,
        for_: Duration,
    },
    /// Temporarily fail system calls of a process.
    Refuse {
        process: usize,
        refusal: SyscallFault,
        for_: Duration,
    },
    /// Fail one of a process's next syncs.
    SyncError { process: usize, syncs: u64 },
    /// Stop a process and flip a bit in its log, below the log's own durability watermark.
    LogDamage { process: usize, place: u64 },
    /// Temporarily lower a process's leader priority, even across restarts.
    Reluctance { process: usize, for_: Duration },
}

/// An administrator's request to placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AdminCall {
    /// Drain a store, or cancel a drain.
    Drain,
    /// Start or stop evicting leaders from a store.
    EvictLeaders,
    /// Scatter all regions.
    Scatter,
    /// Change the replica count.
    SetReplicas,
    /// Set or remove the replica count of a prefix.
    ChangeRule,
    /// Give up the regions that only lost stores had.
    GiveUp,
}

impl AdminCall {
    fn of(self, store: usize) -> Fault {
        Fault::Admin { call: self, store }
    }
}

/// Properties of the network and the machines that can be disabled in addition to the scheduled
/// faults.
const AMBIENT_KINDS: [&str; 16] = [
    "stopped_clock",
    "vanish",
    "new_address",
    "thin_link",
    "shards",
    "support",
    "loss",
    "double",
    "late",
    "replay",
    "garble",
    "drift",
    "late_notice",
    "sleep",
    "joint",
    "crash_in_job",
];

/// The commands that only seeds with accidents have. Fewer replicas would hide the bugs of Raft.
pub(super) const PLOT_KINDS: [&str; 3] = ["replica_count", "rule", "give_up"];

/// Returns all kinds of faults that can be disabled.
pub(super) fn kinds() -> impl Iterator<Item = &'static str> {
    scheduled_kinds()
        .filter(|kind| *kind != "heal")
        .chain(PLOT_KINDS)
        .chain(AMBIENT_KINDS)
}

/// Returns the kinds of scheduled faults, including healing.
pub(super) fn scheduled_kinds() -> impl Iterator<Item = &'static str> {
    WEIGHTS.iter().map(|(kind, _)| *kind)
}

/// The relative frequency of each kind in the seeds that enable it. A setup can disable every kind
/// except healing.
const WEIGHTS: [(&str, u64); 24] = [
    ("heal", 3),
    ("partition", 2),
    ("crash", 2),
    ("crash_at_io", 2),
    ("pause", 2),
    ("slow_disk", 2),
    ("power_loss", 1),
    ("transfer_leader", 3),
    ("move_peer", 2),
    ("split", 4),
    ("merge", 4),
    ("drain", 2),
    ("evict_leaders", 2),
    ("scatter", 1),
    ("add_member", 2),
    ("remove_member", 2),
    ("clock_jump", 2),
    ("disk_full", 2),
    ("no_descriptors", 2),
    ("no_memory", 1),
    ("no_quota", 2),
    ("sync_error", 1),
    ("log_damage", 1),
    ("reluctance", 1),
];

/// The kinds of system call failure. Each seed enables at least one.
const SYSCALL_FAULTS: [&str; 3] = ["no_descriptors", "no_memory", "no_quota"];

/// The fault generator of a seed.
#[derive(Debug)]
pub(super) struct Plan {
    random: Prng,
    /// The kinds enabled in this seed, each repeated according to its weight. Some seeds enable all
    /// kinds and some only a few, so that one kind does not always mask the effects of another.
    kinds: Vec<&'static str>,
    pause: (u64, u64),
    /// The number of processes, from the first, that faults can hit.
    targets_max: usize,
}

impl Plan {
    pub(super) fn generate(mut random: Prng) -> Plan {
        let mut kinds = Vec::new();
        for (kind, weight) in WEIGHTS {
            if !random.chance(3) {
                kinds.extend((0..weight).map(|_| kind));
            }
        }
        if !SYSCALL_FAULTS.iter().any(|refusal| kinds.contains(refusal)) {
            kinds.extend(random.pick(&SYSCALL_FAULTS));
        }
        let pause = (random.between(50, 300), random.between(400, 2_000));
        Plan {
            random,
            kinds,
            pause,
            targets_max: usize::MAX,
        }
    }

    /// Creates a plan with only these kinds of faults, at short intervals. Only the first process
    /// crashes, so the others keep their quorum.
    pub(super) fn frequent(kinds: &[&'static str], random: Prng) -> Plan {
        Plan {
            random,
            kinds: kinds.to_vec(),
            pause: (20, 400),
            targets_max: 1,
        }
    }

    /// Creates a plan with only these kinds of faults, which can hit any process.
    pub(super) fn of_kinds(kinds: Vec<&'static str>, random: Prng) -> Plan {
        Plan {
            random,
            kinds,
            pause: (50, 700),
            targets_max: usize::MAX,
        }
    }

    /// Returns the delay until the next fault, its kind, and the fault itself. `processes` is the
    /// number of possible targets.
    pub(super) fn next(&mut self, processes: usize) -> (Duration, &'static str, Fault) {
        let wait = Duration::from_millis(self.random.between(self.pause.0, self.pause.1));
        let process = self.random.below(processes.min(self.targets_max) as u64) as usize;
        let kind = self.random.pick(&self.kinds).copied().unwrap_or("heal");
        (wait, kind, self.fault(kind, process))
    }

    /// Returns a random downtime for a crashed process.
    pub(super) fn downtime(&mut self) -> Duration {
        Duration::from_millis(self.random.between(10, 1_500))
    }

    fn fault(&mut self, kind: &str, process: usize) -> Fault {
        match kind {
            "partition" => Fault::Partition(self.cut()),
            "crash" => Fault::Crash {
                process,
                mode: self.mode(),
            },
            "crash_at_io" => Fault::CrashAtIo {
                process,
                ios: self.random.between(1, 60),
                mode: self.mode(),
            },
            "pause" => Fault::Pause {
                process,
                for_: Duration::from_millis(self.random.between(100, 3_000)),
            },
            "slow_disk" => {
                let sync = Duration::from_micros(match self.random.below(6) {
                    0 => match self.random.between(400_000, 1_500_000) {
                        // The disk hangs until roughly the end of the safety phase.
                        long @ 1_200_000.. => 4 * long,
                        crawling => crawling,
                    },
                    1 | 2 => self.random.between(10_000, 400_000),
                    _ => self.random.between(100, 2_000),
                });
                Fault::SlowDisk { process, sync }
            }
            "power_loss" => Fault::PowerLoss { mode: self.mode() },
            "transfer_leader" => Fault::Transfer,
            "move_peer" => Fault::Move,
            "split" => Fault::Split,
            "merge" => Fault::Merge,
            "drain" => AdminCall::Drain.of(process),
            "evict_leaders" => AdminCall::EvictLeaders.of(process),
            "scatter" => AdminCall::Scatter.of(process),
            "replica_count" => AdminCall::SetReplicas.of(process),
            "rule" => AdminCall::ChangeRule.of(process),
            "give_up" => AdminCall::GiveUp.of(process),
            "add_member" => Fault::AddMember,
            "remove_member" => Fault::RemoveMember,
            "clock_jump" => {
                let jump = self.random.between(1, 200_000) as i64;
                let offset_ms = if self.random.chance(2) { jump } else { -jump };
                Fault::ClockJump { process, offset_ms }
            }
            "disk_full" => Fault::DiskFull {
                process,
                slack: self.random.below(128 << 10),
                for_: Duration::from_millis(self.random.between(100, 2_000)),
            },
            "no_descriptors" => self.syscall_fault(
                process,
                &[
                    SystemError::ProcessDescriptors,
                    SystemError::MachineDescriptors,
                ],
            ),
            "no_memory" => self.syscall_fault(process, &[SystemError::Memory, SystemError::Busy]),
            "no_quota" => {
                self.syscall_fault(process, &[SystemError::DiskFull, SystemError::QuotaFull])
            }
            "sync_error" => Fault::SyncError {
                process,
                syncs: self.random.between(1, 20),
            },
            "log_damage" => Fault::LogDamage {
                process,
                place: self.random.next_u64(),
            },
            "reluctance" => Fault::Reluctance {
                process,
                for_: Duration::from_millis(self.random.between(500, 4_000)),
            },
            _ => Fault::Heal,
        }
    }

    fn syscall_fault(&mut self, process: usize, errors: &[SystemError]) -> Fault {
        let error = self.random.pick(errors).copied();
        let calls = match self.random.below(3) {
            0 => Calls::Nth(self.random.between(1, 40)),
            1 => Calls::FromNth(self.random.between(1, 40)),
            _ => Calls::OneIn(self.random.between(2, 20)),
        };
        Fault::Refuse {
            process,
            refusal: SyscallFault {
                error: error.unwrap_or(SystemError::Memory),
                calls,
            },
            for_: Duration::from_millis(self.random.between(100, 2_000)),
        }
    }

    fn cut(&mut self) -> Cut {
        // Favour single broken links. They are the hardest case, because no other process notices
        // them.
        let cuts: &[Cut] = if self.random.chance(3) {
            &[Cut::Link, Cut::LinkOneWay]
        } else {
            &Cut::ALL
        };
        self.random.pick(cuts).copied().unwrap_or(Cut::Isolate)
    }

    fn mode(&mut self) -> CrashMode {
        self.random
            .pick(&CrashMode::ALL)
            .copied()
            .unwrap_or(CrashMode::DropUnsynced)
    }
}
