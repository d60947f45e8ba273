//! One run with everything switched on, for the faults that appear only where features meet.
//!
//! Two [sites] begin on an older release. The usual [checkers] and an [application] load the
//! primary. Meanwhile the nemeses take turns at both sites, and an [operator] upgrades them and works
//! through a shuffled list of tasks. The [ending] compares all copies of the data, and deletes it.

mod application;
mod checkers;
mod ending;
mod imports;
mod locks;
mod operator;
mod sites;
mod values;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tinykv_env::Prng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::copier::Writers;
use super::fleet::STORES;
use super::load::{History, Load};
use super::nemesis::{FaultContext, FaultStats, Nemesis, Severity, Victims};
use super::redis_client::PYTHON_VARIABLE;
use super::{Options, REPLICATION_TIMEOUT, SUCCEEDED_PER_SECOND_MIN, save_artifacts};
use crate::Node;
use crate::health::wait_until_replicated;
use crate::network::Network;
use application::Application;
use checkers::{Counts, Residents, Round};
use sites::Sites;

/// The results of a combined run that passed.
#[derive(Clone, Debug, Serialize)]
pub struct CombinedReport {
    /// The seed of the run.
    pub seed: u64,
    /// Duration of the faults and the operator's tasks.
    pub seconds: u64,
    /// Counts of the writes, the transactions and the operator's tasks.
    pub counts: Counts,
    /// Counters and measurements of the injected faults.
    pub fired: FaultStats,
}

/// The state of a run. The clients come first, so that they stop before the processes.
struct Run<'a> {
    /// Each of these is `None` while it moves to the other site, and at the end.
    load: Option<Load>,
    residents: Option<Residents>,
    round: Option<Round>,
    application: Option<Application>,
    options: &'a Options,
    network: &'a mut Network,
    sites: &'a mut Sites,
    history: &'a Arc<History>,
    random: Prng,
    /// The nemeses that have not struck since the list was last filled.
    deck: Vec<Nemesis>,
    /// The store that is being drained, which will exit, and its site.
    leaving: Option<(usize, Node)>,
    began: Instant,
    counts: Counts,
    fired: FaultStats,
}

/// Returns a message if the host lacks a program that the run needs.
pub(super) fn missing_requirement() -> Option<String> {
    let python = std::env::var_os(PYTHON_VARIABLE).is_none();
    let python = python.then(|| format!("{PYTHON_VARIABLE} is not set"));
    let mut nemeses = [Nemesis::PowerExt4, Nemesis::Fsync].into_iter();
    python.or_else(|| nemeses.find_map(Nemesis::missing_requirement))
}

pub(super) async fn run(
    [old, new]: [&Path; 2],
    options: &Options,
    network: &mut Network,
) -> Result<CombinedReport, String> {
    let (mut random, history) = (Prng::new(options.seed), History::new());
    let mut sites = Sites::plan(old, new, network, &mut random).await?;
    let run = Run {
        load: None,
        residents: None,
        round: None,
        application: None,
        options,
        network,
        sites: &mut sites,
        history: &history,
        random,
        deck: Vec::new(),
        leaving: None,
        began: Instant::now(),
        counts: Counts::new(),
        fired: FaultStats::new(),
    };
    let done = Box::pin(run.execute()).await;
    for (fleet, name) in sites.fleets.iter().zip(["site-1", "site-2"]) {
        save_artifacts(options, name, fleet, &history)?;
    }
    let [first, second] = sites.fleets.each_ref().map(|it| it.cluster.logs());
    done.map_err(|problem| format!("{problem}\n=== site 1\n{first}\n=== site 2\n{second}"))
}

