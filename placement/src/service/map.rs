//! The dashboard's map of regions on stores, and the details of a selected region or store.
//!
//! Adjacent regions share a column, so the size of a map does not depend on their number. Idle
//! regions, which are built in, empty and without a problem, are folded: they have no column.

mod offers;
mod search;
mod window;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tinykv_keys::memcomparable;
use tinykv_proto::placement::explain_request::Subject;
use tinykv_raft::GroupId;
use tinykv_replica::{PeerRole, StoreId};

use super::explain::decisions;
use crate::coordinator::Coordinator;
use crate::integrity::Integrity;
use crate::key_spaces::{BoundName, is_built_in, name_bounds};
use crate::schedule::{Action, Cluster, ClusterModel, Health};
use crate::state::State;
use crate::view::RegionView;
use offers::Offers;
use search::Match;
use window::{Span, Window};

const COLUMNS_MAX: usize = 48;
/// Number of bytes shown of a bound.
const BOUND_BYTES_MAX: usize = 96;
/// Number of recent events in the details.
const EVENTS_MAX: usize = 5;

/// The part of the map that a page shows, and its selection.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct MapQuery {
    /// The number of columns that fit.
    columns: usize,
    /// All regions by default.
    window: Option<Window>,
    /// Selects a region of this key, and moves the window to it.
    key: Option<Vec<u8>>,
    /// The selected region. With `key`, it chooses among the key's regions.
    region: Option<u64>,
    pub(super) store: Option<u64>,
    /// Whether idle regions have columns too.
    unfolded: bool,
}

/// One or more adjacent regions.
#[derive(Debug, Default, Serialize)]
struct Column {
    /// The id of the first region.
    region: u64,
    regions: usize,
    /// The window that zooms in on the column. It includes the folded regions between its own.
    window: Window,
    /// The bounds, in hexadecimal.
    start: String,
    end: String,
    names: [Option<BoundName>; 2],
    /// Whether all its regions are built in and empty.
    is_unused: bool,
    bytes: u64,
    degraded: usize,
    unavailable: usize,
    is_selected: bool,
    /// Whether it holds the typed key, as a raw or as a transactional one.
    is_match: bool,
    /// The replicas, by store.
    cells: BTreeMap<u64, Cell>,
}

/// The numbers of a column's replicas on one store.
#[derive(Debug, Default, Serialize)]
struct Cell {
    replicas: usize,
    leaders: usize,
    faulty: usize,
    arriving: usize,
    leaving: usize,
}

impl MapQuery {
    pub(super) fn answer(
        &self,
        state: &State,
        coordinator: &Coordinator,
        integrity: &Integrity,
        now: Duration,
    ) -> Value {
        let (view, routes) = (coordinator.view(), state.routes());
        let cluster = Cluster::new(view, state.settings(), now);
        let all = Vec::from_iter(
            routes
                .iter_from(b"")
                .filter_map(|it| view.regions.get(&it.id)),
        );
        let ids = Vec::from_iter(all.iter().map(|it| it.region.id.0));
        let matches = self.key.as_ref().map(|key| search::find(routes, key));
        let matches = matches.unwrap_or_default();
        let selected = self.select(&matches, view);
        let position = selected.and_then(|id| ids.iter().position(|it| *it == id.0));
        let columns_max = self.columns.clamp(2, COLUMNS_MAX);
        let span = match position.filter(|_| self.key.is_some()) {
            Some(at) => Span::new(at.saturating_sub(columns_max / 2), columns_max, all.len()),
            None => Span::of(self.window, &ids, position),
        };
        let is_match = |id: GroupId| {
            matches
                .iter()
                .any(|it| it.region == id && !it.kind.has_keyspace())
        };
        let is_idle = |it: &RegionView| {
            let id = it.region.id;
            is_unused(it)
                && cluster.is_complete(it)
                && cluster.health(it) == Health::Healthy
                && !view.operators.contains_key(&id)
                && !integrity.different_regions.contains(&id.0)
                && selected != Some(id)
                && !is_match(id)
        };
        let in_window = all.iter().copied().enumerate().skip(span.first);
        let (shown, idle) = self.fold(Vec::from_iter(in_window.take(span.count)), is_idle);
        let groups = shown.chunks(shown.len().div_ceil(columns_max).max(1));
        let columns = Vec::from_iter(groups.map(|group| Column {
            is_selected: group.iter().any(|(_, it)| selected == Some(it.region.id)),
            is_match: group.iter().any(|(_, it)| is_match(it.region.id)),
            ..Column::new(cluster, view, group)
        }));

        let offers = Offers { state, view, now };
        let region = position.map(|it| all[it]).map(|it| {
            let inside = matches.iter().filter(|found| found.region == it.region.id);
            let kinds = Vec::from_iter(inside.map(|found| found.kind));
            json!({
                "id": it.region.id.0, "start": to_hex(&it.region.start), "end": to_hex(&it.region.end),
                "names": name_bounds(&it.region.start, &it.region.end),
                "bytes": it.stats.size_bytes, "keys": it.stats.keys, "notes": cluster.region_notes(it),
                "events": events(coordinator, Subject::RegionId(it.region.id.0), now),
                "offers": offers.of_region(it, self.key.as_deref().unwrap_or_default(), &kinds),
            })
        });
        let store = self.store.and_then(|id| {
            let notes = cluster.store_notes(view.stores.get(&StoreId(id))?);
            Some(json!({
                "id": id, "notes": notes, "events": events(coordinator, Subject::StoreId(id), now),
                "movable_region": offers.region_for(StoreId(id), &all),
            }))
        });
        let matches = Vec::from_iter(matches.iter().map(|it| {
            json!({"kind": it.kind, "region": it.region.0, "has_data": has_data(view, it.region)})
        }));
        let [previous, next] = span.neighbours(&ids);
        json!({
            "first": span.first, "count": span.count, "total": all.len(), "idle": idle,
            "window": span.window(&ids), "previous": previous, "next": next,
            "columns": columns, "matches": matches, "region": region, "store": store,
        })
    }

