//! Throttles password guessing, per user and per address.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Number of failures allowed without a delay, because people mistype.
const FAILURES_FREE: u32 = 3;
/// The delay after the first failure beyond the free ones. It doubles with each further failure.
const WAIT_MIN: Duration = Duration::from_millis(125);
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Time without a new failure after which earlier failures are forgotten.
const FAILURE_TTL: Duration = Duration::from_mins(1);
/// Maximum number of remembered (user, address) pairs with a successful login. At the limit, the
/// set is cleared.
const KNOWN_LOGINS_MAX: usize = 16_384;

/// A record of recent login failures. Its size is bounded because each failure costs a slow hash,
/// which allows at most a few thousand per minute.
#[derive(Debug, Default)]
pub struct Throttle {
    /// The number of failures and the time of the last one, per source.
    failures: BTreeMap<Source, (u32, Duration)>,
    /// The addresses from which each user has logged in before. Failures from other addresses do
    /// not delay the user at these.
    known: BTreeSet<(String, IpAddr)>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    User(String),
    Address(IpAddr),
}

impl Throttle {
    /// Returns the time that a login attempt must wait before it is verified.
    pub fn delay(&self, user: &str, address: IpAddr, now: Duration) -> Duration {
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

    /// Records a failed login.
    pub fn on_failure(&mut self, user: &str, address: IpAddr, now: Duration) {
        self.failures
            .retain(|_, (_, last)| *last + FAILURE_TTL > now);
        for source in [Source::User(user.to_owned()), Source::Address(address)] {
            let failures = self.failures.entry(source).or_default();
            *failures = (failures.0.saturating_add(1), now);
        }
    }

    /// Records a successful login.
    pub fn on_success(&mut self, user: &str, address: IpAddr) {
        if self.known.len() >= KNOWN_LOGINS_MAX {
            self.known.clear();
        }
        self.known.insert((user.to_owned(), address));
    }
}
