//! The `Explain` RPC: the current state of a region or a store, and the decisions that led to it.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_proto::explain::{Candidate, Decision, Explanation, Input, RuleStatus};
use tinykv_proto::pdpb::ErrorType;
use tinykv_proto::placement::RefusedStore;
use tinykv_proto::placement::explain_request::Subject;
use tinykv_proto::placement::{ExplainRequest, ExplainResponse};
use tinykv_raft::GroupId;
use tinykv_replica::StoreId;
use tonic::Status;

use super::local_member::REGISTER;
use super::{Service, error_header, to_millis};
use crate::coordinator::{CancelRefusal, Coordinator, RefusalRecord};
use crate::schedule::{Cluster, Operator, Reason, Rule, Scores};

/// Time for which the overview lists such a refusal.
const REFUSAL_SHOWN_FOR: Duration = Duration::from_mins(10);

impl Service {
    pub(super) async fn explanation(
        &self,
        request: ExplainRequest,
    ) -> Result<ExplainResponse, Status> {
        let leadership = self.require_leadership().await?;
        let mut header = self.operator_header(request.header.as_ref())?;
        let (settings, now) = (*self.group().state().read().settings(), self.group().now());
        let coordinator = leadership.coordinator();
        let (view, mut decisions) = (
            coordinator.view(),
            decisions(&coordinator, request.subject, now),
        );
        let cluster = Cluster::new(view, &settings, now);
        let has_operators = decisions.iter().any(|it| it.id != 0);
        let notes = match request.subject {
            Some(Subject::RegionId(id)) => match view.regions.get(&GroupId(id)) {
                Some(region) => Ok(cluster.region_notes(region)),
                None if has_operators => Ok(vec![format!("region {id} no longer exists")]),
                None => Err(format!("there is no region {id}; see `region list`")),
            },
            Some(Subject::StoreId(id)) => {
                let notes = view
                    .stores
                    .get(&StoreId(id))
                    .map(|store| cluster.store_notes(store));
                notes.ok_or_else(|| format!("there is no store {id}; see `store list`"))
            }
            Some(Subject::OperatorId(id)) if !has_operators => {
                Err(CancelRefusal::UnknownOperator { id }.to_string())
            }
            Some(Subject::OperatorId(_)) | None => Ok(Vec::new()),
        };
        if let Err(sentence) = &notes {
            header = error_header(header, ErrorType::EntryNotFound, sentence);
        }
        decisions.drain(..decisions.len().saturating_sub(request.limit as usize));
        let rules =
            Rule::ALL
                .iter()
                .filter(|_| request.subject.is_none())
                .map(|(rule, purpose)| RuleStatus {
                    name: rule.to_string(),
                    purpose: (*purpose).to_owned(),
                    running: view
                        .operators
                        .values()
                        .filter(|it| it.reason.rule == *rule)
                        .count() as u64,
                    ended: coordinator
                        .ended_operators()
                        .filter(|it| it.operator.reason.rule == *rule)
                        .count() as u64,
                });
        let explanation = notes.ok().map(|notes| Explanation {
            notes,
            decisions,
            rules: rules.collect(),
        });
        Ok(ExplainResponse {
            header: Some(header),
            explanation,
        })
    }
}

/// Returns the latest recent refusal of each store's registration.
pub(crate) fn refused_stores(coordinator: &Coordinator, now: Duration) -> Vec<RefusedStore> {
    let recent = coordinator
        .refusals()
        .filter(|it| it.kind == REGISTER && now < it.at + REFUSAL_SHOWN_FOR);
    let latest: BTreeMap<_, _> = recent
        .filter_map(|it| Some((it.stores.first()?.0, it)))
        .collect();
    let shown = latest.into_iter().map(|(store_id, it)| RefusedStore {
        store_id,
        reason: it.sentence.clone(),
        age_ms: to_millis(now.saturating_sub(it.at)),
    });
    shown.collect()
}

/// Returns the decisions about `subject`, oldest first.
pub(super) fn decisions(
    coordinator: &Coordinator,
    subject: Option<Subject>,
    now: Duration,
) -> Vec<Decision> {
    let is_meant = |operator: &Operator| match subject {
        Some(Subject::RegionId(id)) => operator.involves(GroupId(id)),
        Some(Subject::StoreId(id)) => operator
            .scores
            .stores
            .iter()
            .any(|(store, before, after)| store.0 == id && before != after),
        Some(Subject::OperatorId(id)) => operator.id == id,
        None => false,
    };
    let is_named = |refused: &&RefusalRecord| match subject {
        Some(Subject::RegionId(id)) => refused.region == Some(GroupId(id)),
        Some(Subject::StoreId(id)) => refused.stores.contains(&StoreId(id)),
        Some(Subject::OperatorId(_)) | None => false,
    };
    let ended = coordinator
        .ended_operators()
        .filter(|it| is_meant(&it.operator));
    let ended = ended.map(|it| Decision {
        outcome: it.failure_message(),
        ..decision_to_proto(&it.operator, &it.ending.to_string(), now)
    });
    let running = coordinator
        .view()
        .operators
        .values()
        .filter(|it| is_meant(it))
        .map(|it| decision_to_proto(it, "running", now));
    let refused = coordinator.refusals().filter(is_named).map(|it| Decision {
        region_id: it.region.map_or(0, |region| region.0),
        age_ms: to_millis(now.saturating_sub(it.at)),
        kind: it.kind.to_owned(),
        state: "refused".to_owned(),
        outcome: it.sentence.clone(),
        ..reason_to_proto(&it.reason, &it.scores)
    });
    let mut all: Vec<Decision> = ended.chain(running).chain(refused).collect();
    all.sort_by_key(|it| Reverse(it.age_ms));
    all
}

pub(super) fn decision_to_proto(operator: &Operator, state: &str, now: Duration) -> Decision {
    Decision {
        id: operator.id,
        region_id: operator.region.0,
        age_ms: to_millis(now.saturating_sub(operator.began_at)),
        kind: operator.action.name().to_owned(),
        state: state.to_owned(),
        steps: operator.steps.iter().map(ToString::to_string).collect(),
        bytes: operator.bytes,
        ..reason_to_proto(&operator.reason, &operator.scores)
    }
}

fn reason_to_proto(reason: &Reason, scores: &Scores) -> Decision {
    let candidate = |&(store, before, after): &(StoreId, u32, u32)| {
        let lost = reason.rejected.iter().find(|it| it.store == store);
        let verdict = match (
            reason.chosen.filter(|it| it.0 == store),
            after.cmp(&before),
            lost,
        ) {
            (Some((_, score)), ..) => format!("chosen: score {score}"),
            (_, Ordering::Less, _) => "gives".to_owned(),
            (_, Ordering::Greater, _) => "takes".to_owned(),
            (.., Some(loser)) => format!("not chosen: {}", loser.why),
            _ => String::new(),
        };
        Candidate {
            store_id: store.0,
            before,
            after,
            verdict,
        }
    };
    let neighbours = reason.neighbours.iter();
    Decision {
        rule: reason.rule.to_string(),
        inputs: reason
            .facts
            .iter()
            .map(|it| Input {
                name: it.name.to_owned(),
                value: it.value,
            })
            .collect(),
        measure: scores.measure.to_owned(),
        candidates: scores.stores.iter().map(candidate).collect(),
        neighbours: neighbours
            .map(|it| {
                format!(
                    "region {}: {}chosen: {}",
                    it.region,
                    if it.is_chosen { "" } else { "not " },
                    it.why
                )
            })
            .collect(),
        ..Decision::default()
    }
}
