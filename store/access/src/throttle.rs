//! Slows down the guessing of passwords, by user and by address.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Failures that cost no wait: people mistype.
const FAILURES_FREE: u32 = 3;
/// The wait after one more; it doubles with each further failure.
const WAIT_MIN: Duration = Duration::from_millis(125);
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Failures are forgotten after so long without another one.
const MEMORY: Duration = Duration::from_secs(60);
/// Pairs of user and address that are remembered as good; beyond it, all are forgotten.
const KNOWN_MAX: usize = 16_384;

/// Recent failures. Each costs a slow hash, so a minute holds a few thousand at most.
#[derive(Debug, Default)]
pub struct Throttle {
    /// How many there were, and when the last one was.
    failures: BTreeMap<Source, (u32, Duration)>,
    /// Failures elsewhere do not slow a user at an address where it has logged in before.
    known: BTreeSet<(String, IpAddr)>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    User(String),
    Address(IpAddr),
}

impl Throttle {
    /// How long an attempt has to wait before it is looked at.
    pub fn wait(&self, user: &str, address: IpAddr, now: Duration) -> Duration {
        let wait = |source| {
            let (count, last) = self.failures.get(&source)?;
            let doublings = count.checked_sub(FAILURES_FREE + 1)?.min(16);
            (*last + (WAIT_MIN * (1 << doublings)).min(WAIT_MAX)).checked_sub(now)
        };
        let is_known = self.known.contains(&(user.to_owned(), address));
        let by_user = wait(Source::User(user.to_owned())).filter(|_| !is_known);
        wait(Source::Address(address))
            .max(by_user)
            .unwrap_or_default()
    }

    /// Counts a wrong password.
    pub fn on_failure(&mut self, user: &str, address: IpAddr, now: Duration) {
        self.failures.retain(|_, (_, last)| *last + MEMORY > now);
        for source in [Source::User(user.to_owned()), Source::Address(address)] {
            let failures = self.failures.entry(source).or_default();
            *failures = (failures.0.saturating_add(1), now);
        }
    }

    /// Notes a right password.
    pub fn on_success(&mut self, user: &str, address: IpAddr) {
        if self.known.len() >= KNOWN_MAX {
            self.known.clear();
        }
        self.known.insert((user.to_owned(), address));
    }
}
