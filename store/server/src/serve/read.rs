//! The read path. A leader reads once a majority has `confirmed` it, or under a lease that it may trust.
//! If neither succeeds, it uses ReadIndex. On request, a `follower` serves reads too. A read whose result
//! is checked later can stay `unconfirmed`.

mod at_once;
mod caller;
mod confirmed;
mod follower;
mod misses;
mod unconfirmed;
mod work;

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use tinykv_command::Operation;
use tinykv_command::limits::Allowance;
use tinykv_command::value::PlacementTime;
use tinykv_lsm::Snapshot;
use tinykv_machine::raw::read::{ReadTier, View, ViewError};
use tinykv_mutants::{Mutant, planted};
use tinykv_node::regions::directory::RegionEntry;
use tinykv_node::regions::lease::{Lease, read_in_lease};
use tinykv_node::regions::traffic::Traffic;
use tinykv_replica::{Answer, Outcome, Region};

use super::admission::lanes::{Lane, Slot};
use super::admission::memory::CallMemory;
use super::blocked::Waiter;
use super::deadline::latest_start;
use super::metrics::Kind;
use super::routing::{LocalRegion, RegionError, Target, check_leader};
use super::{Calls, ServeError};
use crate::context::background::published_state;
use caller::Caller;
use work::{TypedWork, Work};

pub(crate) use at_once::NotAtOnce;
pub(crate) use misses::CacheMisses;
pub(crate) use tinykv_node::regions::directory::ANSWER_TIME_MAX;
pub(crate) use tinykv_replica::{Arrival, Freshness};
pub(crate) use unconfirmed::Unconfirmed;

/// Maximum number of times a read advances the region's time before it gives up. Once is enough
/// unless the read also waits for a lock.
const TIME_ADVANCES_MAX: usize = 3;

/// Maximum number of regions returned to a client with a stale epoch.
const RETURNED_REGIONS_MAX: usize = 64;

/// The size of their boundaries at which no further region is returned. The client looks up the others.
const RETURNED_BOUND_BYTES_MAX: usize = 64 << 10;

/// Maximum number of keys of a scan that needs no slot.
pub(crate) const SHORT_SCAN_KEYS_MAX: usize = 256;

/// The way a read is first attempted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstAttempt {
    /// From memory or the page cache on the calling thread, falling back to disk if necessary.
    Memory,
    /// On a thread that may block on disk I/O.
    Disk,
    /// Like `Disk`, once a slot of this lane is free.
    Queued(Lane),
}

impl FirstAttempt {
    /// Returns the way to attempt a scan of up to `keys_max` keys.
    pub(crate) fn for_scan(keys_max: usize) -> FirstAttempt {
        if keys_max <= SHORT_SCAN_KEYS_MAX {
            FirstAttempt::Memory
        } else {
            FirstAttempt::Queued(Lane::Scans)
        }
    }
}

/// Checks that the keys of a read are in a region.
type RangeCheck<'a> = dyn Fn(&Arc<Region>) -> Result<(), RegionError> + Sync + 'a;

/// A snapshot, and the region for which it may be read.
struct RegionSnapshot {
    snapshot: Snapshot,
    region: Arc<Region>,
    /// Whether the snapshot may contain a raw lock that the read has to respect.
    may_have_locks: bool,
    /// Whether the region refuses clients.
    is_closed: bool,
}

impl RegionSnapshot {
    /// Returns the view of the snapshot at time `now`.
    fn view<'a>(
        &'a self,
        now: PlacementTime,
        depth: ReadTier,
        memory: &'a dyn Allowance,
    ) -> View<'a> {
        View {
            snapshot: &self.snapshot,
            region: &self.region,
            now,
            depth,
            memory: Some(memory),
            may_have_locks: self.may_have_locks && !planted(Mutant::RawLockOverlooked),
        }
    }
}

/// The resources that one attempt of a read holds until its work ends.
struct ReadResources {
    memory: CallMemory,
    /// The place in a lane, if the read had to queue.
    slot: Option<Arc<Slot>>,
}

