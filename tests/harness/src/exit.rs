//! Waits asynchronously for a process to exit.

use std::io;
use std::os::fd::{FromRawFd, OwnedFd};
use std::process::{Child, ExitStatus};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Waits until a process exits, without killing it.
pub(super) async fn wait_for_exit(child: &mut Child) -> io::Result<ExitStatus> {
    // SAFETY: the call takes no pointers, and either returns a new descriptor or fails.
    let code = unsafe { libc::syscall(libc::SYS_pidfd_open, child.id(), 0) };
    let code = libc::c_int::try_from(code).map_err(io::Error::other)?;
    if code < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just created and has no other owner.
    let descriptor = unsafe { OwnedFd::from_raw_fd(code) };
    // SAFETY: the `AsyncFd` owns the descriptor, which therefore stays open while it is registered.
    let ending = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }
        .map_err(io::Error::from)?;
    // A pidfd becomes readable when its process exits.
    let _ended = ending.readable().await?;
    child.wait()
}