impl Run<'_> {
    async fn execute(mut self) -> Result<CombinedReport, String> {
        self.sites.start().await?;
        let ctl = self.sites.application(self.sites.primary)?;
        self.start_checkers().await?;
        self.load = Some(Load::start(&ctl.placements, self.history, &mut self.random));
        let redis_urls = [0, 1].map(|site| self.sites.redis_urls(site)).concat();
        self.application = Some(Application::start(ctl, &redis_urls, &mut self.random)?);

        self.began = Instant::now();
        Box::pin(self.operate()).await?;
        let seconds = self.began.elapsed().as_secs();

        self.log("the faults have ended");
        self.stop_clients().await?;
        Box::pin(self.compare_copies()).await?;
        Box::pin(self.delete_everything()).await?;
        let report = CombinedReport {
            seed: self.options.seed,
            seconds,
            counts: self.counts,
            fired: self.fired,
        };
        match report.counts.iter().find(|(_, count)| **count == 0) {
            Some((name, _)) => Err(format!("there were no {name}\n{report}")),
            None => Ok(report),
        }
    }

    /// Starts the checkers at the primary.
    async fn start_checkers(&mut self) -> Result<(), String> {
        let residents = Residents::start(self.sites, self.history, &mut self.random);
        self.residents = Some(Box::pin(residents).await?);
        self.start_round().await
    }

    async fn start_round(&mut self) -> Result<(), String> {
        let placements = self.sites.application(self.sites.primary)?.placements;
        let number = self.counts.get("rounds").copied().unwrap_or(0);
        self.round = Some(Round::start(&placements, number, &mut self.random).await?);
        Ok(())
    }

    /// Checks the current round against the primary.
    async fn stop_round(&mut self) -> Result<(), String> {
        let placements = self.sites.application(self.sites.primary)?.placements;
        let round = self.round.take().expect("a round runs");
        round.stop(&placements, &mut self.counts).await
    }

    async fn stop_residents(&mut self, writers: Writers) -> Result<(), String> {
        let residents = self.residents.take().expect("the residents run");
        Box::pin(residents.stop(writers, &mut self.counts)).await
    }

    /// Stops all clients, and checks their histories and the watchers' copies.
    async fn stop_clients(&mut self) -> Result<(), String> {
        let placements = self.sites.application(self.sites.primary)?.placements;
        let application = self.application.take().expect("the application runs");
        self.counts.extend(application.stop().await?);
        self.stop_round().await?;
        let load = self.load.take().expect("the load runs");
        load.stop(&placements).await?;
        let checked = tinykv_checker::check(&self.history.operations());
        let succeeded = checked.map_err(|it| it.to_string())?.succeeded as u64;
        self.counts.insert("linearizable_operations", succeeded);
        if succeeded < self.options.time.as_secs() * SUCCEEDED_PER_SECOND_MIN {
            return Err(format!("only {succeeded} operations succeeded"));
        }
        self.stop_residents(Writers::Stopped).await
    }

    /// Lets one nemesis of at most this severity strike one site, and repairs the fault.
    async fn strike(&mut self, severity: Severity) -> Result<(), String> {
        // This pause lets the clients make progress. It is part of the schedule.
        sleep(Duration::from_millis(self.random.between(300, 2_500))).await;
        let nemesis = self.draw_nemesis(severity)?;
        let site = if nemesis.needs_writes() || !self.random.chance(3) {
            self.sites.primary
        } else {
            self.sites.standby()
        };
        let fleet = &mut self.sites.fleets[site];
        if nemesis.loses_replicas() {
            wait_until_replicated(&fleet.cluster.placements(), STORES, REPLICATION_TIMEOUT).await?;
        }
        let strike = format!("{} at site {}", nemesis.name(), site + 1);
        log(self.began, &format!("  {strike}"));
        let mut scene = FaultContext {
            fleet,
            network: self.network,
            random: &mut self.random,
            fired: &mut self.fired,
            history: self.history,
            fault_time_max: self.options.fault_time_max,
            victims: Victims::One,
        };
        let injected = nemesis.inject(&mut scene).await;
        injected.map_err(|problem| format!("{strike}: {problem}"))?;

        for (site, fleet) in self.sites.fleets.iter_mut().enumerate() {
            let leaving = self.leaving.filter(|it| it.0 == site).map(|it| it.1);
            let running = fleet.check_running(leaving);
            running.map_err(|problem| format!("site {}: {problem}", site + 1))?;
        }
        self.application
            .as_mut()
            .map_or(Ok(()), Application::check)?;
        // A round that runs through a switch is checked after the promotion.
        if self.residents.is_some() && self.round.as_ref().is_some_and(Round::is_due) {
            self.stop_round().await?;
            self.start_round().await?;
        }
        Ok(())
    }

    /// Draws a severe nemesis only once until all have struck, because most strikes must be mild.
    fn draw_nemesis(&mut self, severity: Severity) -> Result<Nemesis, String> {
        let given = self.options.nemeses.iter().copied();
        let with = |severity| {
            given
                .clone()
                .filter(move |it| it.severity() == Some(severity))
        };
        if self.deck.is_empty() {
            self.deck.extend(with(Severity::Severe));
        }
        if severity == Severity::Severe && !self.deck.is_empty() && !self.random.chance(3) {
            let at = self.random.below(self.deck.len() as u64);
            return Ok(self.deck.swap_remove(at as usize));
        }
        let mild = self
            .random
            .pick(&Vec::from_iter(with(Severity::Mild)))
            .copied();
        mild.ok_or_else(|| "a combined run needs a nemesis such as `kill`".to_owned())
    }

    /// Runs `work` while mild faults follow each other.
    async fn amid_faults<T: Send + 'static>(
        &mut self,
        work: impl Future<Output = Result<T, String>> + Send + 'static,
    ) -> Result<T, String> {
        // The first fault begins within this time, so it may precede the work or interrupt it.
        let delay = Duration::from_millis(self.random.below(3_000));
        let mut task = JoinSet::new();
        task.spawn(async move {
            sleep(delay).await;
            work.await
        });
        loop {
            self.strike(Severity::Mild).await?;
            if let Some(done) = task.try_join_next() {
                return done.map_err(|error| error.to_string())?;
            }
        }
    }

    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    fn log(&self, event: &str) {
        log(self.began, event);
    }
}

fn log(began: Instant, event: &str) {
    let (seconds, now) = (began.elapsed().as_secs(), tinykv_records::UtcTime::now());
    println!("{seconds:5} s  {now}  {event}");
}

impl fmt::Display for CombinedReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {} passed {} s", self.seed, self.seconds)?;
        writeln!(f, "  checked: {:?}", self.counts)?;
        write!(f, "  fired: {:?}", self.fired)
    }
}
