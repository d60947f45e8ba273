//! Changes the limit on open files of a running process. `nix` has no `prlimit`.

use std::io;
use std::ptr::{null, null_mut};

use nix::errno::Errno;

/// Sets the soft limit of a process, and returns the previous one. The hard limit stays.
pub(crate) fn set_soft_limit(process: u32, soft: u64) -> io::Result<u64> {
    let process = process.cast_signed();
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the call only writes to `limit`, which outlives it.
    Errno::result(unsafe { libc::prlimit(process, libc::RLIMIT_NOFILE, null(), &raw mut limit) })?;
    let before = std::mem::replace(&mut limit.rlim_cur, soft);
    // SAFETY: the call only reads `limit`, which outlives it.
    Errno::result(unsafe {
        libc::prlimit(process, libc::RLIMIT_NOFILE, &raw const limit, null_mut())
    })?;
    Ok(before)
}
