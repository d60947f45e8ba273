//! `recover`: restarts regions that have lost a majority of their replicas from the surviving
//! replicas.

use std::io::{self, BufRead, IsTerminal};
use std::path::PathBuf;

use bytes::Bytes;
use serde::Serialize;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};
use tinykv_offline::{BlockedRegion, RecoverableRegion, Recovery};
use tinykv_proto::placement::GiveUpRequest;
use tinykv_records::text::{Format, format_range};

use super::give_up::{LossPlan, LostRow};

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Stop all stores first, and name the data directory of every remaining store. All other stores are \
abandoned permanently and must never be started again. Each region continues from the replica with the longest \
log. Its latest acknowledged writes are lost if only the lost replicas had them. A region that was only on \
drained or replaced stores is replaced by an empty one, if placement is reachable.

The plan is shown before anything is changed. If the command is interrupted, run it again.")]
pub(crate) struct Recover {
    /// Data directory of a surviving store; repeat for each of them
    #[arg(long, value_name = "DIR", required = true)]
    data_dir: Vec<PathBuf>,
    /// Execute the plan without asking for confirmation
    #[arg(long)]
    yes: bool,
}

/// The output of the command.
#[derive(Debug, Serialize)]
struct Report {
    /// Whether the plan was executed.
    recovered: bool,
    regions: Vec<Region>,
    blocked: Vec<BlockedRow>,
    /// The regions without any replica left.
    given_up: Vec<LostRow>,
    /// Number of regions that need no recovery.
    whole: usize,
}

#[derive(Debug, Serialize)]
struct Region {
    id: u64,
    /// Start of the key range in which the latest acknowledged writes may be missing.
    start_key: String,
    end_key: String,
    /// The store whose replica is kept. The next two fields identify its last log entry.
    store: u64,
    last_index: u64,
    last_term: u64,
    was_damaged: bool,
    stores_kept: Vec<u64>,
    stores_given_up: Vec<u64>,
}

#[derive(Debug, Serialize)]
struct BlockedRow {
    id: u64,
    start_key: String,
    end_key: String,
    reason: String,
}

impl Recover {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let plan = Recovery::plan(&self.data_dir);
        let plan = plan.map_err(|error| Failure::Refused(error.to_string()))?;
        let output = global.output();
        let link = global.link();
        let losses = plan_losses(&link, &plan).await;
        let mut report = Report::new(&plan, losses.rows(), global.format);
        if output == Output::Table {
            report.print();
        }
        if !report.regions.is_empty() || !report.given_up.is_empty() {
            if !self.yes && !confirm("recover", "give up the lost replicas permanently") {
                if output == Output::Json {
                    output::print_json(&report);
                }
                let sentence = "nothing was changed; give --yes to execute this plan";
                return Err(Failure::Refused(sentence.to_owned()));
            }
            let done = plan.execute();
            done.map_err(|failure| Failure::Refused(failure.to_string()))?;
            if !report.given_up.is_empty() {
                losses.execute(&link).await?;
            }
            report.recovered = true;
        }
        match output {
            Output::Json => output::print_json(&report),
            Output::Table if report.recovered => output::print_line(
                "done: start the stores; placement then restores the replica count of each region",
            ),
            Output::Table => {}
        }
        if report.blocked.is_empty() {
            Ok(())
        } else {
            Err(Failure::Quiet)
        }
    }
}

/// Asks placement for the regions of which the directories have no replica.
async fn plan_losses(link: &Link, plan: &Recovery) -> LossPlan {
    let request = GiveUpRequest {
        stopped_store_ids: plan.stores.clone(),
        ..GiveUpRequest::default()
    };
    let is_same_cluster = async {
        link.leader().await?;
        Ok::<_, Failure>(plan.cluster_id == Some(link.cluster_id()))
    };
    let losses = match is_same_cluster.await {
        Ok(true) => LossPlan::fetch(link, request)
            .await
            .map(|it| it.without(plan)),
        Ok(false) => Err(Failure::Refused("it belongs to another cluster".to_owned())),
        Err(failure) => Err(failure),
    };
    losses.unwrap_or_else(|failure| {
        output::print_note(&format!(
            "placement was not asked for regions without any replica ({failure}); `status` shows them later"
        ));
        LossPlan::default()
    })
}

/// Prompts for confirmation on a terminal, and returns whether the user typed `word`.
pub(super) fn confirm(word: &str, effect: &str) -> bool {
    if !io::stdin().is_terminal() {
        return false;
    }
    output::print_line(&format!("type `{word}` to {effect}:"));
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    read.is_ok() && line.trim() == word
}

impl Report {
    fn new(plan: &Recovery, given_up: Vec<LostRow>, format: Format) -> Report {
        Report {
            recovered: false,
            regions: plan
                .recoverable
                .iter()
                .map(|it| region_report(it, format))
                .collect(),
            blocked: plan
                .blocked
                .iter()
                .map(|it| blocked_region(it, format))
                .collect(),
            given_up,
            whole: plan.with_quorum,
        }
    }

    fn print(&self) {
        output::print_line(&format!(
            "{} regions have a majority of their replicas here and need no recovery",
            self.whole
        ));
        for region in &self.regions {
            let damaged = if region.was_damaged {
                ", which is marked as damaged"
            } else {
                ""
            };
            output::print_line(&format!(
                "region {} ({}) continues from the replica on store {}{damaged}, up to log entry {} of \
                 term {}; stores kept: {}; given up: {}; its latest acknowledged writes may be missing",
                region.id,
                format_range(&region.start_key, &region.end_key),
                region.store,
                region.last_index,
                region.last_term,
                format_stores(&region.stores_kept),
                format_stores(&region.stores_given_up)
            ));
        }
        self.given_up.iter().for_each(LostRow::print);
        for stuck in &self.blocked {
            output::print_line(&format!(
                "region {} ({}) cannot be recovered: {}; `export --data-dir` saves its data",
                stuck.id,
                format_range(&stuck.start_key, &stuck.end_key),
                stuck.reason
            ));
        }
    }
}

fn region_report(continued: &RecoverableRegion, format: Format) -> Region {
    let [start_key, end_key] = format_bounds(continued.keys.as_ref(), format);
    Region {
        id: continued.region,
        start_key,
        end_key,
        store: continued.store,
        last_index: continued.last.0,
        last_term: continued.last.1,
        was_damaged: continued.was_damaged,
        stores_kept: continued.survivors.clone(),
        stores_given_up: continued.removed.clone(),
    }
}

fn blocked_region(blocked: &BlockedRegion, format: Format) -> BlockedRow {
    let [start_key, end_key] = format_bounds(blocked.keys.as_ref(), format);
    BlockedRow {
        id: blocked.region,
        start_key,
        end_key,
        reason: blocked.reason.clone(),
    }
}

fn format_bounds(keys: Option<&(Bytes, Bytes)>, format: Format) -> [String; 2] {
    let text = |key: &Bytes| String::from_utf8_lossy_owned(format.print(key));
    keys.map_or_else(Default::default, |(start, end)| [text(start), text(end)])
}

pub(super) fn format_stores(stores: &[u64]) -> String {
    match stores {
        [] => "none".to_owned(),
        stores => stores
            .iter()
            .map(u64::to_string)
            .collect::<Vec<_>>()
            .join(", "),
    }
}
