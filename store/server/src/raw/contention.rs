//! Decides at a leader which transaction gets a key that several want.
//!
//! Transactions lock all their regions at once, so no order of keys prevents deadlocks. Ages do
//! (*wait-die*: Rosenkrantz, Stearns and Lewis, 1978). A transaction that holds locks waits only for a
//! younger one, or for one that is releasing its own. Otherwise it is refused, releases everything, and
//! waits while it holds nothing. It keeps its age, and the oldest waiter has the first claim to its keys, so
//! none starves.
//!
//! All of this is in memory. A holder of unknown age causes a refusal, so the state is safe to lose, and
//! the ascending locks of a coordinator of 0.1.5 close no cycle either.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_command::locking::{Answer, Claim, Lock, Locking, Owner, Serial};
use tinykv_command::value::PlacementTime;
use tinykv_command::{Operation, Reply};
use tinykv_keys::engine;
use tinykv_lsm::{Cached, Snapshot};
use tinykv_machine::probe;
use tinykv_raft::GroupId;
use tinykv_transaction::Timestamp;

use super::RawService;
use crate::serve::ServeError;
use crate::serve::blocked::{LOCKED, POLL_INTERVAL, RESPONSE_MARGIN};
use crate::serve::call::Destination;
use crate::serve::lock_waits::{LockWait, WaitTicket};

/// Maximum wait of one request. Its coordinator then repeats it, unless another region has refused.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// Maximum number of holders whose ages are kept. At the limit all are forgotten, because most then belong to
/// transactions that have ended under another leader.
const HOLDERS_MAX: usize = 32 << 10;

/// Maximum number of a request's keys whose locks are looked up before it is proposed.
const INLINE_LOOKUPS_MAX: usize = 64;

/// The rank of a transaction in conflicts; lower is older. A wrong clock costs only fairness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Age(pub(crate) u64);

impl Age {
    /// The age of a holder that takes no further lock. Every transaction may wait for it.
    const ENDING: Age = Age(u64::MAX);

    /// The number of random bits that order the transactions of one millisecond.
    const RANDOM_BITS: u32 = 20;

    /// Returns the age of a transaction that begins at `now`. It is never 0, which means none on the wire.
    pub(crate) fn new(now: PlacementTime, random: u64) -> Age {
        let tie_break = random >> (u64::BITS - Age::RANDOM_BITS);
        Age(((now.0 << Age::RANDOM_BITS) | tie_break).max(1))
    }
}

/// The result of a locking command at its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LockingOutcome {
    /// The command's answer.
    Answered(Answer),
    /// Nothing was locked because of this key. The transaction may keep its locks and ask again.
    Waiting(Bytes),
    /// Nothing was locked because of this key. The transaction must release its locks.
    Refused(Bytes),
}

/// A request for locks in one region.
pub(super) struct Contender {
    pub(super) owner: Owner,
    /// The keys, in ascending order.
    pub(super) claims: Vec<Claim>,
    pub(super) age: Age,
    /// Whether the transaction has no lock anywhere, so that it may wait for any other.
    pub(super) holds_nothing: bool,
}

/// The transactions that hold or want keys in the regions that a store leads.
#[derive(Debug, Default)]
pub(super) struct Contention {
    holders: Mutex<BTreeMap<HolderId, Holder>>,
    /// The requests that wait, by region.
    waiters: Mutex<BTreeMap<GroupId, Vec<Arc<Wanted>>>>,
}

/// A transaction in a region. The primary key is hashed, because it can have 64 KiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct HolderId {
    region: GroupId,
    serial: Serial,
    primary_hash: u64,
}

#[derive(Clone, Copy, Debug)]
struct Holder {
    age: Age,
    /// Whether a request has succeeded. The entry is made before the first is proposed.
    has_locks: bool,
}

/// The keys of a waiting request, in ascending order.
#[derive(Debug)]
struct Wanted {
    age: Age,
    keys: Vec<Bytes>,
}