impl Calls {
    /// Reads a region as its leader, or as a follower if the target allows that. `inside` checks that
    /// the keys are in the region, `work` performs the read, and `count` records the result in the
    /// region's traffic.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        target: &Target,
        deadline: Duration,
        first: FirstAttempt,
        inside: impl Fn(&Arc<Region>) -> Result<(), RegionError> + Sync,
        work: impl Fn(&View<'_>) -> Result<T, ViewError> + Clone + Send + 'static,
        count: impl FnOnce(&T, &Traffic),
    ) -> Result<T, ServeError> {
        let mut work = TypedWork::new(work);
        let outcome = self
            .try_read(target, deadline, first, &inside, &mut work, None)
            .await;
        self.count(Kind::Read, &outcome);
        let (entry, answer) = (outcome?, work.into_answer());
        count(&answer, entry.traffic());
        Ok(answer)
    }

    /// Runs `work` until it has its answer, and returns the entry of the region. With `unconfirmed`, the
    /// first attempt may omit the confirmation, and then records its assumption there.
    async fn try_read(
        &self,
        target: &Target,
        deadline: Duration,
        first: FirstAttempt,
        inside: &RangeCheck<'_>,
        work: &mut dyn Work,
        mut unconfirmed: Option<&mut Unconfirmed>,
    ) -> Result<Arc<RegionEntry>, ServeError> {
        let (mut time_moves, mut waiter) = (0, Waiter::default());
        // The time to which this read has advanced the region. With a later one, further values could
        // expire during every attempt.
        let mut advanced_to: Option<PlacementTime> = None;
        let (mut refused_bytes, mut slot) = (0, None);
        while time_moves < TIME_ADVANCES_MAX {
            let start_by = latest_start(self.shared.platform.now(), deadline);
            if let (FirstAttempt::Queued(lane), None) = (first, &slot) {
                self.check_local_replica(target)?;
                slot = Some(Arc::new(Box::pin(self.acquire_slot(lane, start_by)).await?));
            }
            let memory = self.call_memory(refused_bytes, start_by).await?;
            let (entry, followed) = self.check_local_replica(target)?;
            let time = published_state(&entry).time;
            // A lease is cheaper still, and leaves nothing to confirm.
            let early = match unconfirmed.take().filter(|_| !entry.lease().is_granted()) {
                Some(read) => {
                    Box::pin(self.unconfirmed_snapshot(&entry, target, deadline, inside, read))
                        .await
                }
                None => None,
            };
            let is_unconfirmed = early.is_some();
            let granted = match (early, &followed) {
                (Some(granted), _) => granted,
                (None, None) => {
                    self.leader_snapshot(&entry, target, deadline, inside)
                        .await?
                }
                (None, Some(region)) => {
                    inside(region)?;
                    Box::pin(self.follower_snapshot(&entry, region, target, deadline)).await?
                }
            };
            // Only a confirmed state counts, because a new leader may not have applied a promotion yet.
            if granted.is_closed || self.shared.cluster.role.is_fenced() {
                return Err(RegionError::CLOSED.into());
            }
            let now = advanced_to
                .take()
                .map_or_else(|| self.time(), |it| it.max(time));
            let resources = ReadResources {
                memory,
                slot: slot.clone(),
            };
            let (answer, refused) = self
                .read_snapshot(first, granted, now, resources, deadline, work)
                .await;
            match answer {
                Err(ViewError::NoMemory) => refused_bytes = refused,
                // An error of a state that may be stale must not reach the client.
                Err(_) if is_unconfirmed => {}
                Err(_) if followed.is_some() => return Err(self.redirect(target).into()),
                Err(ViewError::TimeBehind(now)) => {
                    Box::pin(self.advance_time(target, now, deadline)).await?;
                    (advanced_to, time_moves) = (Some(now), time_moves + 1);
                }
                Err(ViewError::Blocked(blocker)) => {
                    slot = None;
                    waiter.wait(self, target, &blocker, deadline).await?
                }
                Err(ViewError::ShuttingDown) => {
                    return Err(ServeError::Region(RegionError::NotLeader {
                        region: target.region,
                        leader: None,
                    }));
                }
                answer => {
                    answer?;
                    if followed.is_some() {
                        self.count_follower_read();
                    }
                    return Ok(entry);
                }
            }
        }
        Err(ServeError::Region(RegionError::Busy {
            reason: "values expire faster than they can be read",
            wait: Duration::from_millis(50),
        }))
    }

    /// Returns a snapshot with all that the region has acknowledged, even if it is closed to clients.
    pub(crate) async fn snapshot_as_leader(
        &self,
        target: &Target,
        deadline: Duration,
    ) -> Result<Snapshot, ServeError> {
        let entry = self.check_local_leader(target)?;
        Ok(self
            .leader_snapshot(&entry, target, deadline, &|_| Ok(()))
            .await?
            .snapshot)
    }

