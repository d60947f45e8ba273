//! An in-memory history of recent events for each current or former local region.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_raft::GroupId;
use tinykv_replica::{Event as ShardEvent, PeerRole, RegionChange};

/// Maximum number of events per region. At the limit, the oldest event is dropped.
const EVENTS_MAX: usize = 64;

/// Maximum number of events in total. At the limit, the events of the region with the lowest id are
/// dropped.
const ALL_EVENTS_MAX: usize = 65_536;

/// Identical events within this time are merged into a count, so that a flood of refusals does not
/// displace other events.
const COALESCE_WINDOW: Duration = Duration::from_mins(1);

/// The recent events of all regions.
#[derive(Debug, Default)]
pub struct Timeline {
    /// The events by region, and their total number.
    regions: Mutex<(BTreeMap<GroupId, VecDeque<Event>>, usize)>,
}

#[derive(Clone, Debug)]
pub(crate) struct Event {
    /// The time of the first occurrence, on the monotonic clock.
    pub(crate) at: Duration,
    pub(crate) times: u64,
    pub(crate) kind: &'static str,
    pub(crate) text: Cow<'static, str>,
}

impl Timeline {
    /// Adds an event.
    pub fn record(
        &self,
        group: GroupId,
        kind: &'static str,
        text: impl Into<Cow<'static, str>>,
        at: Duration,
    ) {
        let (text, (regions, count)) = (text.into(), &mut *self.regions.lock());
        let events = regions.entry(group).or_default();
        let mut alike = events
            .iter_mut()
            .rev()
            .take_while(|it| it.kind == kind && at < it.at + COALESCE_WINDOW);
        if let Some(same) = alike.find(|it| it.text == text) {
            same.times += 1;
            return;
        }
        match events.len() {
            EVENTS_MAX => drop(events.pop_front()),
            _ => *count += 1,
        }
        events.push_back(Event {
            at,
            times: 1,
            kind,
            text,
        });
        if *count > ALL_EVENTS_MAX {
            *count -= regions.pop_first().map_or(0, |(_, events)| events.len());
        }
    }

    pub(crate) fn events_for(&self, group: GroupId) -> VecDeque<Event> {
        self.regions
            .lock()
            .0
            .get(&group)
            .cloned()
            .unwrap_or_default()
    }

    pub(crate) fn on_change(&self, change: &RegionChange, at: Duration) {
        match change {
            RegionChange::Machine(_) => {}
            RegionChange::Region { state, .. } => {
                let region = &state.region;
                let peers = region.peers.iter().map(|peer| match peer.role {
                    PeerRole::Voter => format!(", peer {} on store {}", peer.id, peer.store),
                    role => format!(", peer {} on store {} ({role:?})", peer.id, peer.store)
                        .to_lowercase(),
                });
                let text = format!(
                    "{}.{}{}",
                    region.epoch.version,
                    region.epoch.conf_ver,
                    peers.collect::<String>()
                );
                self.record(region.id, "epoch", text, at);
            }
            RegionChange::Leader {
                group,
                leader,
                term,
                is_here,
                ..
            } => {
                let text = match leader {
                    _ if *is_here => format!("term {term}: this store leads"),
                    Some(peer) => format!("term {term}: peer {peer} leads"),
                    None => format!("term {term}: no leader"),
                };
                self.record(*group, "election", text, at);
            }
            RegionChange::Gone { group, peer } => {
                self.record(*group, "removal", format!("peer {peer} is gone"), at)
            }
        }
    }

    pub(crate) fn on_event(&self, event: &ShardEvent, at: Duration) {
        let not = |is_done: bool| if is_done { "" } else { "not " };
        match event {
            ShardEvent::SnapshotSent {
                group,
                to,
                delivered,
            } => {
                self.record(
                    *group,
                    "snapshot",
                    format!("{}delivered to peer {to}", not(*delivered)),
                    at,
                );
            }
            ShardEvent::SnapshotInstalled {
                group,
                snapshot,
                result,
                ..
            } => {
                self.record(
                    *group,
                    "snapshot",
                    format!(
                        "{}installed at index {}",
                        not(result.is_ok()),
                        snapshot.index
                    ),
                    at,
                );
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_events_are_coalesced_and_the_timeline_is_bounded() {
        let (timeline, at) = (Timeline::default(), Duration::ZERO);
        timeline.record(GroupId(1), "election", "won", at);
        (0..1_000).for_each(|round| {
            timeline.record(GroupId(1), "refusal", ["busy", "full"][round % 2], at)
        });
        assert!(
            timeline
                .events_for(GroupId(1))
                .iter()
                .map(|it| it.times)
                .eq([1, 500, 500])
        );
        (0..200_000).for_each(|round| {
            timeline.record(GroupId(round / 100), "epoch", round.to_string(), at)
        });
        assert_eq!(
            timeline
                .regions
                .lock()
                .0
                .values()
                .map(VecDeque::len)
                .sum::<usize>(),
            ALL_EVENTS_MAX
        );
    }
}