/// Keeps younger transactions from the keys of a waiting request until it is dropped.
struct FirstClaim<'a> {
    contention: &'a Contention,
    region: GroupId,
    wanted: Arc<Wanted>,
}

/// A key that a request cannot get at present.
struct Obstacle {
    key: Bytes,
    /// Whether a wait for it can close no cycle, even if the transaction holds locks.
    is_safe_to_await: bool,
}

/// The lock of a key, as far as it is in memory.
enum KeyLock {
    Free,
    Held(Owner),
    Unknown,
}

impl HolderId {
    pub(super) fn new(region: GroupId, owner: &Owner) -> HolderId {
        let mut hasher = DefaultHasher::new();
        hasher.write(&owner.primary);
        HolderId {
            region,
            serial: owner.serial,
            primary_hash: hasher.finish(),
        }
    }
}

impl Contention {
    /// Records that a transaction is releasing its locks in a region.
    pub(super) fn on_finishing(&self, id: HolderId) {
        let (age, has_locks) = (Age::ENDING, true);
        self.insert(id, Holder { age, has_locks });
    }

    /// Forgets a transaction that has no locks in a region.
    pub(super) fn forget(&self, id: HolderId) {
        self.holders.lock().remove(&id);
    }

    fn insert(&self, id: HolderId, holder: Holder) {
        let mut holders = self.holders.lock();
        if holders.len() >= HOLDERS_MAX {
            holders.clear();
        }
        holders.insert(id, holder);
    }

    fn holder(&self, id: HolderId) -> Option<Holder> {
        self.holders.lock().get(&id).copied()
    }

    fn claim_first(&self, region: GroupId, contender: &Contender) -> FirstClaim<'_> {
        let wanted = Arc::new(Wanted {
            age: contender.age,
            keys: contender.claims.iter().map(|it| it.key.clone()).collect(),
        });
        let mut waiters = self.waiters.lock();
        waiters.entry(region).or_default().push(Arc::clone(&wanted));
        FirstClaim {
            contention: self,
            region,
            wanted,
        }
    }

    fn older_waiters(&self, region: GroupId, age: Age) -> Vec<Arc<Wanted>> {
        let waiters = self.waiters.lock();
        let here = waiters.get(&region).into_iter().flatten();
        here.filter(|it| it.age < age).cloned().collect()
    }

    /// Returns a key that an older request waits for, or that another transaction holds. `blocked` is the key
    /// at which the last proposal has failed.
    fn find_obstacle(
        &self,
        region: GroupId,
        contender: &Contender,
        blocked: Option<&Bytes>,
        lock_of: impl Fn(&Bytes) -> KeyLock,
    ) -> Option<Obstacle> {
        let keys = || contender.claims.iter().map(|claim| &claim.key);
        let obstacle = |key: &Bytes, is_safe_to_await| Obstacle {
            key: key.clone(),
            is_safe_to_await,
        };

        // A transaction may read its own keys again, even if others wait for them.
        let older = self.older_waiters(region, contender.age);
        let is_wanted = |key: &Bytes| older.iter().any(|it| it.keys.binary_search(key).is_ok());
        let is_own =
            |key: &Bytes| matches!(lock_of(key), KeyLock::Held(it) if it == contender.owner);
        if let Some(key) = keys().find(|key| is_wanted(key) && !is_own(key)) {
            return Some(obstacle(key, false));
        }

        // The proposal finds the locks that these look-ups miss.
        let mut examined = blocked.into_iter().chain(keys().take(INLINE_LOOKUPS_MAX));
        examined.find_map(|key| match lock_of(key) {
            KeyLock::Held(owner) if owner != contender.owner => {
                let holder = self.holder(HolderId::new(region, &owner));
                let is_younger = holder.is_some_and(|it| it.age > contender.age);
                Some(obstacle(key, is_younger))
            }
            KeyLock::Unknown if Some(key) == blocked => Some(obstacle(key, false)),
            KeyLock::Free | KeyLock::Held(_) | KeyLock::Unknown => None,
        })
    }
}