    /// Confirms leadership by lease, questions or read index, and returns a snapshot that may be read.
    async fn leader_snapshot(
        &self,
        entry: &RegionEntry,
        target: &Target,
        deadline: Duration,
        inside: &RangeCheck<'_>,
    ) -> Result<RegionSnapshot, ServeError> {
        let is_current = entry.reads().leader_barrier().is_none()
            || (entry.lease().is_granted() && Box::pin(self.pass_barrier(entry, deadline)).await);
        if is_current && let Some(granted) = self.lease_snapshot(entry, target, inside) {
            return Ok(granted);
        }
        if let Some(granted) =
            Box::pin(self.majority_snapshot(entry, target, deadline, inside)).await
        {
            return Ok(granted);
        }
        self.read_index(target, deadline).await?;
        let before = published_state(entry);
        let snapshot = self.shared.platform.lsm().snapshot();
        // Check the region as published after the snapshot was taken. Any split, merge or peer
        // removal that changed the snapshot's data is visible here.
        let current = self.shared.platform.directory().group(target.region);
        let current = current.as_deref().filter(|it| std::ptr::eq(*it, entry));
        let region = match current.and_then(local_region) {
            Some(here) if here.peer == target.peer => Arc::new(here.state.region.clone()),
            _ => {
                return Err(ServeError::Region(RegionError::RegionNotFound {
                    region: target.region,
                }));
            }
        };
        if region.epoch.version != target.epoch.version {
            return Err(ServeError::Region(self.epoch_not_match(target, &region)));
        }
        inside(&region)?;
        Ok(RegionSnapshot {
            snapshot,
            region,
            is_closed: before.is_closed(),
            may_have_locks: before.cleared < published_state(entry).locked,
        })
    }

    /// Confirms leadership through the shard, which wakes the region, and waits until all committed entries
    /// are applied.
    pub(crate) async fn read_index(
        &self,
        target: &Target,
        deadline: Duration,
    ) -> Result<(), RegionError> {
        let platform = &self.shared.platform;
        match platform
            .read(node_target(target, deadline), target.epoch)
            .await
        {
            Outcome::Ok(Answer::Read(_)) => Ok(()),
            Outcome::Ok(_) => unreachable!("a read is answered by a grant"),
            Outcome::DefinitelyNot(refusal) => Err(self.refusal_to_error(refusal, target)),
            // A read has no effects, so the client can simply retry it.
            Outcome::Undetermined(_) => Err(RegionError::NotLeader {
                region: target.region,
                leader: None,
            }),
        }
    }

    /// The fast path: takes a snapshot under the lease. Returns `None` if the lease does not cover
    /// the request, leaving the diagnosis to the slow path.
    fn lease_snapshot(
        &self,
        entry: &RegionEntry,
        target: &Target,
        inside: &(impl Fn(&Arc<Region>) -> Result<(), RegionError> + ?Sized),
    ) -> Option<RegionSnapshot> {
        let region = RefCell::new(None);
        let fits = |lease: &Lease| {
            let fits = lease.peer == target.peer
                && lease.region.epoch.version == target.epoch.version
                && inside(&lease.region).is_ok();
            region.replace(fits.then(|| Arc::clone(&lease.region)));
            fits
        };
        let platform = self.shared.platform.as_ref();
        // Read the state before taking the snapshot, which may contain a lock that is cleared a moment
        // later. A lock that is not published after the snapshot is not acknowledged yet.
        let snapshot = || (published_state(entry), self.current_snapshot());
        let snapshot = read_in_lease(entry.lease(), fits, snapshot, || platform.now());
        let region = region.into_inner()?;
        let (before, snapshot) = snapshot.ok()?;
        Some(RegionSnapshot {
            snapshot,
            region,
            is_closed: before.is_closed(),
            may_have_locks: before.cleared < published_state(entry).locked,
        })
    }

    fn current_snapshot(&self) -> Snapshot {
        let lsm = self.shared.platform.lsm();
        if planted(Mutant::StaleRead) {
            lsm.flushed_snapshot()
        } else {
            lsm.snapshot()
        }
    }

