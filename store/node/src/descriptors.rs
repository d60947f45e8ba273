//! File descriptors: how many the process may have, and what they are for.
//!
//! A shell's default is 1,024, of which a few hundred idle clients leave nothing to the disk. So the
//! process takes all that it may have, and everything that can pile up gets a share: the tables of
//! the engine are closed and opened again within theirs, connections beyond theirs are refused.

use std::io;

use crate::failure::Failure;

/// With fewer descriptors a process does not start.
pub const DESCRIPTORS_MIN: u64 = 160;

/// For what is bounded by itself: the segments of the log (66), files being written, received and
/// sent, the runtime, locks, and connections to placement.
const RESERVED: u64 = 104;

/// Connections by Redis's protocol that a process is to have if it can: its clients open one for each
/// thread or task, where a client by gRPC sends all calls through one.
const RESP_WANTED: u64 = 10_000;

/// What each of the other shares gets before those have so many.
const OTHERS_WANTED: u64 = 3_000;

/// More are not shared out, whatever the limit: nothing here needs them.
const DESCRIPTORS_MAX: u64 = 1 << 20;

/// How many descriptors there are for what.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    /// Tables of the engine that are open at once.
    pub tables: usize,
    /// Connections of other processes of the cluster.
    pub peers: usize,
    /// Connections of clients by gRPC and HTTP.
    pub clients: usize,
    /// Connections of clients by Redis's protocol.
    pub resp: usize,
}

impl Shares {
    /// The shares of a process that serves Redis's protocol and may have so many descriptors: a quarter
    /// each, but for what connections by Redis's protocol get beyond that.
    pub fn of(limit: u64) -> Shares {
        let rest = limit.clamp(DESCRIPTORS_MIN, DESCRIPTORS_MAX) - RESERVED;
        let enough = OTHERS_WANTED.max(rest.saturating_sub(RESP_WANTED) / 3);
        let other = enough.min(rest / 4);
        let count = |share| usize::try_from(share).unwrap_or(usize::MAX);
        Shares {
            tables: count(other),
            // One that comes in and one that goes out for each process.
            peers: count(other / 2),
            clients: count(other),
            resp: count(rest - 3 * other),
        }
    }

    /// The shares of a process that does not serve it.
    #[must_use]
    pub fn without_resp(self) -> Shares {
        Shares {
            clients: self.clients + self.resp,
            resp: 0,
            ..self
        }
    }
}

/// Takes as many descriptors as the system grants this process and returns their number.
///
/// # Errors
/// [`Failure::Configuration`] when they do not suffice.
pub fn raise_limit() -> Result<u64, Failure> {
    let fail = |error| Failure::other(format!("cannot read the limit of open files: {error}"));
    let before = limit().map_err(fail)?;
    let raised = libc::rlimit {
        rlim_cur: before.rlim_max,
        rlim_max: before.rlim_max,
    };
    // SAFETY: the structure lives through the call.
    let code = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const raised) };
    let raised_error = (code != 0).then(io::Error::last_os_error);
    let now = limit().map_err(fail)?;
    if now.rlim_cur < DESCRIPTORS_MIN {
        return Err(Failure::configuration(format!(
            "the limit of open files is {}, but at least {DESCRIPTORS_MIN} are needed: raise it \
             with `ulimit -n`, LimitNOFILE= of systemd or ulimits of the container",
            now.rlim_cur
        )));
    }
    if let Some(error) = raised_error {
        tracing::warn!("cannot raise the limit of open files: {error}");
    }
    tracing::info!(
        limit = now.rlim_cur,
        before = before.rlim_cur,
        "open files are limited"
    );
    Ok(now.rlim_cur)
}

/// The shares of this process as it is limited now.
pub fn shares() -> Shares {
    Shares::of(limit().map_or(DESCRIPTORS_MIN, |limit| limit.rlim_cur))
}

pub(crate) fn limit() -> io::Result<libc::rlimit> {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the structure is writable and lives through the call.
    let code = unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
    match code {
        0 => Ok(limit),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_fit_the_limit_and_leave_the_reserve() {
        for limit in [160, 161, 256, 1024, 20_000, 1 << 20, u64::MAX] {
            let shares = Shares::of(limit);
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
        assert_eq!(Shares::of(1024), shares);
        assert_eq!(Shares::of(20_000).resp, 10_002);
    }

    #[test]
    fn the_limit_is_raised_to_what_is_granted() {
        let raised = raise_limit().expect("tests have enough");
        let limit = limit().expect("readable");
        assert_eq!((raised, limit.rlim_cur), (limit.rlim_max, limit.rlim_max));
    }
}
