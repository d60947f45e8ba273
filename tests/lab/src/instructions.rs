//! Instructions that fixed works take, counted by callgrind (valgrind). Unlike times they are the same on a
//! busy machine, so a guard can hold them against figures that were stored.

mod works;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

pub(crate) use works::WORKS;

/// What stands in for callgrind where it is missing.
#[derive(Debug)]
pub(crate) enum Uncounted {
    /// There is no valgrind.
    NoValgrind,
    /// It did not tell.
    Failed(String),
}

/// One kind of operation.
#[derive(Clone, Copy)]
pub(crate) struct Work {
    /// Its name in the file of stored figures.
    pub name: &'static str,
    /// How many operations are counted.
    pub operations: u32,
    /// Prepares and does them; what is to count goes through [`counted`].
    run: fn(u32),
}

impl Work {
    /// Does it in this process.
    pub(crate) fn run(&self) {
        (self.run)(self.operations);
    }
}

/// Callgrind counts what happens in here, on this thread. Its name is the one that [`count`] asks for.
#[inline(never)]
fn counted(work: impl FnOnce()) {
    work();
}

/// Runs `program instructions WORK` in callgrind and returns the instructions of one operation.
///
/// # Errors
/// There is no valgrind, or it did not tell.
pub(crate) fn count(program: &Path, work: &Work) -> Result<u64, Uncounted> {
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .args([
            "--collect-atstart=no",
            "--toggle-collect=*instructions::counted*",
        ])
        .arg(program)
        .args(["instructions", work.name])
        .output()
        .map_err(|_| Uncounted::NoValgrind)?;
    let told = String::from_utf8_lossy(&output.stderr);
    let collected = told
        .lines()
        .find_map(|line| line.split_once("Collected : "));
    let collected: Option<u64> = collected.and_then(|(_, number)| number.trim().parse().ok());
    match collected {
        Some(instructions) if output.status.success() && instructions > 0 => {
            Ok(instructions / u64::from(work.operations))
        }
        _ => Err(Uncounted::Failed(told.into_owned())),
    }
}

/// Figures by the names of their works.
pub(crate) type Stored = BTreeMap<String, u64>;
