//! The processor time that this process uses, and the time that is left for it.

use std::path::Path;
use std::time::Duration;

use nix::sched::{CpuSet, sched_getaffinity};
use nix::time::ClockId;
use nix::unistd::Pid;

use crate::cgroup::{self, ReadFile};

/// The unit of the times in `/proc`, which is the same on all of Linux's architectures.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// The system's counters at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuCounters {
    /// The processor time of this process.
    pub process: Duration,
    /// The time for which the machine's processors had nothing to run.
    pub idle: Duration,
    /// The most that this process may use, in thousandths of a core: its processors, or a cgroup's quota.
    pub limit_millicores: u64,
    /// The processor time that counts towards that limit. Other processes may share a quota.
    pub charged: Duration,
}

/// The use of the processors during an interval, in thousandths of a core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuUse {
    /// The time that the process has used.
    pub used: u64,
    /// The further time that it could have used.
    pub spare: u64,
}

impl CpuCounters {
    /// Reads the counters, or returns `None` on a system without `/proc`.
    pub fn read() -> Option<CpuCounters> {
        let read = |path: &Path| std::fs::read_to_string(path).ok();
        counters_from(&read, process_time(), allowed_processors()?)
    }

    /// Returns the use since `earlier`, which was read `elapsed` ago.
    pub fn since(&self, earlier: &CpuCounters, elapsed: Duration) -> CpuUse {
        let millicores = |now: Duration, before: Duration| {
            (1_000 * now.saturating_sub(before).as_micros() / elapsed.as_micros().max(1)) as u64
        };
        let charged = millicores(self.charged, earlier.charged);
        let allowed = self.limit_millicores.saturating_sub(charged);
        CpuUse {
            used: millicores(self.process, earlier.process),
            spare: allowed.min(millicores(self.idle, earlier.idle)),
        }
    }
}

/// Returns the number of processors on which this thread may run. The standard library's count would
/// round a quota down.
fn allowed_processors() -> Option<usize> {
    let this_thread = Pid::from_raw(0);
    let set = sched_getaffinity(this_thread).ok()?;
    Some(
        (0..CpuSet::count())
            .filter(|it| set.is_set(*it) == Ok(true))
            .count(),
    )
}

fn process_time() -> Duration {
    let time = ClockId::CLOCK_PROCESS_CPUTIME_ID.now();
    time.expect("every process has a processor clock").into()
}

fn counters_from(read: ReadFile<'_>, process: Duration, processors: usize) -> Option<CpuCounters> {
    // The first line sums all processors: user, nice, system, idle, and idle while a disk is awaited.
    let machine = read(Path::new("/proc/stat"))?;
    let idle = machine.split_ascii_whitespace().skip(4).take(2);
    let idle: u64 = idle.map(|it| it.parse::<u64>().ok()).sum::<Option<_>>()?;
    let mut counters = CpuCounters {
        process,
        idle: Duration::from_millis(idle.saturating_mul(CLOCK_TICK.as_millis() as u64)),
        limit_millicores: 1_000 * processors as u64,
        charged: process,
    };
    for group in cgroup::directories("cpu", read) {
        if let Some(quota) = quota_millicores(&group, read)
            && quota <= counters.limit_millicores
        {
            counters.limit_millicores = quota;
            counters.charged = group_time(&group, read).unwrap_or(process);
        }
    }
    Some(counters)
}

/// Returns a group's quota. The values for none, `max` and `-1`, do not parse.
fn quota_millicores(group: &Path, read: ReadFile<'_>) -> Option<u64> {
    let text = read(&group.join("cpu.max")).or_else(|| {
        let quota = read(&group.join("cpu.cfs_quota_us"))?;
        Some(quota + " " + &read(&group.join("cpu.cfs_period_us"))?)
    })?;
    let mut numbers = text.split_ascii_whitespace().map(str::parse::<u64>);
    let (quota, period) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
    quota.saturating_mul(1_000).checked_div(period)
}

/// Returns the processor time of all processes of a group. Only version 2 has it beside the quota.
fn group_time(group: &Path, read: ReadFile<'_>) -> Option<Duration> {
    let text = read(&group.join("cpu.stat"))?;
    let time = text.lines().find_map(|it| it.strip_prefix("usage_usec "))?;
    time.parse().ok().map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the spare time of a process on four processors that has used half a core for a second.
    fn spare(idle_ticks: &str, files: &[(&str, &str)]) -> u64 {
        let machine = format!("cpu  7 0 9 {idle_ticks} 0 0\ncpu0 1 1 1 1 1 0 0\n");
        let read = |path: &Path| {
            let mut files = files.iter().copied().chain([("/proc/stat", &machine[..])]);
            let found = files.find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| text.to_owned())
        };
        let counters = counters_from(&read, Duration::from_millis(500), 4).expect("counters");
        let used = counters.since(&CpuCounters::default(), Duration::from_secs(1));
        assert_eq!(used.used, 500);
        used.spare
    }

    #[test]
    fn the_spare_time_is_bounded_by_the_machine_the_processors_and_the_quota() {
        assert_eq!(spare("20 10", &[]), 300);
        assert_eq!(spare("6000 0", &[]), 3_500);
        let version_1 = |quota| {
            [
                ("/proc/self/cgroup", "3:cpu,cpuacct:/a\n0::/\n"),
                ("/sys/fs/cgroup/cpu/a/cpu.cfs_quota_us", quota),
                ("/sys/fs/cgroup/cpu/a/cpu.cfs_period_us", "100000\n"),
            ]
        };
        assert_eq!(spare("300 0", &version_1("60000\n")), 100);
        assert_eq!(spare("300 0", &version_1("-1\n")), 3_000);
        let shared_quota = [
            ("/proc/self/cgroup", "0::/a/b\n"),
            ("/sys/fs/cgroup/a/b/cpu.max", "max 100000\n"),
            ("/sys/fs/cgroup/a/cpu.max", "200000 100000\n"),
            (
                "/sys/fs/cgroup/a/cpu.stat",
                "usage_usec 1800000\nuser_usec 1\n",
            ),
        ];
        assert_eq!(spare("300 0", &shared_quota), 200);
    }
}
