//! The operator's tasks. Each follows the manual, amid faults, and repeats a command that fails.

use std::time::Duration;

use tinykv_process::version::CLUSTER_VERSION_MAX;
use tokio::time::timeout;

use super::Run;
use super::sites::{WIDE_RULE, backup_schedule, new_key};
use crate::chaos::REPLICATION_TIMEOUT;
use crate::chaos::copier::Writers;
use crate::chaos::ctl::{Ctl, repeat};
use crate::chaos::fleet::STORES;
use crate::chaos::load::Load;
use crate::chaos::nemesis::Severity;
use crate::health::{overview, wait_until_healthy};
use crate::{Node, scenario};

/// The operator works through the list of tasks once in this time, and at least once in a run.
const CYCLE_TIME: Duration = Duration::from_mins(15);

/// A standby whose data is older than this is not ready for a switch.
const CUT_AGE_MS_MAX: u64 = 15_000;

/// The command that a standby's error recommends after a gap.
const RELOAD: &str = "standby reload";

#[derive(Clone, Copy, Debug)]
enum Task {
    RotateKeys,
    RotateCertificates,
    DrainAtPrimary,
    DrainAtStandby,
    SwitchOver,
}

const CYCLE: [Task; 6] = [
    Task::RotateKeys,
    Task::RotateCertificates,
    Task::DrainAtPrimary,
    Task::DrainAtStandby,
    Task::SwitchOver,
    Task::SwitchOver,
];