    /// Returns the result of `work`, and the bytes that it was refused.
    async fn read_snapshot(
        &self,
        first: FirstAttempt,
        granted: RegionSnapshot,
        now: PlacementTime,
        resources: ReadResources,
        deadline: Duration,
        work: &mut dyn Work,
    ) -> (Result<(), ViewError>, usize) {
        let ReadResources { memory, slot } = resources;
        if first == FirstAttempt::Memory {
            match work.run(&granted.view(now, ReadTier::Memory, &memory)) {
                Err(ViewError::NotCached) => {}
                result => return (result, memory.refused_bytes()),
            }
        }
        let (mut copy, caller) = (work.boxed_copy(), Caller::default());
        let allowance = caller.allow(memory, Arc::clone(&self.shared.platform), deadline);
        let job = move || {
            let _held_even_if_the_caller_leaves = &slot;
            let result = copy.run(&granted.view(now, ReadTier::Disk, &allowance));
            (result.map(|()| copy), allowance.memory)
        };
        match self.shared.platform.on_pool(job).await {
            Ok((copy, memory)) => (copy.map(|it| work.take_answer(it)), memory.refused_bytes()),
            Err(_closed) => (Err(ViewError::ShuttingDown), 0),
        }
    }

    /// Advances the region's time, so that every later reader also sees expired values as absent.
    async fn advance_time(
        &self,
        target: &Target,
        now: PlacementTime,
        deadline: Duration,
    ) -> Result<(), ServeError> {
        self.write(target, Operation::AdvanceTime, now, deadline)
            .await
            .map(|_| ())
    }

    /// Returns a region's target for the store's own calls, if this store leads it.
    pub(crate) fn target_if_leader(&self, entry: &RegionEntry) -> Option<Target> {
        let view = entry.view();
        let region = &view.state.as_ref().filter(|_| view.leads)?.region;
        Some(Target {
            region: region.id,
            epoch: region.epoch,
            peer: view.peer,
            store: self.shared.store,
            term: view.term,
            staleness_max: None,
        })
    }

    /// Checks that a request is addressed to the leader on this store, and returns the region's
    /// entry.
    pub(crate) fn check_local_leader(
        &self,
        target: &Target,
    ) -> Result<Arc<RegionEntry>, RegionError> {
        let entry = self.shared.platform.directory().group(target.region);
        let here = entry.as_deref().and_then(local_region);
        match check_leader(target, self.shared.store, here.as_ref()) {
            Err(RegionError::EpochNotMatch { regions }) => Err(match regions.first() {
                Some(region) => self.epoch_not_match(target, region),
                None => RegionError::EpochNotMatch { regions },
            }),
            Err(error) => Err(self.drop_unreachable_hint(error)),
            Ok(()) => Ok(entry.expect("nobody leads a region that is not here")),
        }
    }

    /// Builds the error for a stale epoch. It lists the requested region and, if that was split
    /// since, the regions split off from it. Each split raises the version by the number of new
    /// regions, which follow to the right.
    pub(crate) fn epoch_not_match(&self, target: &Target, region: &Arc<Region>) -> RegionError {
        let behind = region.epoch.version.saturating_sub(target.epoch.version);
        let cut_off = usize::try_from(behind).unwrap_or(usize::MAX);
        let mut regions = vec![Arc::clone(region)];
        let mut bytes = 0;
        while regions.len() <= cut_off && regions.len() < RETURNED_REGIONS_MAX {
            let last = regions.last().expect("one at least");
            bytes += last.start.len() + last.end.len();
            let next = if last.end.is_empty() || bytes >= RETURNED_BOUND_BYTES_MAX {
                None
            } else {
                self.shared.platform.directory().find(&last.end)
            };
            let state = next.and_then(|entry| entry.view().state.clone());
            match state {
                Some(state) if state.region.start == last.end => {
                    regions.push(Arc::new(state.region.clone()));
                }
                _ => break,
            }
        }
        RegionError::EpochNotMatch { regions }
    }
}

/// Converts a request's target into the node's form.
pub(crate) fn node_target(
    target: &Target,
    deadline: Duration,
) -> tinykv_node::handle::RequestTarget {
    tinykv_node::handle::RequestTarget {
        group: target.region,
        peer: Some(target.peer),
        term: None,
        deadline,
        answer_by: deadline,
    }
}

/// Returns the store's view of a region, or `None` while its peer is waiting for its first data.
fn local_region(entry: &RegionEntry) -> Option<LocalRegion> {
    let view = entry.view();
    Some(LocalRegion {
        state: Arc::clone(view.state.as_ref()?),
        peer: view.peer,
        leader: view.leader,
        term: view.term,
    })
}
