//! The kernel's namespaces and tun devices.

use std::fs::{File, Permissions};
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;

use nix::errno::Errno;
use nix::sched::{CloneFlags, setns, unshare};

use crate::tool::{find, run, run_with_input};

/// A network namespace, which lives as long as this value or a process in it.
#[derive(Debug)]
pub(super) struct Namespace(File);

impl Namespace {
    /// Creates a namespace. Also returns the far end of its only link, which does not block.
    pub(super) fn new() -> io::Result<(Namespace, File)> {
        on_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            let device = File::options()
                .read(true)
                .write(true)
                .custom_flags(libc::O_NONBLOCK)
                .open("/dev/net/tun")?;
            // SAFETY: zeros are a valid `ifreq`, which outlives the call. Without a name it creates `tun0`.
            Errno::result(unsafe {
                let mut request: libc::ifreq = std::mem::zeroed();
                request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
                libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request)
            })?;
            configure("link set lo up\nlink set tun0 txqueuelen 20000 up\n")?;
            Ok((Namespace(File::open("/proc/thread-self/ns/net")?), device))
        })
    }

    /// Returns a path at which this process can open the namespace.
    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    /// Replaces the address of the link.
    pub(super) fn set_ip(&self, ip: Ipv4Addr) -> io::Result<()> {
        self.run(|| configure(&format!("addr flush dev tun0\naddr add {ip}/16 dev tun0\n")))
    }

    /// Runs `work` in the namespace.
    pub(super) fn run<T: Send>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        on_thread(|| self.enter().and_then(|()| work()))
    }

    /// Moves the calling thread into the namespace.
    pub(super) fn enter(&self) -> io::Result<()> {
        Ok(setns(&self.0, CloneFlags::CLONE_NEWNET)?)
    }
}

/// Returns the reason why this machine cannot make a network, or `None` if it can.
pub(crate) fn missing_requirement() -> Option<String> {
    if find("ip").is_none() {
        return Some("`ip` is not installed (Debian: iproute2)".to_owned());
    }
    let error = Namespace::new().err()?;
    Some(format!(
        "network namespaces need root and /dev/net/tun: {error}"
    ))
}

/// Makes the calling thread and its future children resolve names at `ip`, in a mount namespace of their own.
pub(super) fn use_name_server(ip: Ipv4Addr) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    run("mount", &["--make-rslave", "/"]).map_err(io::Error::other)?;
    let resolver = format!("nameserver {ip}\noptions timeout:15\n");
    for (path, text) in [
        ("/etc/resolv.conf", &*resolver),
        ("/etc/nsswitch.conf", "hosts: files dns\n"),
    ] {
        // The mount keeps the file's contents after its removal.
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, text)?;
        // Pods do not run as root.
        std::fs::set_permissions(&file, Permissions::from_mode(0o644))?;
        run("mount", &["--bind", &file.path().to_string_lossy(), path])
            .map_err(io::Error::other)?;
    }
    Ok(())
}

/// Runs `work` on a new thread, whose namespaces it may change.
pub(super) fn on_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let ended = std::thread::scope(|scope| scope.spawn(work).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn configure(script: &str) -> io::Result<()> {
    run_with_input("ip", &["-batch", "-"], script)
        .map(drop)
        .map_err(io::Error::other)
}
