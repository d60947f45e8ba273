//! `operator list | cancel`.

use clap::Subcommand;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};
use tinykv_proto::placement::{CancelOperatorRequest, ListOperatorsRequest};

use crate::region_ref::{KindArgs, RegionRef};
use crate::status::Operator;

#[derive(Debug, Subcommand)]
pub(crate) enum OperatorCommand {
    /// List operators in progress
    List {
        /// Include operators that ended recently
        #[arg(long)]
        ended: bool,
    },
    /// Cancel an operator; its completed steps are not undone
    Cancel {
        /// Operator id
        #[arg(value_name = "OPERATOR", required_unless_present = "region")]
        id: Option<u64>,
        /// Cancel the operator of this region, by id or by a key in it
        #[arg(long, value_name = "REGION", conflicts_with = "id")]
        region: Option<RegionRef>,
        #[command(flatten)]
        kind: KindArgs,
    },
}

impl OperatorCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let link = global.link();
        match self {
            OperatorCommand::List { ended } => {
                let request = ListOperatorsRequest {
                    with_ended: ended,
                    ..ListOperatorsRequest::default()
                };
                print(global.output(), &list(&link, request).await?);
            }
            OperatorCommand::Cancel { id, region, kind } => {
                let region_id = match region {
                    Some(region) => kind.finder(global).await?.id(&region).await?,
                    None => 0,
                };
                let request = CancelOperatorRequest {
                    operator_id: id.unwrap_or_default(),
                    region_id,
                    ..CancelOperatorRequest::default()
                };
                let cancelled = cancel(&link, request).await?;
                let sentence = format!(
                    "operator {} ({} of region {}) is cancelled",
                    cancelled.id, cancelled.kind, cancelled.region_id
                );
                global.show(&cancelled, &sentence);
            }
        }
        Ok(())
    }
}

/// Fetches the matching operators from the placement driver.
async fn list(link: &Link, request: ListOperatorsRequest) -> Result<Vec<Operator>, Failure> {
    let answer = link.call_until_answered(request).await?;
    Ok(answer.operators.iter().map(Operator::of).collect())
}

async fn cancel(link: &Link, request: CancelOperatorRequest) -> Result<Operator, Failure> {
    let answer = link.call_until_answered(request).await?;
    Ok(Operator::of(&answer.operator.unwrap_or_default()))
}

pub(crate) fn print(output: Output, operators: &[Operator]) {
    let header = [
        "operator", "region", "kind", "state", "step", "age", "because",
    ];
    output::list(output, operators, &header, |operator| {
        let because = match operator.outcome.as_str() {
            "" => operator.reason.clone(),
            outcome => format!("{}; {outcome}", operator.reason),
        };
        vec![
            operator.id.to_string(),
            operator.region_id.to_string(),
            operator.kind.clone(),
            operator.state.clone(),
            format_step(operator),
            format!("{:.1} s", operator.age_ms as f64 / 1e3),
            because,
        ]
    });
}

/// Formats the current step, as in "2 of 3: promote the learner on store 4". Returns an empty
/// string for a finished operator.
fn format_step(operator: &Operator) -> String {
    if operator.state != "running" {
        return String::new();
    }
    let number = (operator.step_index as usize + 1).min(operator.steps.len());
    format!("{number} of {}: {}", operator.steps.len(), operator.step)
}
