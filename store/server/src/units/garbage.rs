//! Removes the pages of collections and strings that were deleted, replaced or have expired.
//!
//! Such an operation touches only the head. The leader later walks over the region's generations, with one
//! seek for each. A generation without a live head, draft or lock never becomes live again, so the
//! entry that removes it needs no check. A region is walked again only after it has changed, or when a
//! head or a draft expires.
//!
//! The walk also finds the hashes whose expired `fields` are due to be removed.

mod fields;

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_command::Operation;
use tinykv_command::effects::{Garbage, Generation};
use tinykv_command::value::{CollectionKind, PlacementTime, StoredValue};
use tinykv_keys::engine::{self, Kind};
use tinykv_lsm::{LsmError, OriginId, Snapshot};
use tinykv_machine::{probe, space};
use tinykv_mutants::{Mutant, planted};
use tinykv_node::regions::directory::RegionEntry;
use tinykv_raft::GroupId;
use tinykv_replica::Region;
use tinykv_types::portable::draft;
use tinykv_types::purge;

use crate::context::StoreContext;
use crate::context::background::{forget_unled, propose, published_state, read_region};
use crate::context::task_failures::Task;
use crate::raw::expiry::advance_time;

/// Number of live generations after which a round ends. Garbage does not count, so it cannot pile up.
const LIVE_PER_ROUND_MAX: usize = 16 << 10;

/// Maximum number of generations in one step.
const STEP_GENERATIONS_MAX: usize = 1 << 10;

/// Maximum size of the engine keys that one step removes.
const STEP_BYTES_MAX: usize = 256 << 10;

/// A generation with more pages is removed as a range. Many range deletes would fill a memtable.
const SINGLE_PAGES_MAX: usize = 64;

/// The state of a walk over a region.
#[derive(Clone, Default)]
struct Walk {
    /// The region's applied index when the walk began, or 0 if another walk must follow.
    applied: u64,
    /// The engine key at which the walk continues, or `None` if it is complete.
    resume: Option<Bytes>,
    /// The earliest expiry of a head or a draft that was found alive, or the earliest future purge.
    expiry: Option<PlacementTime>,
    /// The number of live generations found.
    live: usize,
    /// The hashes of the last step that are due to be purged.
    due: Vec<Bytes>,
}

/// Sweeps the regions that this store leads until it stops.
pub(crate) async fn run(context: StoreContext) {
    let platform = &context.platform;
    let (mut walks, mut last) = (BTreeMap::<GroupId, Walk>::new(), GroupId(0));
    loop {
        tokio::select! {
            biased;
            () = context.stop.requested() => return,
            () = platform.sleep(context.intervals.gc) => {}
        }
        forget_unled(platform.as_ref(), &mut walks);
        let (mut budget, mut purge_bytes) = (LIVE_PER_ROUND_MAX, fields::ROUND_BYTES_MAX);
        for entry in platform.directory().round_of_led(last) {
            if budget == 0 {
                break;
            }
            last = entry.group();
            // Writing a page advances a region's time, so a region without a time has none.
            if published_state(&entry).time > PlacementTime(0) {
                let walk = walks.entry(last).or_default();
                let _retried_in_the_next_round =
                    sweep(&context, &entry, walk, &mut budget, &mut purge_bytes).await;
            }
        }
    }
}

/// Starts a region's walk if one is due, and continues it. Returns `None` if a step fails.
async fn sweep(
    context: &StoreContext,
    entry: &RegionEntry,
    walk: &mut Walk,
    budget: &mut usize,
    purge_bytes: &mut usize,
) -> Option<()> {
    let platform = &context.platform;
    if walk.resume.is_none() {
        if walk
            .expiry
            .is_some_and(|at| at <= context.clock.at(platform.now()))
        {
            advance_time(context, entry.group()).await;
        }
        let applied = platform.lsm().applied(OriginId(entry.group().0));
        if applied != walk.applied {
            *walk = Walk {
                applied,
                resume: Some(Bytes::new()),
                ..Walk::default()
            };
        }
    }
    while walk.resume.is_some() && *budget > 0 && !context.stop.is_requested() {
        // The epoch is read before the time, so the entry is refused if the time is of another range.
        let region = entry.view().state.as_ref()?.region.clone();
        let (time, mut next) = (published_state(entry).time, walk.clone());
        let found = read_region(context, Task::PageSweep, &region, move |lsm, region| {
            next.step(&lsm.snapshot(), region, time)
                .map(|it| (it, next))
        });
        let (garbage, next) = found.await?;
        if !garbage.is_empty() {
            propose(
                context,
                Task::PageSweep,
                &region,
                Operation::DropPages(garbage),
            )
            .await
            .then_some(())?;
            probe::hit("pages_swept");
        }
        *budget = budget.saturating_sub(next.live - walk.live);
        *walk = next;
        let due = std::mem::take(&mut walk.due);
        if fields::purge(context, &region, due, time, purge_bytes)
            .await
            .is_none()
        {
            walk.applied = 0;
        }
    }
    Some(())
}

