//! `explain` and `scheduler list`.

use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output, format_duration, format_size};
use tinykv_proto::explain::{Decision, Explanation};
use tinykv_proto::placement::{ExplainRequest, explain_request};

use crate::region_ref::{KindArgs, RegionRef};
use crate::store_ref::StoreRef;

#[derive(Debug, clap::Args)]
pub(crate) struct Explain {
    #[command(subcommand)]
    subject: Subject,
    /// Number of recent decisions to show
    #[arg(long, value_name = "N", default_value_t = 5, global = true)]
    limit: u32,
}

#[derive(Debug, clap::Subcommand)]
enum Subject {
    /// Show what a region needs, and the scheduler's decisions and refusals for it
    Region {
        /// Region id, or a key in the region
        id: RegionRef,
        #[command(flatten)]
        kind: KindArgs,
    },
    /// Show how a store's load compares with the others, and the moves to and from it
    Store {
        /// Store id or address
        id: StoreRef,
    },
    /// Show why an operator was started
    Operator {
        /// Operator id
        id: u64,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SchedulerCommand {
    /// List the rules in priority order, with their operator counts
    List,
}

impl Explain {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let subjects = match self.subject {
            Subject::Region { id, kind } => {
                let ids = kind.finder(global).await?.ids_to_show(&id).await?;
                Vec::from_iter(ids.into_iter().map(explain_request::Subject::RegionId))
            }
            Subject::Store { id } => vec![explain_request::Subject::StoreId(id.id(global).await?)],
            Subject::Operator { id } => vec![explain_request::Subject::OperatorId(id)],
        };
        let (mut notes, mut decisions) = (Vec::new(), Vec::new());
        for subject in subjects {
            let request = ExplainRequest {
                header: None,
                subject: Some(subject),
                limit: self.limit,
            };
            let explanation = fetch_explanation(global, request).await?;
            notes.extend(explanation.notes);
            decisions.extend(explanation.decisions);
        }
        if global.output() == Output::Json {
            output::print_json(&serde_json::json!({"notes": notes, "decisions": decisions}));
            return Ok(());
        }
        notes.iter().for_each(|note| output::print_line(note));
        for decision in &decisions {
            if !notes.is_empty() {
                output::print_line("");
            }
            print(decision);
        }
        Ok(())
    }
}

impl SchedulerCommand {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let rules = fetch_explanation(global, ExplainRequest::default())
            .await?
            .rules;
        output::list(
            global.output(),
            &rules,
            &["rule", "running", "ended", "what it does"],
            |it| {
                vec![
                    it.name.clone(),
                    it.running.to_string(),
                    it.ended.to_string(),
                    it.purpose.clone(),
                ]
            },
        );
        Ok(())
    }
}

async fn fetch_explanation(
    global: &Global,
    request: ExplainRequest,
) -> Result<Explanation, Failure> {
    Ok(global
        .link()
        .call_until_answered(request)
        .await?
        .explanation
        .unwrap_or_default())
}

pub(crate) fn print(decision: &Decision) {
    let Decision {
        id,
        region_id,
        kind,
        state,
        measure,
        ..
    } = decision;
    let unless = |is_left_out: bool, text: String| if is_left_out { String::new() } else { text };
    output::print_line(&format!(
        "{}{kind}{}{}: {state}",
        unless(*id == 0, format!("operator {id}, ")),
        unless(*region_id == 0, format!(" of region {region_id}")),
        unless(
            state == "planned",
            format!(", {} ago", format_duration(decision.age_ms))
        ),
    ));
    let inputs: Vec<String> = decision
        .inputs
        .iter()
        .map(|it| format!("{} {}", it.name, it.value))
        .collect();
    let lines = [
        ("because", decision.outcome.clone()),
        ("rule", decision.rule.clone()),
        ("inputs", inputs.join(", ")),
        ("beside", decision.neighbours.join("; ")),
        ("steps", decision.steps.join("; ")),
        (
            "copies",
            unless(decision.bytes == 0, format_size(decision.bytes)),
        ),
    ];
    for (title, text) in lines.iter().filter(|(_, text)| !text.is_empty()) {
        output::print_line(&format!(" {title:<8}{text}"));
    }
    if decision.candidates.iter().any(|it| !it.verdict.is_empty()) {
        output::list(
            Output::Table,
            &decision.candidates,
            &["store", measure, "verdict"],
            |it| {
                vec![
                    it.store_id.to_string(),
                    format_change(it.before, it.after),
                    it.verdict.clone(),
                ]
            },
        );
    }
}

/// Formats a change as "12 -> 11", or as "12" if the value is unchanged.
pub(crate) fn format_change(before: u32, after: u32) -> String {
    if before == after {
        before.to_string()
    } else {
        format!("{before} -> {after}")
    }
}