    /// Returns the selected region. Of a key's regions, that is the chosen one, or else the first with data.
    /// A keyspace must be chosen, because the commands would otherwise change it by accident.
    fn select(&self, matches: &[Match], view: &ClusterModel) -> Option<GroupId> {
        let chosen = self.region.map(GroupId);
        if self.key.is_none() {
            return chosen;
        }
        let plain = || matches.iter().filter(|it| !it.kind.has_keyspace());
        let found = (matches.iter().find(|it| chosen == Some(it.region)))
            .or_else(|| plain().find(|it| has_data(view, it.region)))
            .or_else(|| plain().next());
        found.map(|it| it.region)
    }

    /// Returns the regions that get a column, and the number of those that can be folded.
    fn fold<'a>(
        &self,
        mut regions: Vec<(usize, &'a RegionView)>,
        is_idle: impl Fn(&RegionView) -> bool,
    ) -> (Vec<(usize, &'a RegionView)>, usize) {
        let idle = regions.iter().filter(|(_, it)| is_idle(it)).count();
        // A window on idle regions alone would be blank.
        if idle == regions.len() {
            return (regions, 0);
        }
        regions.retain(|(_, it)| self.unfolded || !is_idle(it));
        (regions, idle)
    }
}

fn has_data(view: &ClusterModel, region: GroupId) -> bool {
    let known = view.regions.get(&region);
    known.is_some_and(|it| it.stats.size_bytes > 0)
}

/// Returns whether a region is built in, and has reported that it is empty.
fn is_unused(known: &RegionView) -> bool {
    let is_empty = (known.stats.size_bytes, known.stats.keys) == (0, 0);
    is_empty && known.heard_at.is_some() && is_built_in(&known.region.start, &known.region.end)
}

impl Column {
    /// Adds up `regions`, each of which has its position in key order.
    fn new(cluster: Cluster<'_>, view: &ClusterModel, regions: &[(usize, &RegionView)]) -> Column {
        let ((from, first), (to, last)) = (regions[0], regions[regions.len() - 1]);
        let mut column = Column {
            region: first.region.id.0,
            regions: regions.len(),
            window: Window(first.region.id.0, to - from + 1),
            start: to_hex(&first.region.start),
            end: to_hex(&last.region.end),
            names: name_bounds(&first.region.start, &last.region.end),
            is_unused: regions.iter().all(|(_, it)| is_unused(it)),
            ..Column::default()
        };
        for (_, known) in regions {
            let (id, health) = (known.region.id, cluster.health(known));
            let is_unavailable = matches!(health, Health::Unavailable(_));
            column.bytes += known.stats.size_bytes;
            column.degraded += usize::from(health == Health::Degraded);
            column.unavailable += usize::from(is_unavailable);
            let leaving = view.operators.get(&id).and_then(|it| match it.action {
                Action::ReplaceReplica { from, .. } | Action::RemovePeer { from, .. } => Some(from),
                _ => None,
            });
            for peer in &known.region.peers {
                let cell = column.cells.entry(peer.store.0).or_default();
                let (is_leaving, is_learner) =
                    (leaving == Some(peer.store), peer.role == PeerRole::Learner);
                cell.replicas += 1;
                cell.leaders +=
                    usize::from(!is_unavailable && known.leader.is_some_and(|it| it.id == peer.id));
                cell.faulty += usize::from(!is_learner && cluster.fault(known, *peer).is_some());
                cell.arriving += usize::from(is_learner && !is_leaving);
                cell.leaving += usize::from(is_leaving);
            }
        }
        column
    }
}

/// Returns the latest operators and refusals, newest first.
fn events(coordinator: &Coordinator, subject: Subject, now: Duration) -> Vec<Value> {
    let recent = decisions(coordinator, Some(subject), now)
        .into_iter()
        .rev()
        .take(EVENTS_MAX);
    Vec::from_iter(recent.map(|decision| {
        let ended = coordinator.ended_operators().map(|it| &it.operator);
        let operator = coordinator
            .view()
            .operators
            .values()
            .chain(ended)
            .find(|it| it.id == decision.id);
        let text = operator.map_or(decision.outcome, crate::schedule::Operator::sentence);
        json!({"text": text, "state": decision.state, "age_ms": decision.age_ms})
    }))
}

/// Returns the start of the user's key at a bound.
fn to_hex(bound: &Bytes) -> String {
    let mut key = memcomparable::decode(bound).map_or_else(|| bound.clone(), Bytes::from);
    key.truncate(BOUND_BYTES_MAX);
    hex::encode(key)
}
