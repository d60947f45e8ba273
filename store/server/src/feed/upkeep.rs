//! Trims the journals of the regions that this store leads, and ends those without readers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tinykv_command::Operation;
use tinykv_command::journal::{Family, JournalCommand};
use tinykv_command::value::PlacementTime;
use tinykv_lsm::OriginId;
use tinykv_machine::journal::retention::{Limits, Retention};
use tinykv_machine::probe;
use tinykv_node::regions::directory::RegionEntry;
use tinykv_proto::pdpb::FeedStats;
use tinykv_raft::GroupId;
use tinykv_replica::Region;

use super::FeedService;
use crate::context::StoreContext;
use crate::context::background::{propose, published_state, read_region};
use crate::context::task_failures::Task;

/// Maximum interval between rounds.
const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// The time for which a watcher's lag is reported.
const LAG_WINDOW: Duration = Duration::from_secs(10);

/// Maximum number of regions that a heartbeat names.
const NAMED_REGIONS_MAX: usize = 16;

/// The upkeep of one region. It is kept while another store leads, so that elections do not reset the ages.
#[derive(Default)]
struct Upkeep {
    /// The applied index at the last update of `retention`.
    applied: u64,
    retention: Arc<Retention>,
    /// The latest renewal of each family's journal, and the monotonic time at which it was first seen.
    renewals: [(PlacementTime, Duration); Family::ALL.len()],
    leads: bool,
    /// Whether commands are in flight. Other regions do not wait for them.
    is_proposing: bool,
}

/// The limits of one round.
#[derive(Clone, Copy, Default)]
struct Policy {
    limits: Option<Limits>,
    /// No journal ends before this time, so that its watchers can adapt to a shorter time limit.
    grace_until: Duration,
}

/// Maintains the journals until the store stops.
pub(crate) async fn run(context: StoreContext, service: FeedService) {
    let (platform, state) = (&context.platform, &service.state);
    let mut regions = BTreeMap::<GroupId, Upkeep>::new();
    let (mut proposals, mut lags) = (FuturesUnordered::new(), VecDeque::new());
    let mut timer = platform.sleep(interval(&context));
    let mut policy = Policy::default();
    loop {
        tokio::select! {
            biased;
            () = context.stop.requested() => return,
            Some(region) = proposals.next() => {
                regions.entry(region).or_default().is_proposing = false;
                continue;
            }
            () = &mut timer => timer = platform.sleep(interval(&context)),
        }
        let previous = std::mem::replace(&mut policy.limits, context.feeds.limits());
        if let Some((old, new)) = previous.zip(policy.limits)
            && new.keep < old.keep
        {
            policy.grace_until = platform.now() + new.lifetime();
            state.tails.invalidate_all();
        }
        let mut before = std::mem::take(&mut regions);
        for entry in platform.directory().needing_upkeep() {
            if published_state(&entry).has_journal() {
                let mut upkeep = before.remove(&entry.group()).unwrap_or_default();
                if let Some((region, commands)) = upkeep.plan(&context, &entry, policy).await {
                    upkeep.is_proposing = true;
                    proposals.push(execute(&context, region, commands));
                }
                regions.insert(entry.group(), upkeep);
            }
        }
        let now = platform.now();
        lags.push_back((now, state.metrics.take_lag_ms()));
        lags.retain(|(at, lag_ms)| *lag_ms > 0 && *at + LAG_WINDOW > now);
        let led = regions.iter().filter(|(_, it)| it.leads);
        let led = led
            .map(|(id, it)| (*id, Arc::clone(&it.retention)))
            .collect();
        let stats = FeedStats {
            watchers: state.metrics.reads(),
            lag_ms: lags.iter().map(|(_, lag_ms)| *lag_ms).max().unwrap_or(0),
            ..journal_stats(&led, now)
        };
        *state.ages.lock() = led;
        state.metrics.set(&stats);
        context.feeds.set_stats(stats);
    }
}

