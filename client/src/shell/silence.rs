//! Decides when to stop waiting for a store that does not answer.
//!
//! A host that loses its power or its network resets no connection. A store that is only slow answers
//! a probe, and repeating a request would add to its load. A read is therefore repeated once the store
//! has ignored a probe *or* the region has another leader. A write cannot be repeated, so it waits until
//! both have happened.

use std::time::Duration;

use parking_lot::Mutex;
use tinykv_tls::Channel;
use tokio::task::JoinSet;

use super::Driver;
use super::connections::Connection;
use crate::retry::{Failure, Target};

/// Interval at which a waiting call checks its connection, and at which a region's leader is looked up.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Time without an answer to a probe after which a store is silent, in addition to two round trips.
/// It equals the shortest election timeout.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// A read outlasts its timeout if its connection has received this many bytes meanwhile, because a large
/// response may be arriving.
const PROGRESS_BYTES_MIN: u64 = 16 << 10;

/// The latest probe of one connection. All waiting calls share it.
#[derive(Debug, Default)]
pub(super) struct Probe(Mutex<ProbeState>);

#[derive(Debug, Default)]
struct ProbeState {
    /// The bytes that the connection had received when the probe was sent.
    received: u64,
    sent_at: Duration,
    checked_at: Duration,
    /// The time since the probe, without pauses of this process.
    waited: Duration,
    task: JoinSet<()>,
}

impl Probe {
    /// Returns whether the connection is silent, and sends a probe if none is outstanding.
    fn is_silent(&self, channel: &Channel, now: Duration) -> bool {
        let (mut state, received) = (self.0.lock(), channel.traffic().received());
        if state.received == received {
            let passed = now.saturating_sub(state.checked_at);
            state.waited += passed.min(2 * CHECK_INTERVAL);
            state.checked_at += passed;
            return state.waited >= PROBE_TIMEOUT + 2 * channel.round_trip();
        }
        if now >= state.sent_at + CHECK_INTERVAL {
            *state = ProbeState {
                received,
                sent_at: now,
                checked_at: now,
                ..ProbeState::default()
            };
            // Any byte counts as an answer, also the error of a release without this page.
            let probe = channel.get("/livez");
            state.task.spawn(async { drop(probe.await) });
        }
        false
    }
}

impl Driver {
    /// Resolves at `deadline`, or as soon as the target's region has another leader.
    pub(super) async fn give_up_connecting(&self, target: &Target, deadline: Duration) -> Failure {
        while self.next_check(deadline).await && !self.has_other_leader(target, deadline).await {}
        Failure::NotSent {
            cause: "no connection in time".to_owned(),
        }
    }

    /// Resolves when a write should end as undetermined.
    pub(super) async fn give_up_write(
        &self,
        target: &Target,
        connection: &Connection,
        deadline: Duration,
    ) -> Failure {
        let is_silent = || {
            connection
                .probe()
                .is_silent(&connection.channel, self.now())
        };
        while self.next_check(deadline).await {
            if !is_silent() {
                continue;
            }
            // Further writes wait for a new connection, and stay provably unsent.
            self.connections.on_failure(connection);
            if self.has_other_leader(target, deadline).await && is_silent() {
                return Failure::Lost {
                    cause: "the store is silent, and the region has another leader".to_owned(),
                };
            }
        }
        Failure::TimedOut {
            after: target.timeout,
        }
    }

    /// Resolves when a read should be repeated, between `earliest` and `latest`. The store of this process
    /// has no connection.
    pub(super) async fn give_up_read(
        &self,
        target: &Target,
        connection: Option<&Connection>,
        earliest: Duration,
        latest: Duration,
    ) -> Failure {
        let received = || connection.map_or(0, |it| it.channel.traffic().received());
        let (mut look_up_at, mut before) = (earliest, received());
        if connection.is_none() {
            self.sleep_until(earliest.saturating_sub(CHECK_INTERVAL))
                .await;
        }
        while self.next_check(latest).await {
            let now = self.now();
            if connection.is_some_and(|it| it.probe().is_silent(&it.channel, now))
                && now >= earliest
            {
                break;
            }
            if now >= look_up_at {
                if received() < before + PROGRESS_BYTES_MIN
                    && self.has_other_leader(target, latest).await
                {
                    break;
                }
                (look_up_at, before) = (now + target.timeout, received());
            }
        }
        Failure::TimedOut {
            after: self.now().min(latest).saturating_sub(earliest) + target.timeout,
        }
    }

    /// Resolves when a request that waits on purpose should be repeated: at `deadline`, or up to `latest`
    /// while data arrives.
    pub(super) async fn give_up_long_poll(
        &self,
        target: &Target,
        connection: &Connection,
        mut deadline: Duration,
        latest: Duration,
    ) -> Failure {
        let (traffic, began) = (connection.channel.traffic(), deadline - target.timeout);
        loop {
            let before = traffic.received();
            self.sleep_until(deadline).await;
            if deadline >= latest || traffic.received() < before + PROGRESS_BYTES_MIN {
                return Failure::TimedOut {
                    after: deadline - began,
                };
            }
            deadline = latest.min(deadline + target.timeout);
        }
    }

    /// Waits for the next check. Returns false at the deadline.
    async fn next_check(&self, deadline: Duration) -> bool {
        self.sleep_until(deadline.min(self.now() + CHECK_INTERVAL))
            .await;
        self.now() < deadline
    }
}
