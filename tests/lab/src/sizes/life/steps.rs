//! The cluster, and the steps of its life.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tinykv_env::OsEnv;
use tinykv_harness::health::{overview, wait_until_healthy};
use tinykv_harness::{Cluster, ControlGroup, Node, Site, http};
use tinykv_proto::placement::OverviewResponse;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::MEMORY_BYTES;
use super::data::{DELETED_PREFIX, FILE_FORMAT, Load, PREFIXES, Records};
use super::meter::{Cost, Meter};
use crate::program::require;
use crate::sizes::Outcome;
use crate::sizes::stores::{processes, settle};

/// The stores at the start. One more is added.
const STORES: usize = 3;

/// Timeout of a step, and of a call of the load.
const STEP_TIME_MAX: Duration = Duration::from_hours(1);
const CALL_TIME_MAX: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Regions have stopped moving once there was no operator for this long.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// A prefix has left the disk once this much of it is gone.
const GONE_PERCENT: u64 = 75;

/// The stores have merged an import's tables once those below this size hold at most this share of the data.
const SMALL_TABLE_BYTES: u64 = 8 << 20;
const SMALL_TABLES_PERCENT: u64 = 10;

/// The names of the imported file and of the backups' directory, beside the logs.
const FILE: &str = "records.tsv";
const BACKUPS: &str = "backups";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Import,
    Restart,
    AddStore,
    Drain,
    BackUp,
    Verify,
    DeletePrefix,
    RestorePrefix,
    Status,
    Dashboard,
}

/// A cluster under light load. The groups come last, because their processes must have exited.
pub(super) struct Life {
    load: Load,
    cluster: Cluster,
    meter: Meter,
    records: Records,
    bytes: u64,
    /// The checksum of the prefix before its deletion.
    checksum: Vec<u8>,
    /// One for each process, and the last for `tinykv-ctl`.
    groups: Vec<ControlGroup>,
}

impl Step {
    pub(super) const ALL: [Step; 10] = [
        Step::Import,
        Step::Restart,
        Step::AddStore,
        Step::Drain,
        Step::BackUp,
        Step::Verify,
        Step::DeletePrefix,
        Step::RestorePrefix,
        Step::Status,
        Step::Dashboard,
    ];

    /// Returns whether the step's job is the same at any size.
    pub(super) fn is_quick(self) -> bool {
        matches!(self, Step::Restart | Step::Status | Step::Dashboard)
    }
}

impl Life {
    /// Writes the file, and starts an empty cluster and the load.
    pub(super) async fn start(ctl: &Path, bytes: u64) -> Outcome<Life> {
        let group = |at| ControlGroup::with_memory(&format!("tinykv-life-{at}"), MEMORY_BYTES);
        let groups: Vec<_> = (0..STORES + 3).map(group).collect::<Result<_, _>>()?;
        let mut cluster = Cluster::new(ctl, 1, STORES + 1)?;
        for (node, group) in cluster.nodes().into_iter().zip(&groups) {
            cluster.site(node).control_group = Some(group.procs_file());
        }
        let records = Records::with_bytes(bytes);
        records.write(&cluster.log_dir().join(FILE))?;
        let store_dirs = (0..=STORES).map(|it| cluster.data_dir(Node::Store(it)).to_owned());
        let meter = Meter {
            process_lists: groups.iter().map(ControlGroup::procs_file).collect(),
            store_dirs: store_dirs.collect(),
            free_bytes: OsEnv::shared().available_space(cluster.log_dir())?,
        };
        cluster.start_stores(1);
        cluster.json("config set replica_count 1");
        cluster.start_stores(STORES);
        Ok(Life {
            load: Load::start(&cluster.placements().raw_client(CALL_TIME_MAX), records),
            cluster,
            meter,
            records,
            bytes,
            checksum: Vec::new(),
            groups,
        })
    }

    /// Runs a step, waits for the cluster to come to rest, and checks the result.
    pub(super) async fn measure(&mut self, step: Step) -> Outcome<Cost> {
        self.load.take_longest_wait().await?;
        let meter = self.meter.clone();
        let work = async {
            let began = Instant::now();
            timeout(STEP_TIME_MAX, Box::pin(self.run(step))).await??;
            let time = began.elapsed();
            if step == Step::Import {
                timeout(STEP_TIME_MAX, self.await_merged_tables()).await?;
            }
            if !step.is_quick() {
                timeout(STEP_TIME_MAX, self.await_rest()).await??;
            }
            Ok(time)
        };
        let (time, cost) = meter.during(work).await?;
        let longest_wait = self.load.take_longest_wait().await?;
        self.check(step).await?;
        Ok(Cost {
            time,
            longest_wait,
            ..cost
        })
    }

    pub(super) fn logs(&self) -> String {
        self.cluster.logs()
    }