/// Returns the time until the next round.
pub(super) fn interval(context: &StoreContext) -> Duration {
    let limits = context.feeds.limits().filter(|it| !it.keep.is_zero());
    limits.map_or(INTERVAL_MAX, |it| INTERVAL_MAX.min(it.keep / 8))
}

impl Upkeep {
    /// Returns the commands that are due in a region, if any.
    async fn plan(
        &mut self,
        context: &StoreContext,
        entry: &RegionEntry,
        policy: Policy,
    ) -> Option<(Region, Vec<JournalCommand>)> {
        // The epoch is read before the journals, so a trim is refused if a split has revived its journal.
        let view = entry.view();
        self.leads = view.leads;
        for (known, renewed) in self.renewals.iter_mut().zip(published_state(entry).renewed) {
            if known.0 != renewed {
                *known = (renewed, context.platform.now());
            }
        }
        let region = &view
            .state
            .as_ref()
            .filter(|_| view.leads && !self.is_proposing)?
            .region;
        let limits = policy.limits?;
        let is_updated = self.update(context, region, limits).await.is_some();

        let (state, now) = (published_state(entry), context.platform.now());
        let end = |family: Family| {
            // A renewal carries the time of its proposal, but its read continues only after the commit.
            let (renewed, seen_at) = self.renewals[family as usize];
            let is_unread = seen_at + limits.keep <= now
                && renewed.plus_ms(limits.lifetime().as_millis() as u64) <= context.clock.at(now);
            (state.is_watched(family) && is_unread && policy.grace_until <= now)
                .then_some(JournalCommand::End(family, renewed))
        };
        let mut commands: Vec<_> = Family::ALL.into_iter().filter_map(end).collect();
        if commands.is_empty() && is_updated {
            commands = self.retention.due_trims(region, limits, now);
        }
        (!commands.is_empty()).then(|| (region.clone(), commands))
    }

    /// Reads the records that are new since the last round. Returns `None` if that fails.
    async fn update(
        &mut self,
        context: &StoreContext,
        region: &Region,
        limits: Limits,
    ) -> Option<()> {
        let platform = &context.platform;
        let applied = platform.lsm().applied(OriginId(region.id.0));
        if applied != self.applied {
            let mut retention = Retention::clone(&self.retention);
            let (snapshot, now) = (platform.lsm().snapshot(), platform.now());
            let updated = read_region(context, Task::JournalTrim, region, move |_, region| {
                retention
                    .update(&snapshot, region, limits, now)
                    .map(|()| retention)
            });
            (self.retention, self.applied) = (Arc::new(updated.await?), applied);
        }
        Some(())
    }
}

/// Proposes commands in order, and returns their region. After a failure, a later round plans them again.
async fn execute(context: &StoreContext, region: Region, commands: Vec<JournalCommand>) -> GroupId {
    for command in commands {
        let is_end = matches!(command, JournalCommand::End(..));
        if !propose(
            context,
            Task::JournalTrim,
            &region,
            Operation::Journal(Box::new(command)),
        )
        .await
        {
            break;
        }
        probe::hit(if is_end {
            "journal_ended"
        } else {
            "journal_trimmed"
        });
    }
    region.id
}

fn journal_stats(led: &BTreeMap<GroupId, Arc<Retention>>, now: Duration) -> FeedStats {
    let mut sizes: Vec<_> = led
        .iter()
        .map(|(id, it)| (Reverse(it.bytes()), id.0))
        .collect();
    sizes.sort_unstable();
    let oldest = led.values().filter_map(|it| it.oldest_seen_at()).min();
    FeedStats {
        regions: led.len() as u64,
        region_ids: sizes
            .iter()
            .take(NAMED_REGIONS_MAX)
            .map(|(_, id)| *id)
            .collect(),
        journal_bytes: sizes.iter().map(|(Reverse(bytes), _)| bytes).sum(),
        oldest_ms: oldest.map_or(0, |seen| now.saturating_sub(seen).as_millis() as u64),
        ..FeedStats::default()
    }
}
