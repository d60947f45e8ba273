//! The support that this store gives and receives: promises that cover all groups of two stores.
//!
//! A store with awake leaders adds a [`SupportRequest`] to its heartbeats. The other store answers
//! with a [`SupportPromise`]: no peer that is bound to this epoch votes for the requested time. As
//! in a Raft round, the requester counts that time from its request and allows for drift.
//! `store/raft/src/support.rs` states the invariant, and how peers become bound.
//!
//! A request also lists the commit indexes that have moved, so a write needs no round to announce it.
//!
//! An epoch is withdrawn when its requests stop, when the requester restarts, or when a bound peer
//! suspects its leader. A store whose shard is stuck sends no heartbeats, so it loses its support.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, GroupId, SupportEpoch};

use crate::region::StoreId;

/// Minimum interval between requests to one store: two ticks, less some jitter.
const REQUEST_INTERVAL: Duration = Duration::from_millis(90);

/// The hold that is requested on a fast network. It grows with the round-trip time, so that a lease
/// outlasts the next request and its answer.
const HOLD_MIN: Duration = Duration::from_millis(250);

/// The longest hold. The hold after a restart ([`crate::ShardConfig::vote_hold`]) must cover it.
pub(crate) const HOLD_MAX: Duration = Duration::from_millis(500);

/// Maximum drift of each store's clock, in percent.
pub(crate) const DRIFT_PERCENT: u32 = 20;

/// Silence after which leaders resume their own heartbeats.
const LOST_AFTER: Duration = Duration::from_millis(350);

/// Silence after which support is withdrawn. It is just below the shortest election timeout, and
/// leaves the leaders time to resume their heartbeats.
const WITHDRAW_AFTER: Duration = Duration::from_millis(450);

/// Maximum number of commits that one heartbeat lists. Rounds announce the others.
const COMMITS_MAX: usize = 1 << 16;

/// A request for support.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportRequest {
    /// The time of the request on the requester's clock.
    pub sent_at: Duration,
    /// The time, from receipt, for which bound peers are asked not to vote.
    pub hold: Duration,
}

/// A granted [`SupportRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportPromise {
    /// The epoch whose bonds are renewed.
    pub epoch: SupportEpoch,
    /// The requester's boot number, which identifies the clock of the request.
    pub boot: u64,
    /// The request.
    pub request: SupportRequest,
}

/// A change of the support between this store and another. Every shard gets all of them, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SupportChange {
    /// This store has begun to support the other one.
    Given(SupportEpoch),
    /// This store has ended its support.
    Withdrawn {
        /// The epoch that has ended.
        epoch: SupportEpoch,
        /// The end of its last promise.
        hold_until: Duration,
        /// The time since the other store's last request.
        silence: Duration,
    },
    /// The other store has begun to support this one.
    Received(SupportEpoch),
    /// The other store has stopped answering, or has withdrawn its epoch.
    Lost,
}

/// An extension of all leases that rely on one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportRenewal {
    /// The supporting store.
    pub store: StoreId,
    /// Its epoch.
    pub epoch: SupportEpoch,
    /// The promise's expiry on this store's clock, already shortened by the drift of both clocks.
    pub valid_until: Duration,
}

/// The support between this store and all others.
#[derive(Debug)]
pub(crate) struct StoreSupport {
    boot: u64,
    last_epoch: SupportEpoch,
    /// The stores whose support each shard wants.
    wanted: BTreeMap<usize, Vec<StoreId>>,
    /// The time of the next request to each wanted store.
    request_at: BTreeMap<StoreId, Duration>,
    /// The commits to list in that request.
    commits: BTreeMap<StoreId, Vec<(GroupId, EntryId)>>,
    given: BTreeMap<StoreId, GivenSupport>,
    received: BTreeMap<StoreId, ReceivedSupport>,
    pub(crate) renewals: Vec<SupportRenewal>,
    pub(crate) changes: Vec<(StoreId, SupportChange)>,
}

#[derive(Debug)]
struct GivenSupport {
    epoch: SupportEpoch,
    /// The supported store's boot number.
    boot: u64,
    hold_until: Duration,
    heard_at: Duration,
}

#[derive(Debug)]
struct ReceivedSupport {
    epoch: SupportEpoch,
    /// Whether the shards currently rely on the epoch.
    is_current: bool,
    heard_at: Duration,
    /// A moving average of the time from a request to its answer.
    round_trip: Duration,
}

impl StoreSupport {
    pub(crate) fn new(boot: u64) -> StoreSupport {
        let first = if planted(Mutant::SupportEpochReused) {
            0
        } else {
            boot << 32
        };
        StoreSupport {
            boot,
            last_epoch: SupportEpoch(first),
            wanted: BTreeMap::new(),
            request_at: BTreeMap::new(),
            commits: BTreeMap::new(),
            given: BTreeMap::new(),
            received: BTreeMap::new(),
            renewals: Vec::new(),
            changes: Vec::new(),
        }
    }

