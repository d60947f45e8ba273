//! Ends transactions whose coordinators have crashed, and records when a region has no locks left.
//!
//! A lock's age is measured from when this store first saw it as leader, so clocks of different
//! stores are never compared. Ending a live transaction too early is safe; it only makes the
//! transaction fail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tinykv_command::Operation;
use tinykv_command::locking::{Decision, Lock, Locking, Owner, Record, Serial, Status};
use tinykv_keys::engine::{self, Kind};
use tinykv_lsm::{Lsm, LsmError};
use tinykv_machine::space;
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::GroupId;
use tinykv_replica::Region;

use super::{ActiveTransactions, FINISH_TIME_MAX, Participants};
use crate::context::StoreContext;
use crate::context::background::{propose, published_state, read_region, record};
use crate::context::task_failures::{Step, Task};
use crate::serve::ServeError;
use crate::serve::routing::RegionError;

/// Number of sweeps per lock lifetime.
const SWEEPS_PER_TTL: u32 = 4;

/// Additional lifetime of an open transaction per key, since each key may be in a different region.
const TTL_PER_KEY: Duration = Duration::from_millis(5);

/// Maximum number of records, and of locks, that one sweep examines per region.
const SCANNED_RECORDS_MAX: usize = 16 << 10;

/// Maximum number of transactions being ended concurrently.
const TRANSACTIONS_AT_ONCE: usize = 256;

/// A transaction's record and locks in the regions that this store leads.
#[derive(Default)]
struct TransactionLocks {
    /// The transaction's record, if it is here.
    record: Option<Record>,
    /// The locked keys, grouped by region.
    locked: Vec<Vec<Bytes>>,
    /// One of those regions, to which a failure is attributed.
    region: GroupId,
}

/// Sweeps periodically until the store stops.
pub(crate) async fn run(context: StoreContext, coordinated: ActiveTransactions) {
    let (platform, life) = (&context.platform, context.intervals.raw_lock_ttl);
    let mut first_seen = BTreeMap::<Owner, Duration>::new();
    let (mut tasks, mut ending) = (FuturesUnordered::new(), BTreeSet::new());
    let mut pause = platform.sleep(life / SWEEPS_PER_TTL);
    loop {
        tokio::select! {
            biased;
            () = context.stop.requested() => return,
            Some(owner) = tasks.next() => {
                ending.remove(&owner);
                continue;
            }
            () = &mut pause => pause = platform.sleep(life / SWEEPS_PER_TTL),
        }
        let found = sweep(&context).await;
        let now = platform.now();
        first_seen.retain(|owner, _| found.contains_key(owner));
        for (owner, remains) in found {
            let since = *first_seen.entry(owner.clone()).or_insert(now);
            let open = remains.record.as_ref().filter(|it| !it.is_committed);
            let life = life + TTL_PER_KEY * open.map_or(0, |it| it.keys.len() as u32);
            let extension = coordinated.lock().get(&owner).copied().unwrap_or_default();
            let is_old = now >= (since + life).saturating_add(extension);
            if is_old && ending.len() < TRANSACTIONS_AT_ONCE && ending.insert(owner.clone()) {
                tasks.push(end(&context, owner, remains));
            }
        }
    }
}

/// Collects the records and locks in all regions that this store leads and that may have locks.
async fn sweep(context: &StoreContext) -> BTreeMap<Owner, TransactionLocks> {
    let platform = &context.platform;
    let mut all = BTreeMap::<Owner, TransactionLocks>::new();
    for entry in platform.directory().needing_upkeep() {
        // Read the epoch, then the serial, then take the snapshot, so that a `Clear` command is
        // valid for the data that was scanned.
        let (view, machine) = (entry.view(), published_state(&entry));
        let Some(state) = view
            .state
            .as_ref()
            .filter(|_| view.leads && machine.may_have_locks())
        else {
            continue;
        };
        let Some(found) = read_region(context, Task::LockSweep, &state.region, find).await else {
            continue;
        };
        // A peer that lost its data during the scan was removed from the directory first.
        let current = platform.directory().group(entry.group());
        if found.is_empty() && current.is_some_and(|current| Arc::ptr_eq(&current, &entry)) {
            clear(context, state.region.clone(), machine.locked);
        }
        for (owner, here) in found {
            let remains = all.entry(owner).or_default();
            remains.region = entry.group();
            remains.record = remains.record.take().or(here.record);
            remains.locked.extend(here.locked);
        }
    }
    all
}

fn find(lsm: &Lsm, region: &Region) -> Result<BTreeMap<Owner, TransactionLocks>, LsmError> {
    let snapshot = lsm.snapshot();
    let mut found = BTreeMap::<Owner, TransactionLocks>::new();
    for kind in [Kind::RawRecord, Kind::RawLock] {
        let Some(range) = engine::region_range(kind, &space::bounds(region)) else {
            continue;
        };
        let mut iter = snapshot.iter(&range.start, &range.end)?;
        let mut count = 0;
        while count < SCANNED_RECORDS_MAX && iter.next()? {
            count += 1;
            let key = Bytes::copy_from_slice(&iter.key()[1..]);
            if kind == Kind::RawRecord {
                if let Ok(record) = Record::decode(&iter.value()) {
                    let owner = Owner {
                        primary: key,
                        serial: record.serial,
                    };
                    found.entry(owner).or_default().record = Some(record);
                }
            } else if let Ok(lock) = Lock::decode(&iter.value()) {
                let locked = &mut found.entry(lock.owner).or_default().locked;
                locked.resize_with(1, Vec::new);
                locked[0].push(key);
            }
        }
    }
    Ok(found)
}

fn clear(context: &StoreContext, region: Region, upto: Serial) {
    let proposer = context.clone();
    let clear = async move {
        let operation = Operation::Locking(Locking::Clear(upto));
        propose(&proposer, Task::LockSweep, &region, operation).await;
    };
    context.platform.spawn("clear", Box::pin(clear));
}

/// Ends a transaction if this store has its record. Otherwise finishes the local locks according to
/// the record's status.
async fn end(context: &StoreContext, owner: Owner, remains: TransactionLocks) -> Owner {
    let platform = Arc::clone(&context.platform);
    let participants = Participants {
        deadline: platform.now() + FINISH_TIME_MAX,
        own: None,
        adds_data: false,
        platform,
    };
    let region = remains.region;
    let error = resolve(&participants, &owner, remains).await.err();
    record(
        context,
        region,
        Task::LockSweep,
        Step::Write,
        error.map(|it| ServeError::Region(it).summary().to_owned()),
    );
    owner
}

async fn resolve(
    participants: &Participants,
    owner: &Owner,
    remains: TransactionLocks,
) -> Result<(), RegionError> {
    let TransactionLocks {
        record, mut locked, ..
    } = remains;
    let Some(record) = record else {
        let status = participants.decide(owner, Decision::Ask).await?;
        return participants.finish(owner, status, &locked).await;
    };
    if let Some((first, last)) = record.span() {
        participants
            .finish(owner, Status::Committed, &locked)
            .await?;
        participants.finish_span(owner, first, last).await?;
        return participants.decide(owner, Decision::Forget).await.map(drop);
    }
    // The local keys form separate groups, so they do not wait for an earlier region that is down.
    locked.push(record.keys);
    let status = participants.decide(owner, Decision::RollBack).await?;
    if record.is_committed || planted(Mutant::ForgottenByOldList) {
        participants.end(owner, status, &locked).await
    } else {
        // A commit since the sweep may have added keys, so the record stays until the next sweep.
        participants.finish(owner, status, &locked).await
    }
}
