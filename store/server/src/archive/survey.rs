//! Reports the terms of a store's replicas and the commit indexes of its leaders, without waking them.

use std::sync::Arc;
use std::time::Duration;

use tinykv_machine::apply::MachineState;
use tinykv_mutants::{Mutant, planted};
use tinykv_node::regions::directory::RegionEntry;
use tinykv_proto::archive::{ArchiveResponse, Leadership, Position, Replica, Survey, Watermarks};
use tinykv_raft::{GroupId, LogIndex, PeerId, Term};
use tinykv_replica::{MergePhase, ReadState, RegionState, ReplicaProgress};

use super::{ArchiveService, busy};
use crate::context::pause::{PAUSE_LIMIT_MAX, Pause};
use crate::serve::ServeError;

/// Maximum wait for the leaders to apply their commit indexes.
const APPLY_TIME_MAX: Duration = Duration::from_millis(200);

/// The last survey, against which the next one lists its changes.
#[derive(Debug, Default)]
pub(super) struct LastSurvey {
    token: u64,
    /// The replicas, ordered by region.
    replicas: Vec<SurveyedReplica>,
}

#[derive(Debug, PartialEq, Eq)]
struct SurveyedReplica {
    region: GroupId,
    peer: PeerId,
    term: Term,
    /// A leader's commit index, and its state after applying at least that.
    leadership: Option<(LogIndex, Arc<RegionState>)>,
}

impl ArchiveService {
    pub(super) fn pause(&self, limit: Duration) -> ArchiveResponse {
        // With the store's own token, a late copy of the request cannot renew an expired pause.
        let (token, began) = (self.new_token(), self.shared.platform.now());
        self.shared.pauses.begin(
            token,
            Pause {
                began,
                limit: limit.min(PAUSE_LIMIT_MAX),
                includes_mvcc: true,
            },
        );
        ArchiveResponse {
            token,
            ..ArchiveResponse::default()
        }
    }

    pub(super) async fn survey(&self, survey: Survey) -> Result<ArchiveResponse, ServeError> {
        let platform = &self.shared.platform;

        // Read all positions before ending the pause, and then check that it was still in force. After
        // it has expired, they may include writes that the other stores' positions do not account for
        // (B6).
        let entries = platform.directory().all();
        let captured = Vec::from_iter(entries.iter().map(|it| progress(it)));
        if survey.pause != 0
            && self
                .shared
                .pauses
                .end(survey.pause, platform.now())
                .is_none()
            && !planted(Mutant::ExpiredPauseAccepted)
        {
            return Err(busy("the pause has expired"));
        }

        // The rest may wait, so it runs after the pause has ended.
        let deadline = self.deadline(APPLY_TIME_MAX);
        let mut replicas = Vec::with_capacity(entries.len());
        for (entry, captured) in entries
            .iter()
            .zip(captured)
            .filter(|(_, it)| it.version.is_some())
        {
            // The position is the commit index, because a follower may already have shown entries that
            // the leader has not applied (B5).
            let index = if planted(Mutant::CutAtAppliedIndex) {
                captured.applied
            } else {
                captured.commit.index
            };

            // Wait until the leader has applied that index. Its state would otherwise miss a split or a
            // freeze that the position includes.
            let mut applied = captured.applied;
            while applied < index && entry.view().leads && platform.now() < deadline {
                platform.sleep(Duration::from_millis(1)).await;
                applied = progress(entry).applied;
            }

            // Report a leadership only for the term of the capture, and only if an entry of that term
            // was committed. Until then, a new leader's commit index may be behind its predecessor's.
            let view = entry.view();
            let leads = view.leads
                && view.term == captured.term
                && index <= applied
                && (captured.commit.term == captured.term || planted(Mutant::CutBeforeOwnCommit));
            // The target of a merge may already have written the keys of a frozen region.
            let state = view.state.as_ref().filter(|it| {
                leads
                    && (it.merges.phase == MergePhase::Apart
                        || planted(Mutant::CutCountsFrozenRegion))
            });
            replicas.push(SurveyedReplica {
                region: entry.group(),
                peer: view.peer,
                term: captured.term,
                leadership: state.map(|it| (index, Arc::clone(it))),
            });
        }
        Ok(ArchiveResponse {
            has_gone_back: self.witness.lacks(survey.witnessed),
            ..self.respond(survey.known, replicas)
        })
    }

    fn respond(&self, known: u64, replicas: Vec<SurveyedReplica>) -> ArchiveResponse {
        let (token, usage) = (self.new_token(), *self.usage.lock());
        let mut last = self.last_survey.lock();
        let is_delta = known != 0 && known == last.token;
        let earlier = if is_delta { &last.replicas[..] } else { &[] };
        let find = |list: &[SurveyedReplica], region| {
            list.binary_search_by_key(&region, |it| it.region).ok()
        };
        let changed = replicas
            .iter()
            .filter(|it| find(earlier, it.region).is_none_or(|at| earlier[at] != **it));
        let removed = earlier
            .iter()
            .filter(|it| find(&replicas, it.region).is_none());
        let response = ArchiveResponse {
            token,
            is_delta,
            replicas: changed.map(to_proto).collect(),
            removed_regions: removed.map(|it| it.region.0).collect(),
            journal_bytes: usage.bytes,
            is_journal_full: usage.is_full,
            ..ArchiveResponse::default()
        };
        *last = LastSurvey { token, replicas };
        response
    }

    fn new_token(&self) -> u64 {
        self.shared.platform.env().random_u64().max(1)
    }
}

fn progress(entry: &RegionEntry) -> ReplicaProgress {
    entry.reads().with(ReadState::progress)
}

fn to_proto(replica: &SurveyedReplica) -> Replica {
    let leadership = replica.leadership.as_ref().and_then(|(index, state)| {
        let (region, machine) = (&state.region, MachineState::decode(&state.machine).ok()?);
        let members = region.configuration();
        Some(Leadership {
            position: Some(Position {
                start: region.start.clone(),
                end: region.end.clone(),
                version: region.epoch.version,
                index: index.0,
            }),
            conf_ver: region.epoch.conf_ver,
            voters: members.voters.iter().map(|it| it.0).collect(),
            outgoing: members.voters_outgoing.iter().map(|it| it.0).collect(),
            series: machine.archive.series.0,
            mode: machine.archive.mode as u32,
            watermarks: Some(Watermarks {
                time_ms: machine.time.0,
                safe_point: machine.safe_point.0,
                locked: machine.locked.0,
            }),
        })
    });
    Replica {
        region: replica.region.0,
        peer: replica.peer.0,
        term: replica.term.0,
        leadership,
    }
}