    async fn run(&mut self, step: Step) -> Outcome {
        let line = match step {
            Step::Restart => return self.restart().await,
            Step::AddStore => return self.add_store().await,
            Step::DeletePrefix => return self.delete_prefix().await,
            Step::Dashboard => return self.open_dashboard().await,
            Step::Import => format!("import {FILE} {FILE_FORMAT}"),
            Step::Drain => format!("store drain {} --wait", self.cluster.stores()[0]),
            Step::BackUp => format!("backup create {BACKUPS} --wait"),
            Step::Verify => format!("backup verify {BACKUPS}"),
            Step::RestorePrefix => format!("restore {BACKUPS} --prefix {DELETED_PREFIX}"),
            Step::Status => "status".to_owned(),
        };
        self.ctl(&line).await.map(drop)
    }

    /// Checks the result of a step, and removes what it has left behind.
    async fn check(&mut self, step: Step) -> Outcome {
        let checksum = format!("checksum --prefix {DELETED_PREFIX}");
        match step {
            Step::Import => {
                let file = self.cluster.log_dir().join(FILE);
                self.meter.free_bytes += file.metadata()?.len();
                std::fs::remove_file(file)?;
                self.checksum = self.ctl(&checksum).await?;
            }
            Step::Drain => {
                timeout(CALL_TIME_MAX, self.cluster.wait_for_exit(Node::Store(0))).await??;
                std::fs::remove_dir_all(self.cluster.data_dir(Node::Store(0)))?;
            }
            Step::RestorePrefix => {
                let is_equal = self.ctl(&checksum).await? == self.checksum;
                require(is_equal, "the restored prefix is as it was imported")?;
                let client = self.cluster.placements().raw_client(STEP_TIME_MAX);
                let keys = client.count_prefix("data/").await?;
                require(keys >= self.records.count, "no record is missing")?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Kills a store, and waits until all its regions serve again.
    async fn restart(&mut self) -> Outcome {
        self.cluster.kill(Node::Store(0))?;
        self.cluster.start(Node::Store(0))?;
        Ok(wait_until_healthy(&self.cluster.stores()[0], STEP_TIME_MAX).await?)
    }

    /// Starts a store, and waits until the regions have stopped moving.
    async fn add_store(&mut self) -> Outcome {
        self.cluster.start(Node::Store(STORES))?;
        loop {
            let whole = self.overview().await?;
            if whole.stores.iter().filter(|it| it.regions > 0).count() > STORES {
                return self.await_no_operators().await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Deletes the prefix, and waits until the stores have returned its space.
    async fn delete_prefix(&mut self) -> Outcome {
        let table_bytes = || self.meter.table_sizes().sum::<u64>();
        let goal = table_bytes() - self.bytes / PREFIXES * GONE_PERCENT / 100;
        self.ctl(&format!("del --yes --prefix {DELETED_PREFIX}"))
            .await?;
        while table_bytes() > goal {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Fetches the page, and the first state that it would show.
    async fn open_dashboard(&self) -> Outcome {
        let address = self.cluster.address(Node::Placement(0));
        http::get(address, "/dashboard").await?;
        let event = http::get(address, "/dashboard/events").await?;
        if event.contains("\"stores\"") {
            return Ok(());
        }
        Err("the dashboard sent no state".into())
    }

    /// Waits until the stores have merged the small tables of the import. They begin after two minutes, so
    /// this cost would otherwise count for whichever step runs then, and that depends on the size.
    async fn await_merged_tables(&self) {
        let goal = self.bytes * SMALL_TABLES_PERCENT / 100;
        let is_small = |bytes: &u64| *bytes < SMALL_TABLE_BYTES;
        while self.meter.table_sizes().filter(is_small).sum::<u64>() > goal {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until no region moves and the stores hardly write.
    async fn await_rest(&self) -> Outcome {
        self.await_no_operators().await?;
        let mut stores = processes(&self.cluster);
        // A drained store may exit at any time.
        stores.retain(|it| self.cluster.process_id(Node::Store(0)) != Some(*it));
        settle(&stores).await
    }

    async fn await_no_operators(&self) -> Outcome {
        let mut seen_at = Instant::now();
        while seen_at.elapsed() < QUIET_TIME {
            if !self.overview().await?.operators.is_empty() {
                seen_at = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn overview(&self) -> Outcome<OverviewResponse> {
        let whole = overview(&self.cluster.placements()).await;
        Ok(whole.ok_or("placement does not answer")?)
    }

    /// Runs `tinykv-ctl` in its control group, and returns its output.
    async fn ctl(&self, line: &str) -> Outcome<Vec<u8>> {
        let mut command = Command::new(self.cluster.binary());
        command
            .args(["-u", &self.cluster.placements().join(","), "-o", "json"])
            .args(line.split(' '))
            .current_dir(self.cluster.log_dir())
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let site = Site {
            control_group: self.groups.last().map(ControlGroup::procs_file),
            ..Site::default()
        };
        site.prepare(command.as_std_mut())?;
        let output = command.output().await?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let [printed, errors] =
            [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        Err(format!("`{line}`: {}: {errors}{printed}", output.status).into())
    }
}