impl Walk {
    /// Advances over some generations, and returns those that are garbage at the region's `time`.
    fn step(
        &mut self,
        snapshot: &Snapshot,
        region: &Region,
        time: PlacementTime,
    ) -> Result<Vec<Garbage>, LsmError> {
        let range = engine::region_range(Kind::Page, &space::bounds(region));
        let Some((resume, range)) = self.resume.take().zip(range) else {
            return Ok(Vec::new());
        };
        let mut iter = snapshot.iter(&range.start, &range.end)?.with_headers_only();
        iter.seek(resume.as_ref().max(&range.start))?;
        let (mut garbage, mut bytes, mut count) = (Vec::new(), 0, 0);
        while iter.valid() && count < STEP_GENERATIONS_MAX && bytes < STEP_BYTES_MAX {
            count += 1;
            let parsed = engine::attached_key(iter.key()).zip(engine::attached_numbers(iter.key()));
            let Some((key, [generation, _])) = parsed.filter(|(_, [_, number])| *number < u64::MAX)
            else {
                iter.next()?;
                continue;
            };
            let (end, generation) = (
                engine::page(&key, generation, u64::MAX),
                Generation(generation),
            );
            if self.is_live(snapshot, &key, generation, time)?
                || self.is_in_draft(snapshot, &key, generation, time)?
            {
                self.live += 1;
            } else {
                let mut numbers = Vec::new();
                while iter.valid() && iter.key() < &end[..] && numbers.len() <= SINGLE_PAGES_MAX {
                    numbers.extend(engine::attached_numbers(iter.key()).map(|[_, it]| it));
                    iter.next()?;
                }
                bytes += end.len() * numbers.len();
                if numbers.len() > SINGLE_PAGES_MAX {
                    numbers.clear();
                }
                garbage.push(Garbage {
                    key: key.into(),
                    generation,
                    numbers,
                });
            }
            if iter.valid() && iter.key() < &end[..] {
                iter.seek(&end)?;
            }
        }
        self.resume = iter.valid().then(|| Bytes::copy_from_slice(iter.key()));
        Ok(garbage)
    }

    /// Returns whether a draft still needs a generation.
    fn is_in_draft(
        &mut self,
        snapshot: &Snapshot,
        key: &[u8],
        generation: Generation,
        time: PlacementTime,
    ) -> Result<bool, LsmError> {
        let state = snapshot.get(&draft::state_page(generation).engine_key(key))?;
        let until = state.and_then(|it| draft::needed_until(&it, generation));
        let until = until.filter(|until| *until > time);
        self.expiry = self.expiry.into_iter().chain(until).min();
        Ok(until.is_some())
    }

    /// Returns whether a generation may still be read. The pages of an undecodable head are kept.
    fn is_live(
        &mut self,
        snapshot: &Snapshot,
        key: &[u8],
        generation: Generation,
        time: PlacementTime,
    ) -> Result<bool, LsmError> {
        if snapshot.get(&engine::raw_lock(key))?.is_some() && !planted(Mutant::SweepIgnoresLock) {
            return Ok(true);
        }
        let head = match snapshot
            .get(&engine::raw(key))?
            .as_ref()
            .map(StoredValue::decode)
        {
            None => return Ok(false),
            Some(Err(_)) => return Ok(true),
            Some(Ok(head)) => head,
        };
        let is_live = !head.expired_at(time) && head.generation() == Some(generation);
        if is_live {
            self.expiry = self.expiry.into_iter().chain(head.ends_at()).min();
        }
        if is_live
            && head
                .collection
                .is_some_and(|it| it.kind == CollectionKind::Hash)
        {
            let key = Bytes::copy_from_slice(key);
            match purge::due_at(&mut fields::Records { snapshot, time }, &key) {
                Some(at) if at <= time => self.due.push(key),
                later => self.expiry = self.expiry.into_iter().chain(later).min(),
            }
        }
        Ok(is_live)
    }
}

#[cfg(test)]
mod tests;
