//! Samples the CPU time and the anonymous memory of all processes in some control groups, and the disk space.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tinykv_env::OsEnv;
use tinykv_harness::Usage;
use tokio::time::{MissedTickBehavior, interval};

use crate::sizes::Outcome;

const INTERVAL: Duration = Duration::from_millis(20);
/// The disk space is read once in this many samples.
const DISK_SAMPLES: u64 = 25;

/// The kinds of process. The temporary cluster of a verification counts as a store and a member.
pub(super) const ROLES: [&str; 3] = ["store", "placement", TOOL];
pub(super) const TOOL: &str = "ctl";

/// The cost of one step.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    /// The time until the step's job was done.
    pub(super) time: Duration,
    /// The CPU time of all processes, including the compactions that follow the job.
    pub(super) cpu: Duration,
    /// The peak of the largest process in each of [`ROLES`].
    pub(super) memory_bytes: [u64; 3],
    /// The peaks of the stores' directories, and of all files but the imported one.
    pub(super) disk_bytes: [u64; 2],
    pub(super) longest_wait: Duration,
}

/// The control groups and directories that the samples cover.
#[derive(Clone)]
pub(super) struct Meter {
    /// The files that list the processes of the groups.
    pub(super) process_lists: Vec<PathBuf>,
    pub(super) store_dirs: Vec<PathBuf>,
    /// The free space without a cluster.
    pub(super) free_bytes: u64,
}

impl Meter {
    /// Runs `work`, and returns its result with the CPU time, the memory and the disk space.
    pub(super) async fn during<T>(
        &self,
        work: impl Future<Output = Outcome<T>>,
    ) -> Outcome<(T, Cost)> {
        let (mut cost, mut cpu) = (Cost::default(), BTreeMap::new());
        self.sample_processes(&mut cost, &mut cpu)?;
        let cpu_before: Duration = cpu.values().sum();
        let mut samples = interval(INTERVAL);
        samples.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut work, mut number) = (Box::pin(work), 0u64);
        loop {
            let done = tokio::select! {
                done = &mut work => Some(done?),
                _ = samples.tick() => None,
            };
            self.sample_processes(&mut cost, &mut cpu)?;
            if number.is_multiple_of(DISK_SAMPLES) || done.is_some() {
                self.sample_disk(&mut cost)?;
            }
            if let Some(done) = done {
                cost.cpu = cpu.values().sum::<Duration>() - cpu_before;
                return Ok((done, cost));
            }
            number += 1;
        }
    }

    /// Returns the size of each file of the stores' trees, except those that vanish meanwhile.
    pub(super) fn table_sizes(&self) -> impl Iterator<Item = u64> {
        let dirs = self.store_dirs.iter().map(|it| it.join("engine/lsm"));
        let entries = dirs.flat_map(|it| it.read_dir()).flatten().flatten();
        entries.flat_map(|it| it.metadata()).map(|it| it.len())
    }

    /// `cpu` has the last CPU time of every process that was seen, also if it has exited since.
    fn sample_processes(&self, cost: &mut Cost, cpu: &mut BTreeMap<u32, Duration>) -> Outcome {
        for list in &self.process_lists {
            for id in std::fs::read_to_string(list)?.lines() {
                let arguments = std::fs::read_to_string(format!("/proc/{id}/cmdline"));
                // A process may exit at any time. Until its `exec`, it is a copy of this program.
                let (Ok(usage), Ok(arguments)) = (Usage::of(id.parse()?), arguments) else {
                    continue;
                };
                if !arguments.contains("tinykv-ctl") {
                    continue;
                }
                let has_role = |role: &&str| arguments.contains(&format!("role-{role}"));
                let role = ROLES.iter().position(has_role).unwrap_or(ROLES.len() - 1);
                cost.memory_bytes[role] = cost.memory_bytes[role].max(usage.anonymous_bytes);
                cpu.insert(id.parse()?, usage.cpu);
            }
        }
        Ok(())
    }

    fn sample_disk(&self, cost: &mut Cost) -> Outcome {
        let free_bytes = OsEnv::shared().available_space(&std::env::temp_dir())?;
        let store_bytes = self.store_dirs.iter().map(|it| dir_bytes(it)).sum();
        let used = [store_bytes, self.free_bytes.saturating_sub(free_bytes)];
        for (peak, bytes) in cost.disk_bytes.iter_mut().zip(used) {
            *peak = bytes.max(*peak);
        }
        Ok(())
    }
}

/// Returns the size of the files below a directory. Those that vanish meanwhile have none.
fn dir_bytes(dir: &Path) -> u64 {
    let entries = dir.read_dir().into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => dir_bytes(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    });
    bytes.sum()
}
