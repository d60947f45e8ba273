//! The `Simulate` RPC. It applies the real command to a copy of the state, so the same validation
//! applies.

use std::sync::{Arc, Weak};

use prost::Message;
use tinykv_proto::explain::{Forecast, StoreForecast};
use tinykv_proto::pdpb::ErrorType;
use tinykv_proto::placement::simulate_request::Change;
use tinykv_proto::placement::{AddOperatorRequest, SimulateRequest, SimulateResponse};
use tinykv_raft::GroupId;
use tinykv_replica::StoreId;
use tonic::Status;

use super::explain::decision_to_proto;
use super::local_member::CHANGE_BYTES_MAX;
use super::plans::try_command;
use super::{Service, error_header, to_millis, versions};
use crate::convert::manual_from_proto;
use crate::convert::rules::rule_command;
use crate::schedule::{
    Cluster, ManualRefusal, ManualRequest, MoveSpeed, Simulation, blocked_repairs, decide,
};
use crate::state::{Command, State, StoreLifecycle, StoreRecord};

/// Maximum number of decisions, and of blocked regions, listed in a forecast.
const LISTED_MAX: usize = 20;

impl Service {
    pub(super) async fn forecast(
        &self,
        request: SimulateRequest,
    ) -> Result<SimulateResponse, Status> {
        let leadership = self.require_leadership().await?;
        let mut header = self.operator_header(request.header.as_ref())?;
        if request.encoded_len() > CHANGE_BYTES_MAX {
            let sentence = format!("the change takes more than {CHANGE_BYTES_MAX} bytes");
            return Err(Status::invalid_argument(sentence));
        }
        let turn = Arc::clone(&self.shared.simulation_lock).lock_owned().await;
        let (state, service) = (self.group().state().read().clone(), self.clone());
        let speed = MoveSpeed::of(leadership.coordinator().ended_operators());
        let simulation = Simulation {
            view: leadership.coordinator().view().clone(),
            settings: *state.settings(),
            now: self.group().now(),
            speed,
            next_id: state.next_id() + 1,
            begun: Vec::new(),
        };
        // This future is dropped when the caller leaves or its timeout passes, and the work then ends.
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        let work = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            service.simulate_change(
                request.change.ok_or("the request names no change")?,
                state,
                simulation,
                &caller,
            )
        });
        let forecast = work
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        if let Err(sentence) = &forecast {
            header = error_header(header, ErrorType::InvalidValue, sentence);
        }
        Ok(SimulateResponse {
            header: Some(header),
            forecast: forecast.ok(),
        })
    }

    fn simulate_change(
        &self,
        change: Change,
        mut state: State,
        mut simulation: Simulation,
        caller: &Weak<()>,
    ) -> Result<Forecast, String> {
        let new = StoreId(state.next_id());
        let commands =
            match change {
                Change::Operator(request) => {
                    return self.simulate_operator(request, &state, simulation);
                }
                Change::Rule(request) => vec![rule_command(request)?],
                Change::RemoveStore(id) => vec![Command::SetStoreLife {
                    store: StoreId(id),
                    life: StoreLifecycle::Leaving,
                }],
                Change::EvictLeaders(id) => vec![Command::EvictLeaders { store: StoreId(id) }],
                Change::Set(set) if set.name == versions::VERSION_SETTING => return Err(
                    "the cluster version moves no region: `status` says whether it can be raised"
                        .to_owned(),
                ),
                Change::Set(set) => vec![Command::ChangeSetting {
                    name: set.name,
                    value: set.value,
                }],
                Change::Label(request) => {
                    let labels = request
                        .labels
                        .into_iter()
                        .map(|it| (it.key, it.value))
                        .collect();
                    match request.store_id {
                        0 => vec![
                            Command::ReserveIds { count: 1 },
                            Command::PutStore(new_store(new)),
                            Command::SetLabels { store: new, labels },
                        ],
                        id => vec![Command::SetLabels {
                            store: StoreId(id),
                            labels,
                        }],
                    }
                }
            };
        for command in commands {
            try_command(&command, &mut state, &mut simulation.view, simulation.now)
                .map_err(|it| it.to_string())?;
        }
        simulation.settings = *state.settings();
        let (before, began) = (simulation.view.store_counts(), simulation.now);
        let is_cut_short = !simulation.run(|| caller.strong_count() > 0);
        let (view, cluster) = (
            &simulation.view,
            Cluster::new(&simulation.view, &simulation.settings, simulation.now),
        );
        let stores = view
            .store_counts()
            .into_iter()
            .filter(|(id, _)| !state.has_left(*id))
            .map(|(id, after)| StoreForecast {
                id: if id == new { 0 } else { id.0 },
                regions_before: before[&id].regions,
                regions_after: after.regions,
                leaders_before: before[&id].leaders,
                leaders_after: after.leaders,
            });
        let blocked = blocked_repairs(cluster, view.regions.values()).take(LISTED_MAX);
        Ok(Forecast {
            is_cut_short,
            stores: stores.collect(),
            blocked: blocked
                .map(|(region, reason)| format!("region {region}: {reason}"))
                .collect(),
            ..totals(&simulation, began)
        })
    }

    fn simulate_operator(
        &self,
        request: AddOperatorRequest,
        state: &State,
        mut simulation: Simulation,
    ) -> Result<Forecast, String> {
        let manual = manual_from_proto(request.action.ok_or("the request names no action")?);
        if let ManualRequest::Split { keys } = &manual
            && let Some(sentence) = self.kept_prefix_conflict(keys)
        {
            return Err(sentence);
        }
        let by_key = state
            .routes()
            .containing(&request.key)
            .filter(|_| request.region_id == 0);
        let region = by_key.map_or(GroupId(request.region_id), |it| it.id);
        let decided = decide(
            &simulation.view,
            &simulation.settings,
            region,
            &manual,
            simulation.now,
        );
        match decided {
            Ok(decision) => simulation.begin(decision),
            Err(ManualRefusal::AlreadyMet { .. }) => {}
            Err(refusal) => return Err(refusal.to_string()),
        }
        Ok(totals(&simulation, simulation.now))
    }
}

fn totals(simulation: &Simulation, began: std::time::Duration) -> Forecast {
    let (operators, speed) = (&simulation.begun, simulation.speed);
    Forecast {
        moves: simulation.move_count(),
        bytes: operators.iter().map(|it| it.bytes).sum(),
        operators: operators.len() as u64,
        duration_ms: operators
            .iter()
            .map(|it| to_millis(speed.estimate_end(it) - began))
            .max()
            .unwrap_or(0),
        is_pace_measured: speed.0.is_some(),
        decisions: operators
            .iter()
            .take(LISTED_MAX)
            .map(|it| decision_to_proto(it, "planned", began))
            .collect(),
        ..Forecast::default()
    }
}

fn new_store(id: StoreId) -> StoreRecord {
    let address = "simulated.invalid:20160".to_owned();
    StoreRecord {
        id,
        peer_address: address.clone(),
        status_address: address.clone(),
        address,
        version: String::new(),
        labels: [].into(),
        incarnation: 1,
        start_number: 1,
        process: 0,
        life: StoreLifecycle::Serving,
    }
}
