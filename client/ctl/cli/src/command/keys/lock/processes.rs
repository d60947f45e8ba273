//! Finds and signals the descendants of this process.

use std::collections::{BTreeMap, VecDeque};
use std::fs;

use libc::{c_int, pid_t};

/// A running or stopped process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) id: pid_t,
    pub(super) name: String,
    pub(super) group: pid_t,
    pub(super) parent: pid_t,
    /// Bit `n - 1` stands for signal `n`.
    ignored_signals: u64,
}

/// Makes this process the parent of all its descendants that lose theirs, so that none escapes by a double
/// fork.
pub(super) fn adopt_orphans() {
    // SAFETY: the call takes no pointers.
    unsafe { libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1 as libc::c_ulong) };
}

/// Returns the descendants of this process, parents first. It leaves out `excluded` and their descendants.
pub(super) fn descendants(excluded: &[pid_t]) -> Vec<Process> {
    let mut children: BTreeMap<pid_t, Vec<Process>> = BTreeMap::new();
    // A process that cannot be read has just ended, or is hidden from this user.
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let stat = fs::read(entry.path().join("stat")).unwrap_or_default();
        if let Some(process) = Process::parse(&String::from_utf8_lossy(&stat))
            && !excluded.contains(&process.id)
        {
            children.entry(process.parent).or_default().push(process);
        }
    }
    let (mut found, mut parents) = (Vec::new(), VecDeque::from([std::process::id() as pid_t]));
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
            id: id.parse().ok()?,
            name: name.to_owned(),
            parent: field(4)?.parse().ok()?,
            group: field(5)?.parse().ok()?,
            ignored_signals: field(33)?.parse().ok()?,
        })
    }

    pub(super) fn ignores(&self, signal: c_int) -> bool {
        self.ignored_signals >> (signal - 1) & 1 == 1
    }

    /// Sends a signal. It has no effect if the process has ended or belongs to another user.
    pub(super) fn signal(&self, signal: c_int) {
        // SAFETY: the call takes no pointers.
        unsafe { libc::kill(self.id, signal) };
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
        assert_eq!((process.id, process.parent, process.group), (7, 5, 6));
        assert_eq!(process.name, "a) (b c");
        assert!(process.ignores(libc::SIGINT) && !process.ignores(libc::SIGHUP));
        assert_eq!(Process::parse(&stat("Z")), None);
    }
}
