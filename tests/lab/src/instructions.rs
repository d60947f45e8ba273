//! Counts the instructions of fixed workloads with callgrind (valgrind). Unlike timings, the counts
//! are stable on a busy machine, so they can be compared with a stored baseline.

mod rounds;
mod workloads;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

pub(crate) use workloads::WORKLOADS;

/// The reason why instructions could not be counted.
#[derive(Debug)]
pub(crate) enum CountError {
    /// valgrind cannot be run.
    NoValgrind,
    /// valgrind failed or reported no count. Holds its standard error.
    Failed(String),
}

/// A workload of one kind of operation.
#[derive(Clone, Copy)]
pub(crate) struct Workload {
    /// The workload's name in the baseline file.
    pub name: &'static str,
    /// Number of operations to count.
    pub operations: u32,
    /// Sets up and performs the operations. It wraps the measured part in [`counted`].
    run: fn(u32),
}

impl Workload {
    /// Runs the workload in this process.
    pub(crate) fn run(&self) {
        (self.run)(self.operations);
    }
}

/// Runs the code that callgrind counts, on the calling thread.
fn counted(work: impl FnOnce()) {
    #[cfg(target_arch = "x86_64")]
    start_instrumentation();
    marked(work);
}

/// [`count`] selects this function by name.
#[inline(never)]
fn marked(work: impl FnOnce()) {
    work();
}

/// Makes callgrind instrument all code from now on. The setup before that runs several times faster.
#[cfg(target_arch = "x86_64")]
fn start_instrumentation() {
    // `VG_USERREQ__START_INSTRUMENTATION` of `callgrind.h`, and five unused arguments.
    let request: [u64; 6] = [0x4354_0004, 0, 0, 0, 0, 0];
    // SAFETY: on a processor, this sequence changes only the flags. valgrind recognises it, reads the
    // request at rax, and answers in rdx.
    unsafe {
        std::arch::asm!(
            "rol rdi, 3",
            "rol rdi, 13",
            "rol rdi, 61",
            "rol rdi, 51",
            "xchg rbx, rbx",
            in("rax") request.as_ptr(),
            inout("rdx") 0_u64 => _,
            out("rdi") _,
        );
    }
}

/// Runs `program instructions WORK` in callgrind and returns the instructions of one operation.
///
/// # Errors
/// valgrind cannot be run, or it reported no count.
pub(crate) fn count(program: &Path, work: &Workload) -> Result<u64, CountError> {
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .args([
            "--collect-atstart=no",
            "--toggle-collect=*instructions::marked*",
        ])
        .args(cfg!(target_arch = "x86_64").then_some("--instr-atstart=no"))
        .arg(program)
        .args(["instructions", work.name])
        .output()
        .map_err(|_| CountError::NoValgrind)?;
    let told = String::from_utf8_lossy(&output.stderr);
    let collected = told
        .lines()
        .find_map(|line| line.split_once("Collected : "));
    let collected: Option<u64> = collected.and_then(|(_, number)| number.trim().parse().ok());
    match collected {
        Some(instructions) if output.status.success() && instructions > 0 => {
            Ok(instructions / u64::from(work.operations))
        }
        _ => Err(CountError::Failed(told.into_owned())),
    }
}

/// Instruction counts by workload name.
pub(crate) type InstructionCounts = BTreeMap<String, u64>;
