//! Compares the replicas of all regions on a schedule, one region at a time.
//!
//! A region belongs to the pass of its voter with the lowest store id, which asks the leader for
//! the check. Elections therefore cannot make a pass miss a region.

use std::time::Duration;

use tinykv_machine::space;
use tinykv_proto::check::check_server::Check;
use tinykv_proto::check::{CheckRegionRequest, Refusal, Replica};
use tinykv_raft::GroupId;
use tinykv_replica::PeerRole;
use tonic::Request;

use super::Checker;
use crate::regions::RegionsContext;
use crate::regions::integrity::{Schedule, WAIT_MAX, pause, wall_ms};

/// Time limit for the check of an empty region. A replica whose snapshot skips the check never answers.
const TIMEOUT_MIN: Duration = Duration::from_secs(15);
/// The bytes on disk that add a second to that limit.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// The pause before each attempt at a region. The first limits the rate at which regions wake up.
const ATTEMPT_DELAYS: [Duration; 3] = [
    Duration::from_millis(200),
    Duration::from_secs(2),
    Duration::from_secs(10),
];
/// Interval between checks of a region whose replicas differ.
const RECHECK_INTERVAL: Duration = Duration::from_mins(5);

/// Runs the passes until the store stops.
pub(crate) async fn run(checker: Checker, schedule: Schedule) {
    let context = &checker.shared.context;
    let now_ms = wall_ms(context);
    context
        .integrity
        .with_record(|it| it.comparison.enable(schedule.interval, now_ms));
    while step(&checker, schedule).await.is_some() {}
}

/// Checks the regions with a known difference again, since another leader may have seen it end.
pub(crate) async fn recheck(checker: Checker) {
    let context = &checker.shared.context;
    while pause(context, RECHECK_INTERVAL).await.is_some() {
        let differences = context.integrity.with_record(|it| it.differences.clone());
        for group in differences.into_keys().map(GroupId) {
            if let Some(replicas) = ask_leader(&checker, group).await {
                checker.record(group, &replicas);
            }
        }
    }
}

/// Compares the next region of a due pass, and otherwise waits. Returns `None` if the store stops.
async fn step(checker: &Checker, schedule: Schedule) -> Option<()> {
    let context = &checker.shared.context;
    let (integrity, now_ms) = (&context.integrity, wall_ms(context));
    let last = match integrity.with_record(|it| it.comparison.resume(0, schedule.interval, now_ms))
    {
        Ok(last) => GroupId(last),
        Err(left) => return pause(context, left.min(WAIT_MAX)).await,
    };
    let Some(group) = next_region(context, last) else {
        integrity.with_record(|it| it.comparison.finish(now_ms));
        return Some(());
    };
    let (mut differs, mut is_complete) = (false, false);
    for delay in ATTEMPT_DELAYS {
        pause(context, delay).await?;
        let Some(replicas) = ask_leader(checker, group).await else {
            continue;
        };
        let sums = replicas.iter().filter_map(|it| it.sum.as_ref());
        let bytes = sums.map(|it| it.bytes).sum();
        differs |= replicas.iter().any(|it| it.is_odd);
        is_complete = replicas.iter().all(|it| it.sum.is_some());
        pause(context, schedule.pause_after(bytes)).await?;
        if is_complete {
            break;
        }
    }
    integrity.with_record(|record| {
        let search = &mut record.comparison;
        search.position = Some(group.0);
        search.counts.checked += u64::from(is_complete);
        search.counts.skipped += u64::from(!is_complete);
        search.counts.found += u64::from(differs);
    });
    Some(())
}

/// Returns the region of this store's pass with the lowest id above `last`.
fn next_region(context: &RegionsContext, last: GroupId) -> Option<GroupId> {
    let entries = context.platform.directory().after(last);
    let own = entries
        .filter_map(|it| it.view().state.clone())
        .filter(|state| {
            let voters = state
                .region
                .peers
                .iter()
                .filter(|it| it.role == PeerRole::Voter);
            state.region.peers.len() > 1 && voters.map(|it| it.store).min() == Some(context.store)
        });
    own.map(|it| it.region.id).next()
}

/// Has the region's leader run a check. Returns `None` if there was none.
async fn ask_leader(checker: &Checker, group: GroupId) -> Option<Vec<Replica>> {
    let context = &checker.shared.context;
    let view = context.platform.directory().group(group)?.view();
    let region = &view.state.as_ref()?.region;
    let store = region.peer(view.leader?)?.store;
    let (lsm, ranges) = (context.platform.lsm().clone(), space::ranges(region));
    let size = move || {
        ranges
            .iter()
            .map(|it| lsm.approximate_size(&it.start, &it.end))
            .sum()
    };
    let bytes: u64 = context.platform.on_pool(size).await.ok()?;
    let timeout = TIMEOUT_MIN + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
    let mut request = Request::new(CheckRegionRequest { region_id: group.0 });
    request.set_timeout(timeout);
    let call = async {
        if store == context.store {
            checker.check_region(request).await.ok()
        } else {
            checker
                .connect(store)
                .await
                .ok()?
                .check_region(request)
                .await
                .ok()
        }
    };
    let answer = tokio::select! {
        answer = call => answer?.into_inner(),
        _ = pause(context, timeout) => return None,
    };
    (answer.refusal() == Refusal::None).then_some(answer.replicas)
}