impl Drop for FirstClaim<'_> {
    fn drop(&mut self) {
        let mut waiters = self.contention.waiters.lock();
        if let Some(here) = waiters.get_mut(&self.region) {
            here.retain(|it| !Arc::ptr_eq(it, &self.wanted));
            if here.is_empty() {
                waiters.remove(&self.region);
            }
        }
    }
}

impl RawService {
    /// Locks all keys of a request or none, and waits briefly where its age allows that.
    pub(super) async fn lock_by_age(
        &self,
        to: &Destination,
        contender: &Contender,
    ) -> Result<LockingOutcome, ServeError> {
        let (region, age) = (to.target.region, contender.age);
        let id = HolderId::new(region, &contender.owner);

        // Readers with precedence go first, unless they may be waiting for this very transaction.
        let had_locks = self.contention.holder(id).is_some_and(|it| it.has_locks);
        if !had_locks {
            self.yield_to_waiters(region).await;
            // Others can meet the locks before their answer arrives here.
            let has_locks = false;
            self.contention.insert(id, Holder { age, has_locks });
        }

        let outcome = self.contend(to, contender).await?;
        if let LockingOutcome::Answered(Answer::Locked { .. }) = outcome {
            let has_locks = true;
            self.contention.insert(id, Holder { age, has_locks });
        } else if !self.contention.holder(id).is_some_and(|it| it.has_locks) {
            self.contention.forget(id);
        }
        Ok(outcome)
    }

    async fn contend(
        &self,
        to: &Destination,
        contender: &Contender,
    ) -> Result<LockingOutcome, ServeError> {
        let (platform, region) = (&self.shared.platform, to.target.region);
        let until = platform.now() + WAIT_MAX;
        let mut blocked = None;
        // Dropping the ticket wakes the next waiter, so the claim is declared later and ends earlier.
        let mut ticket: Option<WaitTicket> = None;
        let mut first_claim = None;
        loop {
            // 1. Propose if nothing is known to be in the way. A blocked `Lock` names its key.
            self.check_local_leader(&to.target)?;
            let obstacle = {
                let snapshot = platform.lsm().snapshot();
                let lock_of = |key: &Bytes| lock_in(&snapshot, key);
                self.contention
                    .find_obstacle(region, contender, blocked.as_ref(), lock_of)
            };
            let Some(obstacle) = obstacle else {
                let command = Operation::Locking(Locking::Lock {
                    owner: contender.owner.clone(),
                    claims: contender.claims.clone(),
                });
                match self
                    .write(&to.target, command, self.time(), to.deadline)
                    .await?
                {
                    Reply::Locking(answer) => return Ok(LockingOutcome::Answered(answer)),
                    Reply::Blocked(it) => blocked = Some(it.0.engine_key.slice(1..)),
                    Reply::Unreadable(error) => return Err(ServeError::Storage(error.to_string())),
                    _ => unreachable!("a command about locks is answered in kind"),
                }
                first_claim.get_or_insert_with(|| self.contention.claim_first(region, contender));
                continue;
            };

            // 2. Refuse a wait that could close a cycle, and end one that has lasted long enough.
            if !obstacle.is_safe_to_await && !contender.holds_nothing {
                probe::hit("lock_refused_by_age");
                return Ok(LockingOutcome::Refused(obstacle.key));
            }
            let now = platform.now();
            if now + RESPONSE_MARGIN >= to.deadline {
                return Err(LOCKED.into());
            }
            if now >= until {
                return Ok(LockingOutcome::Waiting(obstacle.key));
            }

            // 3. Wait in the key's queue. A new place needs another look first, or it could miss the release.
            let key = Bytes::from(engine::raw_lock(&obstacle.key));
            first_claim.get_or_insert_with(|| self.contention.claim_first(region, contender));
            let Some(queued) = ticket.as_ref().filter(|it| *it.key() == key) else {
                let wait = LockWait {
                    waiter: Timestamp(contender.age.0),
                    holder: Timestamp::ZERO,
                    key,
                };
                ticket = Some(self.shared.blocked.waits.enqueue(wait, now));
                continue;
            };
            if !contender.holds_nothing {
                probe::hit("older_transaction_waited");
            }
            tokio::select! {
                biased;
                () = queued.wait() => {}
                () = platform.sleep(POLL_INTERVAL.min(until - now)) => {}
            }
        }
    }
}

