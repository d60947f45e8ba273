//! The file descriptor limit and its division among tables and connections.
//!
//! A shell's default limit is 1,024, so a few hundred idle clients could leave no descriptors for
//! disk I/O. The process therefore raises its limit to the maximum and gives a share to each use
//! that can grow. The engine closes and reopens tables to stay within its share. Connections beyond
//! their share are rejected.

use std::io;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::failure::Failure;

/// Minimum descriptor limit with which a process starts.
pub const DESCRIPTORS_MIN: u64 = 160;

/// Descriptors reserved for uses that are already bounded: log segments (66), files being written,
/// received or sent, the runtime, locks, and connections to placement.
const RESERVED: u64 = 104;

/// Target number of Redis connections. Redis clients open one connection per thread or task,
/// whereas a gRPC client sends all calls over one.
const RESP_WANTED: u64 = 10_000;

/// Descriptors that each other share gets before Redis connections take priority.
const OTHERS_WANTED: u64 = 3_000;

/// Maximum number of descriptors that are divided into shares. No use needs more.
const DESCRIPTORS_MAX: u64 = 1 << 20;

/// The number of descriptors allotted to each use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    /// Maximum number of open table files.
    pub tables: usize,
    /// Maximum number of connections from other processes of the cluster.
    pub peers: usize,
    /// Maximum number of gRPC and HTTP client connections.
    pub clients: usize,
    /// Maximum number of Redis client connections.
    pub resp: usize,
}

impl Shares {
    /// Divides `limit` descriptors for a process that serves the Redis protocol. Each use gets a
    /// quarter, unless Redis connections take more to approach their target.
    pub fn from_limit(limit: u64) -> Shares {
        let rest = limit.clamp(DESCRIPTORS_MIN, DESCRIPTORS_MAX) - RESERVED;
        let enough = OTHERS_WANTED.max(rest.saturating_sub(RESP_WANTED) / 3);
        let other = enough.min(rest / 4);
        let count = |share| usize::try_from(share).unwrap_or(usize::MAX);
        Shares {
            tables: count(other),
            // Each process needs one incoming and one outgoing connection.
            peers: count(other / 2),
            clients: count(other),
            resp: count(rest - 3 * other),
        }
    }

    /// Returns the shares for a process that does not serve the Redis protocol.
    #[must_use]
    pub fn without_resp(self) -> Shares {
        Shares {
            clients: self.clients + self.resp,
            resp: 0,
            ..self
        }
    }
}

/// Raises the descriptor limit to the maximum that the system allows, and returns the new limit.
///
/// # Errors
/// [`Failure::Configuration`] if the limit is too low.
pub fn raise_limit() -> Result<u64, Failure> {
    let fail = |error| Failure::other(format!("cannot read the limit of open files: {error}"));
    let before = limit().map_err(fail)?;
    let raised = setrlimit(Resource::RLIMIT_NOFILE, before.hard, before.hard);
    let now = limit().map_err(fail)?;
    if now.soft < DESCRIPTORS_MIN {
        return Err(Failure::configuration(format!(
            "the limit of open files is {}, but at least {DESCRIPTORS_MIN} are needed: raise it \
             with `ulimit -n`, LimitNOFILE= of systemd or ulimits of the container",
            now.soft
        )));
    }
    if let Err(error) = raised.map_err(io::Error::from) {
        tracing::warn!("cannot raise the limit of open files: {error}");
    }
    tracing::info!(
        limit = now.soft,
        before = before.soft,
        "open files are limited"
    );
    Ok(now.soft)
}

/// Returns the shares for the process's current descriptor limit.
pub fn shares() -> Shares {
    Shares::from_limit(limit().map_or(DESCRIPTORS_MIN, |limit| limit.soft))
}

/// A process's limit on open files.
pub(crate) struct Limit {
    /// The limit in force.
    pub(crate) soft: u64,
    /// The most to which the process may raise it.
    hard: u64,
}

/// Returns the process's limit on open files.
pub(crate) fn limit() -> io::Result<Limit> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(Limit { soft, hard })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_fit_the_limit_and_leave_the_reserve() {
        for limit in [160, 161, 256, 1024, 20_000, 1 << 20, u64::MAX] {
            let shares = Shares::from_limit(limit);
            let outgoing = shares.peers;
            let sum = shares.tables + shares.peers + outgoing + shares.clients + shares.resp;
            assert!(sum as u64 + RESERVED <= limit, "{limit}: {shares:?}");
            assert!(shares.peers >= 7, "{limit}: {shares:?}");
            let alone = shares.without_resp();
            assert_eq!(alone.clients, shares.clients + shares.resp);
        }
        let shares = Shares {
            tables: 230,
            peers: 115,
            clients: 230,
            resp: 230,
        };
        assert_eq!(Shares::from_limit(1024), shares);
        assert_eq!(Shares::from_limit(20_000).resp, 10_002);
    }

    #[test]
    fn the_soft_limit_is_raised_to_the_hard_limit() {
        let raised = raise_limit().expect("tests have enough");
        let limit = limit().expect("readable");
        assert_eq!((raised, limit.soft), (limit.hard, limit.hard));
    }
}
