//! Finds and signals the descendants of this process.

use std::collections::{BTreeMap, VecDeque};
use std::fs;

use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A running or stopped process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) id: Pid,
    pub(super) name: String,
    pub(super) group: Pid,
    pub(super) parent: Pid,
    /// Bit `n - 1` stands for signal `n`.
    ignored_signals: u64,
}

/// Makes this process the parent of all its descendants that lose theirs, so that none escapes by a double
/// fork.
pub(super) fn adopt_orphans() {
    let _the_job_runs_without_it = prctl::set_child_subreaper(true);
}

/// Returns the descendants of this process, parents first. It leaves out `excluded` and their descendants.
pub(super) fn descendants(excluded: &[Pid]) -> Vec<Process> {
    let mut children: BTreeMap<Pid, Vec<Process>> = BTreeMap::new();
    // A process that cannot be read has just ended, or is hidden from this user.
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let stat = fs::read(entry.path().join("stat")).unwrap_or_default();
        if let Some(process) = Process::parse(&String::from_utf8_lossy(&stat))
            && !excluded.contains(&process.id)
        {
            children.entry(process.parent).or_default().push(process);
        }
    }
    let (mut found, mut parents) = (Vec::new(), VecDeque::from([Pid::this()]));
    while let Some(parent) = parents.pop_front() {
        for child in children.remove(&parent).unwrap_or_default() {
            parents.push_back(child.id);
            found.push(child);
        }
    }
    found
}

impl Process {
    /// Reads `/proc/ID/stat`. Returns `None` for a process that has ended.
    fn parse(stat: &str) -> Option<Process> {
        let (id, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        // proc(5) numbers the fields from 1, and `rest` begins with the third.
        let field = |number: usize| rest.split(' ').nth(number - 3);
        let (state, threads) = (field(3)?, field(20)?);
        if state == "Z" && threads == "1" {
            return None;
        }
        Some(Process {
            id: Pid::from_raw(id.parse().ok()?),
            name: name.to_owned(),
            parent: Pid::from_raw(field(4)?.parse().ok()?),
            group: Pid::from_raw(field(5)?.parse().ok()?),
            ignored_signals: field(33)?.parse().ok()?,
        })
    }

    pub(super) fn ignores(&self, signal: Signal) -> bool {
        self.ignored_signals >> (signal as i32 - 1) & 1 == 1
    }

    /// Sends a signal. It has no effect if the process has ended or belongs to another user.
    pub(super) fn signal(&self, signal: Signal) {
        let _it_may_have_ended = kill(self.id, signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_contain_spaces_and_parentheses() {
        let stat = |state| {
            let unused = |count| "0 ".repeat(count);
            format!("7 (a) (b c) {state} 5 6 {}1 {}2 0", unused(14), unused(12))
        };
        let process = Process::parse(&stat("S")).expect("it runs");
        let ids = [process.id, process.parent, process.group];
        assert_eq!(ids.map(Pid::as_raw), [7, 5, 6]);
        assert_eq!(process.name, "a) (b c");
        assert!(process.ignores(Signal::SIGINT) && !process.ignores(Signal::SIGHUP));
        assert_eq!(Process::parse(&stat("Z")), None);
    }
}