/// Looks up the lock of a key. A failed read is reported when the command is applied.
fn lock_in(snapshot: &Snapshot, key: &[u8]) -> KeyLock {
    match snapshot.try_get(&engine::raw_lock(key)) {
        Ok(Cached::Missing) => KeyLock::Free,
        Ok(Cached::Found(stored)) => {
            Lock::decode(&stored).map_or(KeyLock::Unknown, |lock| KeyLock::Held(lock.owner))
        }
        Ok(Cached::NeedsRead) | Err(_) => KeyLock::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGION: GroupId = GroupId(1);

    fn contender(age: u64, keys: &[&'static str]) -> Contender {
        let claim = |key: &&'static str| Claim {
            key: (*key).into(),
            needs_payload: false,
        };
        Contender {
            owner: Owner {
                primary: age.to_string().into(),
                serial: Serial(1),
            },
            claims: keys.iter().map(claim).collect(),
            age: Age(age),
            holds_nothing: false,
        }
    }

    /// Returns whether `asking` may wait, or `None` if nothing is in its way. `holding` has locked its keys.
    fn may_wait(contention: &Contention, asking: &Contender, holding: &Contender) -> Option<bool> {
        let lock_of = |key: &Bytes| {
            if holding.claims.iter().any(|it| it.key == *key) {
                KeyLock::Held(holding.owner.clone())
            } else {
                KeyLock::Free
            }
        };
        let obstacle = contention.find_obstacle(REGION, asking, None, lock_of);
        obstacle.map(|it| it.is_safe_to_await)
    }

    #[test]
    fn a_transaction_waits_only_for_a_younger_or_ending_holder() {
        let (contention, holding) = (Contention::default(), contender(5, &["b"]));
        let id = HolderId::new(REGION, &holding.owner);
        let waits =
            || [4, 6].map(|age| may_wait(&contention, &contender(age, &["a", "b"]), &holding));
        assert_eq!(waits(), [Some(false); 2], "an unknown holder");
        let (age, has_locks) = (holding.age, true);
        contention.insert(id, Holder { age, has_locks });
        assert_eq!(waits(), [Some(true), Some(false)]);
        contention.on_finishing(id);
        assert_eq!(waits(), [Some(true); 2]);
        assert_eq!(may_wait(&contention, &holding, &holding), None);
    }

    #[test]
    fn a_waiter_keeps_younger_transactions_from_its_free_keys() {
        let (contention, holding) = (Contention::default(), contender(9, &["b"]));
        let waits = || [4, 6].map(|age| may_wait(&contention, &contender(age, &["a"]), &holding));
        let claim = contention.claim_first(REGION, &contender(5, &["a", "b"]));
        assert_eq!(waits(), [None, Some(false)]);
        assert_eq!(may_wait(&contention, &holding, &holding), None);
        drop(claim);
        assert_eq!(waits(), [None, None]);
        assert!(contention.waiters.lock().is_empty());
    }

    #[test]
    fn an_earlier_start_is_older_whatever_the_random_bits() {
        let time = PlacementTime(1_800_000_000_000);
        assert!(Age::new(time, u64::MAX) < Age::new(time.plus_ms(1), 0));
        assert_eq!(Age::new(PlacementTime(0), 0), Age(1));
    }
}
