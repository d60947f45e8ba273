//! Tracks the hibernating groups and the stores that they depend on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::GroupId;

use super::Shard;
use crate::config::ShardConfig;
use crate::machine::StateMachine;
use crate::region::StoreId;
use crate::replica::TickRate;
use crate::run::Run;

/// The shard's hibernation index, updated for every group that a run touched.
#[derive(Debug, Default)]
pub(super) struct HibernationIndex {
    hibernating: BTreeSet<GroupId>,
    /// The stores that each group watches.
    watched: BTreeMap<GroupId, BTreeSet<StoreId>>,
    /// The number of groups that watch each store.
    counts: BTreeMap<StoreId, usize>,
    /// Whether the set of watched stores changed since it was last reported to the shell.
    has_changed: bool,
}

impl HibernationIndex {
    pub(super) fn set_tick_rate(&mut self, group: GroupId, before: TickRate, pace: TickRate) {
        if pace == TickRate::Hibernating {
            self.hibernating.insert(group);
        } else if before == TickRate::Hibernating {
            self.hibernating.remove(&group);
        }
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.hibernating.remove(&group);
        self.watch(group, BTreeSet::new());
    }

    pub(super) fn watch(&mut self, group: GroupId, stores: BTreeSet<StoreId>) {
        let known = self.watched.get(&group);
        if known.map_or(stores.is_empty(), |known| *known == stores) {
            return;
        }
        let before = if stores.is_empty() {
            self.watched.remove(&group)
        } else {
            self.watched.insert(group, stores.clone())
        };
        let before = before.unwrap_or_default();
        for store in stores.difference(&before) {
            let count = self.counts.entry(*store).or_default();
            *count += 1;
            self.has_changed |= *count == 1;
        }
        for store in before.difference(&stores) {
            if let Some(count) = self.counts.get_mut(store) {
                *count -= 1;
                if *count == 0 {
                    self.counts.remove(store);
                    self.has_changed = true;
                }
            }
        }
    }

    /// Returns the watched stores if the set changed since the last call.
    pub(super) fn take_if_changed(&mut self) -> Option<Vec<StoreId>> {
        let is_news = std::mem::take(&mut self.has_changed);
        is_news.then(|| self.counts.keys().copied().collect())
    }
}

impl<S: StateMachine> Shard<S> {
    /// Returns the number of hibernating groups.
    pub fn hibernating_count(&self) -> usize {
        self.hibernation.hibernating.len()
    }

    pub(super) fn on_store_lost(&mut self, store: StoreId, run: &mut Run<'_, S::Reply>) {
        run.fresh.remove(&store);
        let led = self
            .replicas
            .iter()
            .filter(|(_, it)| it.hibernates_with_leader_on(store));
        let led: Vec<GroupId> = led.map(|(group, _)| group).collect();
        self.stagger_campaigns(&led, store, run);
        let groups: Vec<GroupId> = self.hibernation.watched.keys().copied().collect();
        for group in groups {
            if let Some(replica) = self.touch(group) {
                replica.on_store_lost(store, run);
            }
        }
    }

    pub(super) fn on_store_dead(&mut self, store: StoreId, run: &mut Run<'_, S::Reply>) {
        run.effects
            .withdrawals
            .extend(run.supports.given_epoch(store));
        let leader_is_there = |replica: &crate::replica::Replica<S>| {
            let leader = replica.leader().filter(|_| !replica.is_leader());
            leader.is_some_and(|leader| leader.store == store)
        };
        let led = self.replicas.iter().filter(|(_, it)| leader_is_there(it));
        let led: Vec<GroupId> = led.map(|(group, _)| group).collect();
        self.stagger_campaigns(&led, store, run);
    }

    /// Spreads out the campaigns of groups that lost their leaders together.
    fn stagger_campaigns(&mut self, led: &[GroupId], dead: StoreId, run: &mut Run<'_, S::Reply>) {
        let between = campaign_interval(run.config, led.len());
        for (nth, group) in (0_u32..).zip(led) {
            if let Some(replica) = self.touch(*group) {
                replica.on_leader_dead(between * nth, dead, run);
            }
        }
    }
}

fn campaign_interval(config: &ShardConfig, count: usize) -> Duration {
    let count = u32::try_from(count).unwrap_or(u32::MAX).max(1);
    config
        .campaign_stagger
        .min(config.campaign_spread_max / count)
}
