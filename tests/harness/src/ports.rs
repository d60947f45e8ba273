//! Ports for processes that are started, killed and restarted.
//!
//! Such a port is unbound at times, so binding cannot reserve it. Instead, ports come from below the
//! kernel's range for outgoing connections, and each test process claims them in blocks.

use std::io;
use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::{Mutex, PoisonError};

/// The ports to allocate from. They are below the ephemeral range (32768 and up by default on
/// Linux), and above the default ports of this project and others.
const PORTS: Range<u16> = 21_000..32_000;

/// Number of ports in a block.
const BLOCK: u16 = 100;

/// The blocks claimed by this process.
struct ClaimedBlocks {
    /// An abstract socket named after each block. The kernel releases it when the process ends.
    claims: Vec<UnixListener>,
    /// The ports of the latest block that have not been returned.
    unused: Range<u16>,
}

static CLAIMED: Mutex<ClaimedBlocks> = Mutex::new(ClaimedBlocks {
    claims: Vec::new(),
    unused: 0..0,
});

/// Returns ports that are free now and that no other call returns while this process runs, in this
/// process or in another one.
///
/// # Errors
/// Every port in the range is in use.
pub fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    let mut claimed = CLAIMED.lock().unwrap_or_else(PoisonError::into_inner);
    let mut ports = Vec::with_capacity(count);
    while ports.len() < count {
        match claimed.unused.next() {
            Some(port) if TcpListener::bind(("127.0.0.1", port)).is_ok() => ports.push(port),
            Some(_taken) => {}
            None => {
                let (claim, block) = claim_block()?;
                claimed.claims.push(claim);
                claimed.unused = block;
            }
        }
    }
    Ok(ports)
}

fn claim_block() -> io::Result<(UnixListener, Range<u16>)> {
    for first in PORTS.step_by(BLOCK.into()) {
        let name = SocketAddr::from_abstract_name(format!("tinykv-test-ports-{first}"))?;
        match UnixListener::bind_addr(&name) {
            Ok(claim) => return Ok((claim, first..first + BLOCK)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(error),
        }
    }
    let problem = "no free port is left";
    Err(io::Error::new(io::ErrorKind::AddrInUse, problem))
}

#[cfg(test)]
mod tests {
    use super::{claim_block, free_ports};
    use std::collections::BTreeSet;

    #[test]
    fn ports_are_distinct_and_can_be_bound() {
        let mut seen = BTreeSet::new();
        for port in free_ports(5)
            .expect("ports")
            .into_iter()
            .chain(free_ports(5).expect("ports"))
        {
            assert!(seen.insert(port));
            std::net::TcpListener::bind(("127.0.0.1", port)).expect("free");
        }
    }

    #[test]
    fn a_block_is_claimed_once() {
        let (_claim, block) = claim_block().expect("a block");
        let (_other_claim, other) = claim_block().expect("another block");
        assert_ne!(block, other);
    }
}
