//! `simulate`, and `--dry-run` of the commands that move regions.

use std::time::Duration;

use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output, format_count, format_duration, format_size};
use tinykv_proto::explain::Forecast;
use tinykv_proto::metapb::StoreLabel;
use tinykv_proto::placement::{LabelStoreRequest, Setting, SimulateRequest};

use super::label;
use crate::command::diagnose::explain;
use crate::store_ref::StoreRef;

pub(crate) use tinykv_proto::placement::simulate_request::Change;

/// Default timeout of a simulation. Simulating thousands of moves takes longer than an ordinary
/// call.
const TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SimulateCommand {
    /// Simulate adding an empty store
    AddStore {
        /// Location labels of the new store
        #[arg(long, value_name = "LEVEL=VALUE,…", value_delimiter = ',', value_parser = label::parse)]
        labels: Vec<(String, String)>,
    },
    /// Simulate draining a store
    RemoveStore {
        /// Store id or address
        id: StoreRef,
    },
    /// Simulate setting a placement rule
    Rule(super::rule::NewRule),
    /// Simulate changing a setting
    Set {
        /// Name of the setting, as shown by `config show`
        name: String,
        /// New value, in the format shown by `config show`
        value: String,
    },
}

impl SimulateCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let change = match self {
            SimulateCommand::AddStore { labels } => {
                let labels = labels
                    .into_iter()
                    .map(|(key, value)| StoreLabel { key, value })
                    .collect();
                Change::Label(LabelStoreRequest {
                    header: None,
                    store_id: 0,
                    labels,
                })
            }
            SimulateCommand::RemoveStore { id } => Change::RemoveStore(id.id(global).await?),
            SimulateCommand::Rule(rule) => return rule.forecast(global).await,
            SimulateCommand::Set { name, value } => Change::Set(Setting { name, value }),
        };
        forecast(global, change).await
    }
}

/// Returns placement's forecast of a change.
pub(super) async fn request_forecast(global: &Global, change: Change) -> Result<Forecast, Failure> {
    let mut patient = global.clone();
    global.link().leader().await?;
    patient.timeout.get_or_insert(TIMEOUT);
    let answer = patient
        .link()
        .call_until_answered(SimulateRequest {
            header: None,
            change: Some(change),
        })
        .await?;
    Ok(answer.forecast.unwrap_or_default())
}

/// Prints the forecast of a change.
pub(crate) async fn forecast(global: &Global, change: Change) -> Result<(), Failure> {
    let is_operator = matches!(change, Change::Operator(_));
    let forecast = request_forecast(global, change).await?;
    match global.output() {
        Output::Json => output::print_json(&forecast),
        Output::Table if is_operator && forecast.decisions.is_empty() => {
            output::print_line("nothing would move: the goal is already met");
        }
        Output::Table if is_operator => forecast.decisions.iter().for_each(explain::print),
        Output::Table => {
            let mut sentence = format!(
                "this would move {} ({}) by {}",
                format_count(forecast.moves, "replica"),
                format_size(forecast.bytes),
                format_count(forecast.operators, "operator")
            );
            if forecast.operators > 0 {
                let pace = if forecast.is_pace_measured {
                    "the pace of the last moves"
                } else {
                    "an assumed pace"
                };
                sentence += &format!(
                    ", in about {} at {pace}",
                    format_duration(forecast.duration_ms.max(1_000))
                );
            }
            if forecast.is_cut_short {
                sentence += "; more moves would follow, but the simulation reached its limit";
            }
            output::print_line(&sentence);
            forecast.blocked.iter().for_each(|it| {
                output::print_line(&format!("  ! no store can take a peer of {it}"))
            });
            output::list(
                Output::Table,
                &forecast.stores,
                &["store", "regions", "leaders"],
                |it| {
                    let id = if it.id == 0 {
                        "new".to_owned()
                    } else {
                        it.id.to_string()
                    };
                    vec![
                        id,
                        explain::format_change(it.regions_before, it.regions_after),
                        explain::format_change(it.leaders_before, it.leaders_after),
                    ]
                },
            );
        }
    }
    Ok(())
}
