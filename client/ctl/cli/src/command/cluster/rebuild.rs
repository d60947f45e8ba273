//! `member rebuild`: makes the calls of a rebuild. `tinykv_placement::rebuild` has its rules.

mod summary;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::PathBuf;

use futures::future::join_all;
use tinykv_client::Address;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, Output};
use tinykv_placement::rebuild::{EmptyDirectory, GRACE_PERIOD, Plan, Survey};
use tinykv_proto::rebuild::rebuild_client::RebuildClient;
use tinykv_proto::rebuild::{FenceRequest, Report, SurveyRequest};
use tinykv_tls::{Channel, Recipient};

use super::recover::confirm;
use crate::processes::Process;
use summary::Summary;

/// Maximum size of a report, which lists all regions of its process.
const REPORT_BYTES_MAX: usize = 256 << 20;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Run this on the host of a lost member, as the user of its process. Leave the stores and any surviving member \
running. The plan is shown before anything is changed. Afterwards, all old directories of placement are refused \
permanently. If the command is interrupted, empty the directory and run it again.")]
pub(crate) struct Rebuild {
    /// Address of a store or of a surviving member; the other processes are found through it
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    from: Vec<Address>,
    /// Name of the member that starts the new group
    #[arg(long)]
    name: String,
    /// Empty data directory for that member
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Id or address of a store that cannot be started now
    #[arg(long, value_name = "STORE", value_delimiter = ',')]
    without: Vec<String>,
    /// Execute the plan without asking for confirmation
    #[arg(long)]
    yes: bool,
}

impl Rebuild {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let survey = self.survey(global).await?;
        let plan = self.plan(&survey)?;
        let directory = EmptyDirectory::open(&self.data_dir).map_err(refused)?;
        let summary = Summary::new(&plan);
        if global.output() == Output::Table {
            output::print_line(&summary.to_string());
        }
        if !self.yes && !confirm("rebuild", "give up the old group permanently") {
            if global.output() == Output::Json {
                output::print_json(&summary);
            }
            return Err(refused(
                "nothing was changed; give --yes to execute this plan",
            ));
        }
        let executed = self
            .execute(survey, plan.state.generation(), directory, global)
            .await;
        let plan = executed.map_err(|it| {
            it.with_line("stores may already refuse the old group: empty the directory, and run the command again")
        })?;
        let done = format!(
            "done: start {} on {}, and then the other members on empty directories",
            self.name,
            self.data_dir.display()
        );
        let mut summary = Summary::new(&plan);
        summary.rebuilt = true;
        global.show(&summary, &done);
        Ok(())
    }

    /// Asks the given processes, and then all others that their reports name.
    async fn survey(&self, global: &Global) -> Result<Survey, Failure> {
        let (mut survey, mut tried, mut cluster) = (Survey::default(), BTreeSet::new(), 0);
        for address in &self.from {
            let report = fetch_report(address.as_str(), global).await?;
            cluster = report.cluster_id;
            survey.reports.insert(address.to_string(), report);
        }
        loop {
            let mut addresses = survey.missing_addresses().map_err(refused)?;
            addresses.retain(|it| tried.insert(it.clone()));
            if addresses.is_empty() {
                return Ok(survey);
            }
            let reports = join_all(addresses.iter().map(|it| fetch_report(it, global))).await;
            for (address, report) in addresses.into_iter().zip(reports) {
                match report {
                    Ok(report) if report.cluster_id == cluster => {
                        drop(survey.reports.insert(address, report))
                    }
                    Ok(_) => output::print_note(&format!("{address} belongs to another cluster")),
                    Err(failure) => output::print_note(&failure.to_string()),
                }
            }
        }
    }

    /// Returns the plan, provided that `--without` names every absent store.
    fn plan(&self, survey: &Survey) -> Result<Plan, Failure> {
        let plan = survey.plan(&self.name).map_err(refused)?;
        for id in &plan.absent_stores {
            let address = plan
                .state
                .stores()
                .get(id)
                .map_or("no known address", |it| &it.address);
            if !self
                .without
                .iter()
                .any(|it| *it == id.to_string() || it == address)
            {
                return Err(Failure::Unreachable(format!(
                    "store {id} ({address}) has not reported, and may have the newest state: start it, \
                     add its new address to --from, or give --without {id}"
                )));
            }
        }
        Ok(plan)
    }

    /// Fences the stores, and writes the plan that follows from their final reports.
    async fn execute(
        &self,
        mut survey: Survey,
        generation: u64,
        directory: EmptyDirectory,
        global: &Global,
    ) -> Result<Plan, Failure> {
        // A store may have reported at two addresses.
        let mut fenced = BTreeSet::new();
        for (address, report) in &mut survey.reports {
            if report.store_id != 0 && fenced.insert(report.store_id) {
                let process = connect(address, global);
                let recipient = Recipient::store(report.cluster_id, report.store_id);
                let mut client = client(process.channel.clone().to(recipient));
                *report =
                    process.unpack_response(client.fence(FenceRequest { generation }).await)?;
            }
        }
        let plan = self.plan(&survey)?;
        if plan.state.generation() != generation {
            return Err(refused("another rebuild has begun"));
        }
        tokio::time::sleep(GRACE_PERIOD).await;
        directory.fill(&plan).map_err(refused)?;
        Ok(plan)
    }
}

async fn fetch_report(address: &str, global: &Global) -> Result<Report, Failure> {
    let process = connect(address, global);
    process.unpack_response(
        client(process.channel.clone())
            .survey(SurveyRequest {})
            .await,
    )
}

fn connect(address: &str, global: &Global) -> Process {
    let channel = global.credentials.for_long_calls().channel(address);
    Process {
        name: address.to_owned(),
        store: None,
        leads_placement: false,
        channel: channel.with_timeout(global.call_timeout()),
    }
}

fn client(channel: Channel) -> RebuildClient<Channel> {
    RebuildClient::new(channel).max_decoding_message_size(REPORT_BYTES_MAX)
}

fn refused(reason: impl Display) -> Failure {
    Failure::Refused(reason.to_string())
}
