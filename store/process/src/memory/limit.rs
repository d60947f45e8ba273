//! The memory available to this process: the smaller of the machine's memory and its cgroup limits.

use std::path::Path;

use crate::cgroup::{self, ReadFile};

/// The memory size assumed if the machine does not report one.
const FALLBACK_BYTES: u64 = 2 << 30;

/// Returns the default memory budget, in bytes. In a container it is seven eighths of the limit,
/// because the system needs the rest for sockets and files. Otherwise it is half of the machine's
/// memory, because the process shares the machine and also benefits from the page cache.
pub fn system_budget() -> u64 {
    budget_from(&|path| std::fs::read_to_string(path).ok())
}

/// Returns the largest budget that the process's container allows, in bytes, if it has a limit.
pub fn container_budget() -> Option<u64> {
    cgroup_limit(&|path| std::fs::read_to_string(path).ok()).map(budget_within)
}

fn budget_within(container_bytes: u64) -> u64 {
    container_bytes / 8 * 7
}

fn budget_from(read: ReadFile<'_>) -> u64 {
    let machine = machine_memory(read).unwrap_or(FALLBACK_BYTES);
    match cgroup_limit(read) {
        Some(limit) if limit < machine => budget_within(limit),
        _ => machine / 2,
    }
}

fn machine_memory(read: ReadFile<'_>) -> Option<u64> {
    let text = read(Path::new("/proc/meminfo"))?;
    let total = text
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// Returns the lowest memory limit among the process's cgroup and its ancestors.
fn cgroup_limit(read: ReadFile<'_>) -> Option<u64> {
    const FILES: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];
    let groups = cgroup::directories("memory", read);
    let limits = groups.iter().flat_map(|it| FILES.map(|file| it.join(file)));
    // The value "max" means no limit, and is skipped because it does not parse as a number.
    let limits = limits.filter_map(|path| read(&path)?.trim().parse::<u64>().ok());
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn budget(files: &[(&str, &str)]) -> u64 {
        budget_from(&|path| {
            let found = files.iter().find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| (*text).to_owned())
        })
    }

    /// A test case: its name, the existing files with their contents, and the expected budget.
    type Case = (&'static str, Vec<(&'static str, &'static str)>, u64);

    #[test]
    fn the_lowest_machine_or_cgroup_limit_sets_the_budget() {
        let machine = ("/proc/meminfo", "MemFree: 1 kB\nMemTotal:   67108864 kB\n");
        let v1 = ("/proc/self/cgroup", "5:cpu:/a\n4:memory,x:/a/b\n0::/\n");
        let v2 = ("/proc/self/cgroup", "0::/a/b\n");
        // The value that cgroup version 1 reports if there is no limit.
        let none = "9223372036854771712\n";
        let cases: [Case; 9] = [
            ("nothing is known", vec![], GIB),
            ("a machine", vec![machine], 32 * GIB),
            (
                "version 1 without a limit",
                vec![
                    machine,
                    v1,
                    ("/sys/fs/cgroup/memory/memory.limit_in_bytes", none),
                ],
                32 * GIB,
            ),
            (
                "version 1, an outer group",
                vec![
                    machine,
                    v1,
                    ("/sys/fs/cgroup/memory/a/b/memory.limit_in_bytes", none),
                    (
                        "/sys/fs/cgroup/memory/a/memory.limit_in_bytes",
                        "134217728\n",
                    ),
                ],
                112 << 20,
            ),
            (
                "version 1 in a container that sees the path of the host",
                vec![
                    machine,
                    v1,
                    ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "268435456\n"),
                ],
                224 << 20,
            ),
            (
                "version 2, nested",
                vec![
                    machine,
                    v2,
                    ("/sys/fs/cgroup/a/b/memory.max", "1073741824\n"),
                    ("/sys/fs/cgroup/a/memory.max", "536870912\n"),
                ],
                GIB / 16 * 7,
            ),
            (
                "version 2 without a limit",
                vec![machine, v2, ("/sys/fs/cgroup/a/b/memory.max", "max\n")],
                32 * GIB,
            ),
            (
                "version 2, throttled before the limit",
                vec![
                    machine,
                    v2,
                    ("/sys/fs/cgroup/a/b/memory.max", "2147483648\n"),
                    ("/sys/fs/cgroup/a/b/memory.high", "1073741824\n"),
                ],
                GIB / 8 * 7,
            ),
            (
                "a container as large as the machine",
                vec![
                    machine,
                    v2,
                    ("/sys/fs/cgroup/a/b/memory.max", "68719476736\n"),
                ],
                32 * GIB,
            ),
        ];
        for (name, files, expected) in cases {
            assert_eq!(budget(&files), expected, "{name}");
        }
    }
}
