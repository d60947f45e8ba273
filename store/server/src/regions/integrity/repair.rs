//! Finds the peers that damaged tables affect, and frees the tables once those peers are gone.
//!
//! An affected peer keeps voting, because its log is whole, and only its reads of the lost keys
//! fail. Destroying it or installing a snapshot drops its ranges, which ends the effect.
//!
//! A table's gaps are abandoned only if no region needs them according to the *flushed* tree. That
//! is the state from which a restart continues, and it includes peers that are out of service. A
//! later region gets its keys from one of those, or from a snapshot that drops them first.

use std::collections::{BTreeMap, BTreeSet};

use tinykv_lsm::{DamagedTable, Lsm, LsmError, Snapshot};
use tinykv_machine::{probe, space};
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Region, RegionState};

use crate::regions::RegionsContext;

/// Maximum number of replicas that one round verifies for placement.
const VERIFIED_PER_ROUND_MAX: usize = 16;

/// Runs a round after each heartbeat that finds work, until the store stops.
pub(crate) async fn run(context: RegionsContext) {
    loop {
        let is_last = tokio::select! {
            biased;
            () = context.stop.requested() => true,
            () = context.integrity.wake.notified() => false,
        };
        let shared = context.clone();
        let round = context.platform.on_pool(move || {
            if !is_last && let Err(error) = run_round(&shared) {
                tracing::warn!("cannot examine damaged tables for now: {error}");
            }
            maybe_save(&shared);
        });
        if round.await.is_err() || is_last {
            return;
        }
    }
}

/// Verifies the requested replicas, and updates the report. Blocks on disk I/O.
fn run_round(context: &RegionsContext) -> Result<(), LsmError> {
    let verified = verify_requested(context)?;
    let lsm = context.platform.lsm();
    let tables = examine(context)?;
    // The views are older than the snapshot, so a new peer is never judged by its predecessor's data.
    let views: Vec<_> = context
        .platform
        .directory()
        .all()
        .iter()
        .map(|it| it.view())
        .collect();
    let (snapshot, mut unreadable, mut unneeded) = (lsm.snapshot(), BTreeMap::new(), Vec::new());
    for table in tables.iter().filter(|it| !it.is_abandoned()) {
        let regions = views
            .iter()
            .filter_map(|it| Some((&it.state.as_ref()?.region, it.peer)));
        let mut affected = regions
            .filter(|(region, _)| affects(table, &snapshot, region))
            .peekable();
        if affected.peek().is_none() {
            unneeded.push(table);
        }
        unreadable.extend(affected.map(|(region, peer)| (region.id, peer)));
    }
    {
        let mut state = context.integrity.state.lock();
        state.unreadable = unreadable;
        state.verified.extend(verified);
        state.damage = tables.first().map(|it| it.error().to_string());
    }
    for table in unneeded {
        if !is_needed_after_restart(table, lsm) {
            probe::hit("damaged_table_abandoned");
            tracing::info!(
                table = table.number(),
                "no replica needs the damaged parts of a table; it is rewritten"
            );
            lsm.abandon(table);
        } else if context.changed_regions.damaged().is_empty() {
            // Unless a stopped peer needs the table, the flushed tree is only behind.
            lsm.rotate()?;
        }
    }
    Ok(())
}

/// Returns the damaged tables, and logs and counts the new ones.
pub(super) fn examine(context: &RegionsContext) -> Result<Vec<DamagedTable>, LsmError> {
    let tables = context.platform.lsm().examine()?;
    let numbers: BTreeSet<u64> = tables.iter().map(DamagedTable::number).collect();
    let known = context.integrity.with_record(|record| {
        record.verification.counts.found +=
            numbers.difference(&record.damaged_tables).count() as u64;
        std::mem::replace(&mut record.damaged_tables, numbers)
    });
    for table in tables.iter().filter(|it| !known.contains(&it.number())) {
        tracing::error!("a table is damaged: {}", table.error());
    }
    Ok(tables)
}

/// Reads some of the replicas that placement has asked for, and returns them.
fn verify_requested(context: &RegionsContext) -> Result<Vec<(GroupId, PeerId)>, LsmError> {
    let (requested, done) = {
        let state = context.integrity.state.lock();
        (state.requested.clone(), state.verified.clone())
    };
    let due = requested.into_iter().filter_map(|group| {
        let view = context.platform.directory().group(group)?.view();
        (done.get(&group) != Some(&view.peer)).then_some((view.state.clone()?, view.peer))
    });
    let (mut ranges, mut verified) = (Vec::new(), Vec::new());
    for (state, peer) in due.take(VERIFIED_PER_ROUND_MAX) {
        ranges.extend(space::ranges(&state.region));
        verified.push((state.region.id, peer));
    }
    let bounds: Vec<_> = ranges
        .iter()
        .map(|it| (&it.start[..], &it.end[..]))
        .collect();
    context.platform.lsm().verify_ranges(&bounds)?;
    Ok(verified)
}

fn affects(table: &DamagedTable, snapshot: &Snapshot, region: &Region) -> bool {
    snapshot.lacks_key(table, &space::region_state_key(region.id))
        || space::ranges(region)
            .iter()
            .any(|it| snapshot.lacks_range(table, &it.start, &it.end))
}

/// Returns whether a region of the flushed tree may need the table's gaps.
fn is_needed_after_restart(table: &DamagedTable, lsm: &Lsm) -> bool {
    let (snapshot, origins) = lsm.flushed_snapshot_and_origins();
    origins.into_iter().any(|origin| {
        match snapshot.get(&space::region_state_key(GroupId(origin.0))) {
            Ok(Some(bytes)) => {
                RegionState::decode(&bytes).map_or(true, |it| affects(table, &snapshot, &it.region))
            }
            Ok(None) | Err(_) => true,
        }
    })
}

/// Saves the record if that is due or the store stops. After a failure, the next change is saved.
fn maybe_save(context: &RegionsContext) {
    let (now, is_stopping) = (context.platform.now(), context.stop.is_requested());
    let mut state = context.integrity.state.lock();
    if !(state.is_save_due(now) || is_stopping && state.record != state.saved.0) {
        return;
    }
    let record = state.record.clone();
    state.saved = (record.clone(), now);
    drop(state);
    if let Err(error) = record.save(context.cluster.files()) {
        tracing::warn!("cannot save the progress of verification: {error}");
    }
}
