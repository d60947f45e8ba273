//! The summary of a cluster's archive or standby, for `tinykv-ctl status`, the dashboard and metrics.

use prost::Message;
use serde::Serialize;
use tinykv_proto::archive::{Cut, Promotion, Record, Role};
use tinykv_proto::pdpb::ClusterRole;
use tinykv_proto::placement::OverviewResponse;

use crate::collection::physical_ms;
use crate::state::State;

/// A cut of this age is a problem. An idle cluster archives one a minute.
const CUT_AGE_MS_MAX: u64 = 180_000;

/// The state of a cluster's archive or standby.
#[derive(Clone, Debug, Serialize)]
pub struct ArchiveSummary {
    /// `primary`, `switching_over`, `standby` or `fenced`.
    pub role: String,
    /// The archive that the cluster writes or follows. Only a primary with a pending fence has none.
    pub url: Option<String>,
    /// The time up to which all writes are archived or replayed, in milliseconds since 1970.
    pub cut_ms: Option<u64>,
    /// The age of that time.
    pub cut_age_ms: Option<u64>,
    /// The time from which a primary's archive can be restored up to its end, if it has a base.
    pub restorable_from_ms: Option<u64>,
    /// The number of earlier periods that cannot be restored.
    pub gaps: u32,
    /// The latest periods since that time which have no cuts, as pairs of the nearest times that have one.
    pub periods_without_cuts_ms: Vec<[u64; 2]>,
    /// The time for which a primary's archive keeps its history.
    pub keep_ms: Option<u64>,
    /// Whether that archive includes the users.
    pub with_users: bool,
    /// Whether it includes the settings.
    pub with_settings: bool,
    /// Whether a standby has stopped at the requested time, or at the last cut of a switch-over.
    pub is_at_end: bool,
    /// While there is a problem, the size of the largest journal of a store.
    pub journal_bytes: u64,
    /// Whether a standby's promotion was ordered, and has not happened yet.
    pub is_promoting: bool,
    /// The archive of the old primary, while a forced promotion has not reached it.
    pub pending_fence: Option<String>,
    /// A lasting problem.
    pub error: Option<String>,
}

impl ArchiveSummary {
    /// Returns the summary in an overview, if the cluster writes or follows an archive.
    pub fn of(overview: &OverviewResponse) -> Option<ArchiveSummary> {
        let wall_ms = overview
            .time_ms
            .saturating_add_signed(overview.clock_ahead_ms);
        ArchiveSummary::new(overview.archive.as_ref()?, overview.time_ms, wall_ms)
    }

    /// Summarizes a record at placement's time `now_ms`, when its wall clock shows `wall_ms`.
    pub fn new(record: &Record, now_ms: u64, wall_ms: u64) -> Option<ArchiveSummary> {
        let source = record.source.as_ref();
        let url = source
            .map(|it| &it.url)
            .or(record.target.as_ref().map(|it| &it.url));
        let pending_fence = record.pending_fence.as_ref().map(|it| &it.url);
        url.or(pending_fence)?;
        let cut_ms = record.cut.as_ref().map(began_wall_ms);
        // Placement's time has no steps, but only the wall clock is shared with another site.
        let cut_age_ms = record.cut.map(|it| match source {
            Some(_) if it.began_wall_ms != 0 => wall_ms.saturating_sub(it.began_wall_ms),
            _ => now_ms.saturating_sub(it.began_ms),
        });
        let target = record.target.as_ref().filter(|_| source.is_none());
        let is_late = source.is_none_or(|it| it.until == 0) && cut_age_ms > Some(CUT_AGE_MS_MAX);
        let error = match record.role() {
            Role::Fenced => "a standby was promoted, so this cluster refuses clients",
            _ if !record.error.is_empty() => &record.error,
            _ if let Some(source) = source.filter(|it| !it.obstacle.is_empty()) => &source.obstacle,
            _ if source.is_some_and(|it| it.has_primary_left) => {
                "the primary has stopped writing this archive"
            }
            _ if is_late && url.is_some() => "the newest cut is more than three minutes old",
            _ => "",
        };
        Some(ArchiveSummary {
            role: record.role().as_str_name().to_lowercase(),
            url: url.cloned(),
            cut_ms,
            cut_age_ms,
            restorable_from_ms: [
                record.restorable_from_ms,
                physical_ms(record.restorable_from),
            ]
            .into_iter()
            .find(|it| *it > 0),
            periods_without_cuts_ms: periods_without_cuts_ms(record),
            keep_ms: target.map(|it| it.keep_ms),
            with_users: target.is_some_and(|it| it.with_users),
            with_settings: target.is_some_and(|it| it.with_settings),
            gaps: record.gaps,
            is_at_end: source
                .zip(record.cut)
                .is_some_and(|(source, cut)| cut.is_sealed || cut.timestamp == source.until),
            journal_bytes: record.journal_bytes,
            is_promoting: source.is_some_and(|it| it.promotion() != Promotion::NotRequested),
            pending_fence: pending_fence.cloned(),
            error: (!error.is_empty()).then(|| error.to_owned()),
        })
    }

    /// Returns `archive` or `standby`, the command that shows this state.
    pub fn noun(&self) -> &'static str {
        if self.role == "standby" {
            "standby"
        } else {
            "archive"
        }
    }
}

/// Returns the time on the wall clock before which a cut has every write.
pub fn began_wall_ms(cut: &Cut) -> u64 {
    match cut.began_wall_ms {
        0 => cut.began_ms,
        wall_ms => wall_ms,
    }
}

fn periods_without_cuts_ms(record: &Record) -> Vec<[u64; 2]> {
    let is_offered = |timestamp| (1..=timestamp).contains(&record.restorable_from);
    let pairs = record.periods.array_windows();
    let pairs = pairs.filter(|[one, next]| is_offered(one.last) && one.to_ms < next.from_ms);
    pairs.map(|[one, next]| [one.to_ms, next.from_ms]).collect()
}

/// Decodes the state's record.
pub(crate) fn record(state: &State) -> Record {
    Record::decode(state.archive().encoded.clone()).expect("placement has encoded it")
}

/// Returns the record for callers that may not stop a cluster.
pub(crate) fn record_without_secrets(state: &State) -> Record {
    let mut record = record(state);
    record.fence_secret.clear();
    if let Some(source) = &mut record.source {
        source.fence_secret.clear();
    }
    if let Some(fence) = &mut record.pending_fence {
        fence.secret.clear();
    }
    record
}

/// Returns whether the cluster is a standby, or has handed over to one.
pub(crate) fn refuses_clients(state: &State) -> bool {
    role(state).is_some_and(|it| it.is_closed)
}

/// Returns the part of the record that each store keeps.
pub(crate) fn role(state: &State) -> Option<ClusterRole> {
    let record = state.archive().is_active.then(|| record(state))?;
    Some(ClusterRole {
        is_closed: record.role() != Role::Primary,
        is_fenced: record.role() == Role::Fenced,
        url: record.target.unwrap_or_default().url,
        fence_secret: record.fence_secret,
    })
}