impl Run<'_> {
    /// Upgrades both sites, and then spreads the tasks over the run's time, in a random order.
    pub(super) async fn operate(&mut self) -> Result<(), String> {
        let cycles = (self.options.time.as_secs() / CYCLE_TIME.as_secs()).max(1);
        let mut tasks = CYCLE.repeat(cycles as usize);
        let share = self.options.time / (tasks.len() as u32 + 2);

        // The older release has known faults, so it meets only mild ones.
        self.strike_until(share / 2, Severity::Mild).await?;
        self.upgrade().await?;
        for number in 2..tasks.len() as u32 + 2 {
            self.strike_until(share * number, Severity::Severe).await?;
            let task = tasks.swap_remove(self.random.below(tasks.len() as u64) as usize);
            self.log(&format!("{task:?}"));
            let done = match task {
                Task::RotateKeys => self.rotate_keys().await,
                Task::RotateCertificates => self.rotate_certificates().await,
                Task::DrainAtPrimary => self.drain(self.sites.primary).await,
                Task::DrainAtStandby => self.drain(self.sites.standby()).await,
                Task::SwitchOver => Box::pin(self.switch_under_load()).await,
            };
            done.map_err(|problem| format!("{task:?}: {problem}"))?;
        }
        self.strike_until(self.options.time, Severity::Severe).await
    }

    /// Strikes at least once, and until the run has lasted for `time`.
    async fn strike_until(&mut self, time: Duration, severity: Severity) -> Result<(), String> {
        loop {
            self.strike(severity).await?;
            if self.began.elapsed() >= time {
                return Ok(());
            }
        }
    }

    /// Upgrades the standby and then the primary, with faults while their releases are mixed.
    async fn upgrade(&mut self) -> Result<(), String> {
        self.sites.operator_program = self.sites.new_program.clone();
        for site in [self.sites.standby(), self.sites.primary] {
            self.log(&format!("upgrading site {}", site + 1));
            let mut nodes = self.sites.fleets[site].cluster.nodes();
            while !nodes.is_empty() {
                let node = nodes.swap_remove(self.random.below(nodes.len() as u64) as usize);
                self.await_ready(site).await?;
                let cluster = &mut self.sites.fleets[site].cluster;
                let stopped = scenario::stop(cluster, node).await;
                stopped.map_err(|problem| format!("{node:?}: {problem}"))?;
                cluster.set_program(node, &self.sites.new_program);
                cluster.start(node).map_err(|error| error.to_string())?;
                if nodes.len() % 3 == 2 {
                    self.strike(Severity::Mild).await?;
                }
            }
            let raise = format!("config set cluster_version {CLUSTER_VERSION_MAX}");
            self.amid_faults(self.sites.operator(site).until_done(raise))
                .await?;
            self.count("upgrades");
        }

        // The primary keeps its schedule of the older release, and the standby gets one of the new.
        let standby = self.sites.standby();
        let schedule = self
            .sites
            .operator(standby)
            .until_done(backup_schedule(standby));
        schedule.await.map(drop)
    }

    /// Appends a key, and then moves it first. Older files still need the others.
    async fn rotate_keys(&mut self) -> Result<(), String> {
        let mut keys = self.sites.read_keys()?;
        keys.push(new_key(&mut self.random));
        self.sites.write_keys(&keys)?;
        self.strike(Severity::Severe).await?;
        keys.rotate_right(1);
        self.sites.write_keys(&keys)?;
        self.count("key_rotations");
        Ok(())
    }

    /// Replaces the authority and all certificates.
    async fn rotate_certificates(&mut self) -> Result<(), String> {
        let ctl = self.sites.operator(self.sites.primary);
        ctl.run("cert rotate").await?;
        self.strike(Severity::Severe).await?;

        // A process that starts between the writes of a certificate and its key would exit.
        for site in 0..self.sites.fleets.len() {
            self.await_ready(site).await?;
        }
        for name in ["process", "admin", "app"] {
            ctl.run(&format!("cert issue {name} --replace")).await?;
        }
        self.strike(Severity::Severe).await?;
        ctl.run("cert retire").await?;
        self.count("certificate_rotations");
        Ok(())
    }

    /// Drains a store, and starts a new one on its host.
    async fn drain(&mut self, site: usize) -> Result<(), String> {
        let node = Node::Store(self.random.below(STORES as u64) as usize);
        let ctl = self.sites.operator(site);
        let address = self.sites.fleets[site].cluster.address(node).to_owned();
        let narrow_rule = WIDE_RULE.replace("--replicas 5", "--replicas 3");
        ctl.clone().until_done(narrow_rule).await?;

        self.leaving = Some((site, node));
        let line = format!("store drain {address} --wait");
        self.amid_faults(ctl.clone().until_done(line)).await?;
        let cluster = &mut self.sites.fleets[site].cluster;
        let ended = timeout(REPLICATION_TIMEOUT, cluster.wait_for_exit(node)).await;
        let ended = ended.map_err(|_| format!("the drained {node:?} has not exited"))?;
        ended
            .and_then(|_| std::fs::remove_dir_all(cluster.data_dir(node)))
            .and_then(|()| cluster.start(node))
            .map_err(|error| error.to_string())?;
        self.leaving = None;

        self.await_ready(site).await?;
        ctl.until_done(WIDE_RULE).await?;
        self.count("drains");
        Ok(())
    }

    /// Switches to the standby while clients write to both sites.
    async fn switch_under_load(&mut self) -> Result<(), String> {
        self.await_space().await?;
        self.await_standby().await?;
        self.stop_residents(Writers::Running).await?;

        // Both loads share one history, which is linearizable only if the sites never serve together.
        let next = self.sites.application(self.sites.standby())?;
        let load = Load::start(&next.placements, self.history, &mut self.random);
        let old_load = self.load.replace(load).expect("the load runs");
        self.amid_faults(self.switch()).await?;
        self.on_switch();
        old_load.finish().await?;

        // The transactions that the switch interrupted are resolved at the new primary.
        let application = self.application.as_ref().expect("the application runs");
        application.move_to(next);
        self.stop_round().await?;
        self.start_checkers().await
    }

    /// Returns the commands of a planned switch. Each is repeated until its site has the new role.
    pub(super) fn switch(&self) -> impl Future<Output = Result<(), String>> + use<> {
        let [old, new] =
            [self.sites.primary, self.sites.standby()].map(|it| self.sites.operator(it));
        let archive = format!("archive-{}", self.sites.archive + 1);
        async move {
            repeat(|| change_role(&old, "archive switch-over --yes", "standby")).await?;
            let promote = format!("standby promote --archive {archive} --yes");
            repeat(|| async {
                let promoted = change_role(&new, &promote, "primary").await;
                // A gap may have begun since the standby was found ready.
                if promoted.as_ref().is_err_and(|it| it.contains(RELOAD)) {
                    new.run(&format!("{RELOAD} --yes")).await?;
                }
                promoted
            })
            .await?;
            let follow = format!("standby follow {archive} --wait");
            old.until_done(follow).await.map(drop)
        }
    }

    /// Records the new roles.
    pub(super) fn on_switch(&mut self) {
        self.sites.primary = self.sites.standby();
        self.sites.archive += 1;
        self.count("switches");
    }

    /// Waits until the standby could be promoted. Loads it again if a full disk has caused a gap.
    pub(super) async fn await_standby(&mut self) -> Result<(), String> {
        let ctl = self.sites.operator(self.sites.standby());
        let (needs_reload, is_ready) = (
            |it: &serde_json::Value| it["error"].as_str().is_some_and(|it| it.contains(RELOAD)),
            |it: &serde_json::Value| {
                it["can_promote"] == true && it["cut_age_ms"].as_u64() < Some(CUT_AGE_MS_MAX)
            },
        );
        loop {
            let status = repeat(|| async {
                let status = ctl.state("standby status").await?;
                if is_ready(&status) || needs_reload(&status) {
                    Ok(status)
                } else {
                    Err(format!("the standby is not ready: {status}"))
                }
            })
            .await?;
            if is_ready(&status) {
                return Ok(());
            }
            self.log(&format!("reloading the standby: {}", status["error"]));
            ctl.clone().until_done(format!("{RELOAD} --yes")).await?;
            self.count("standby_reloads");
        }
    }

    /// Waits until no store of the primary is out of space. A gap during a switch-over would end it.
    async fn await_space(&self) -> Result<(), String> {
        let placements = self.sites.operator(self.sites.primary).placements;
        repeat(|| async {
            let whole = overview(&placements).await.ok_or("placement is silent")?;
            let mut running = whole.stores.iter().filter(|it| it.state == "up");
            match running.find(|it| it.is_out_of_space) {
                Some(full) => Err(format!("{:?} is out of space", full.store)),
                None => Ok(()),
            }
        })
        .await
    }

    /// Waits until all processes of a site are ready.
    async fn await_ready(&self, site: usize) -> Result<(), String> {
        let cluster = &self.sites.fleets[site].cluster;
        for node in cluster.nodes() {
            wait_until_healthy(cluster.address(node), REPLICATION_TIMEOUT).await?;
        }
        Ok(())
    }
}

/// Runs a command once. Its failure does not count if the site has `role` afterwards.
async fn change_role(ctl: &Ctl, line: &str, role: &str) -> Result<(), String> {
    let Err(problem) = ctl.run(line).await else {
        return Ok(());
    };
    let status = ctl.state("archive status").await?;
    (status["role"] == role).ok_or(problem)
}