    /// Returns whether no support is wanted or given, so that no timer is running.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_wanted() && self.given.is_empty()
    }

    /// Returns whether the support of any store is wanted.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.request_at.is_empty()
    }

    /// Replaces the stores whose support a shard wants.
    pub(crate) fn set_wanted(&mut self, shard: usize, stores: Vec<StoreId>) {
        self.wanted.insert(shard, stores);
        let wanted: BTreeSet<StoreId> = self.wanted.values().flatten().copied().collect();
        self.request_at.retain(|store, _| wanted.contains(store));
        self.commits.retain(|store, _| wanted.contains(store));
        for store in wanted {
            self.request_at.entry(store).or_default();
        }
    }

    pub(crate) fn list_commit(&mut self, store: StoreId, group: GroupId, entry: EntryId) {
        let commits = self.commits.entry(store).or_default();
        if commits.len() < COMMITS_MAX {
            commits.push((group, entry));
        }
    }

    pub(crate) fn take_commits(&mut self, store: StoreId) -> Vec<(GroupId, EntryId)> {
        self.commits.remove(&store).unwrap_or_default()
    }

    /// Grants a request, unless it is from an earlier boot or asks for too much.
    pub(crate) fn on_request(
        &mut self,
        from: StoreId,
        boot: u64,
        request: SupportRequest,
        now: Duration,
    ) -> Option<SupportPromise> {
        match self.given.get(&from) {
            _ if request.hold > HOLD_MAX => return None,
            Some(given) if given.boot > boot => return None,
            Some(given) if given.boot < boot => self.withdraw(given.epoch, now),
            Some(_) | None => {}
        }
        let given = self.given.entry(from).or_insert_with(|| {
            self.last_epoch.0 += 1;
            self.changes
                .push((from, SupportChange::Given(self.last_epoch)));
            GivenSupport {
                epoch: self.last_epoch,
                boot,
                hold_until: now,
                heard_at: now,
            }
        });
        given.heard_at = now;
        given.hold_until = given.hold_until.max(now + request.hold);
        Some(SupportPromise {
            epoch: given.epoch,
            boot,
            request,
        })
    }

    /// Handles the answer to a request. An answer that is too old to show life is ignored.
    pub(crate) fn on_promise(&mut self, from: StoreId, promise: SupportPromise, now: Duration) {
        let SupportPromise {
            epoch,
            boot,
            request,
        } = promise;
        let is_own = boot == self.boot && request.hold <= HOLD_MAX;
        let Some(round_trip) = now
            .checked_sub(request.sent_at)
            .filter(|it| is_own && *it < HOLD_MAX)
        else {
            return;
        };
        let received = self.received.entry(from).or_insert(ReceivedSupport {
            epoch,
            is_current: false,
            heard_at: now,
            round_trip,
        });
        if epoch < received.epoch {
            return;
        }
        if received.is_current && epoch > received.epoch {
            self.changes.push((from, SupportChange::Lost));
        }
        if !received.is_current || epoch > received.epoch {
            self.changes.push((from, SupportChange::Received(epoch)));
        }
        let round_trip = (received.round_trip * 3 + round_trip) / 4;
        *received = ReceivedSupport {
            epoch,
            is_current: true,
            heard_at: now,
            round_trip,
        };
        let since = if planted(Mutant::SupportFromReceiveTime) {
            now
        } else {
            request.sent_at
        };
        let length = request.hold * (100 - DRIFT_PERCENT) / (100 + DRIFT_PERCENT);
        self.renewals.push(SupportRenewal {
            store: from,
            epoch,
            valid_until: since + length,
        });
    }

    /// Ends an epoch, if it has not ended yet.
    pub(crate) fn withdraw(&mut self, epoch: SupportEpoch, now: Duration) {
        self.withdraw_where(|given| given.epoch == epoch, now);
    }

    /// Restarts the timeouts after a pause of this process, in which it could hear nothing.
    pub(crate) fn on_pause(&mut self, now: Duration) {
        self.given.values_mut().for_each(|it| it.heard_at = now);
        self.received.values_mut().for_each(|it| it.heard_at = now);
    }

    /// Ends the support of silent stores, and returns the requests that are due.
    pub(crate) fn poll(&mut self, now: Duration) -> Vec<(StoreId, SupportRequest)> {
        self.withdraw_where(|given| now >= given.heard_at + WITHDRAW_AFTER, now);
        for (store, received) in &mut self.received {
            if received.is_current && now >= received.heard_at + LOST_AFTER {
                received.is_current = false;
                self.changes.push((*store, SupportChange::Lost));
            }
        }
        self.due_requests(now)
    }

    /// Returns the requests that are due, and schedules the next ones.
    pub(crate) fn due_requests(&mut self, now: Duration) -> Vec<(StoreId, SupportRequest)> {
        let due = self.request_at.iter_mut().filter(|(_, at)| **at <= now);
        let requests = due.map(|(store, at)| {
            *at = now + REQUEST_INTERVAL;
            let round_trip = self
                .received
                .get(store)
                .map_or(Duration::ZERO, |it| it.round_trip);
            let hold = HOLD_MAX.min(HOLD_MIN + round_trip * 2);
            (*store, SupportRequest { sent_at: now, hold })
        });
        requests.collect()
    }

    fn withdraw_where(&mut self, ends: impl Fn(&GivenSupport) -> bool, now: Duration) {
        for (store, given) in self.given.extract_if(.., |_, given| ends(given)) {
            let withdrawn = SupportChange::Withdrawn {
                epoch: given.epoch,
                hold_until: given.hold_until,
                silence: now.saturating_sub(given.heard_at),
            };
            self.changes.push((store, withdrawn));
        }
    }
}

#[cfg(test)]
mod tests;
