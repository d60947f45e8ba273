//! Keeps a copy of the workload's raw keys through `tinykv-ctl watch`, which is repeatedly killed
//! and resumed from its position file (W1 to W3).
//!
//! The tool saves its position after it prints, so it may repeat changes after a kill.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tinykv_checker::{Action, Operation, Outcome};
use tinykv_env::Prng;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::load::PREFIX;
use crate::{Cluster, Site};

/// Timeout for the first position, and for catching up after the last fault.
const LIMIT: Duration = Duration::from_secs(60);
/// The life of the first process in those phases. Each later one lives twice as long.
const FIRST_LIFETIME: Duration = Duration::from_millis(250);
/// The tool's exit code if the cluster is unreachable.
const UNREACHABLE: i32 = 2;

type Failure = Box<dyn Error + Send + Sync>;

/// The counts of a copy that passed its checks.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct CopyReport {
    /// Number of times that the process was killed at a random moment.
    pub kills: u64,
    /// Number of changes received, including repeated ones.
    pub changes: u64,
    /// Number of acknowledged puts and swaps, all of which were received.
    pub acknowledged: u64,
    /// Number of keys in the copy and in the export.
    pub keys: u64,
}

/// The task that restarts the process. Dropping it kills the process.
pub(super) struct Copier {
    stop: oneshot::Sender<()>,
    task: JoinSet<Result<Mirror, Failure>>,
}

/// The copy, and the means to continue it.
struct Mirror {
    binary: PathBuf,
    placements: String,
    position_file: PathBuf,
    values: BTreeMap<String, String>,
    /// The key and value of every put that was received.
    puts: BTreeSet<(String, String)>,
    report: CopyReport,
}

/// A line of `watch` or `export`. A delete has no value.
#[derive(Deserialize)]
struct Line {
    key: String,
    value: Option<String>,
}

impl Copier {
    /// Returns once the first position is saved. The prefix must have no keys until then.
    pub(super) async fn start(cluster: &Cluster, mut random: Prng) -> Result<Copier, Failure> {
        let mut mirror = Mirror {
            binary: cluster.binary().to_owned(),
            placements: cluster.placements().join(","),
            position_file: cluster.log_dir().join("position"),
            values: BTreeMap::new(),
            puts: BTreeSet::new(),
            report: CopyReport::default(),
        };
        let begin = Instant::now();
        while !mirror.position_file.exists() {
            if begin.elapsed() > LIMIT {
                return Err(format!("`watch` saved no position within {LIMIT:?}").into());
            }
            mirror.watch_for(FIRST_LIFETIME + begin.elapsed()).await?;
        }
        let (stop, mut stopped) = oneshot::channel();
        let mut task = JoinSet::new();
        task.spawn(async move {
            while stopped.try_recv().is_err() {
                let life = Duration::from_millis(random.between(10, 2_000));
                let was_killed = mirror.watch_for(life).await?;
                mirror.report.kills += u64::from(was_killed);
            }
            Ok(mirror)
        });
        Ok(Copier { stop, task })
    }

    /// Waits until the copy equals an export and has received every acknowledged put and swap.
    pub(super) async fn stop(mut self, history: &[Operation]) -> Result<CopyReport, Failure> {
        // A task that has already failed returns its error below.
        let _ = self.stop.send(());
        let mut mirror = self.task.join_next().await.expect("there is one task")??;
        let acknowledged: BTreeSet<_> = history.iter().filter_map(acknowledged_put).collect();
        let begin = Instant::now();
        while let Some(difference) = mirror.difference(&acknowledged).await? {
            if begin.elapsed() > LIMIT {
                return Err(difference.into());
            }
            mirror.watch_for(FIRST_LIFETIME + begin.elapsed()).await?;
        }
        let report = CopyReport {
            acknowledged: acknowledged.len() as u64,
            keys: mirror.values.len() as u64,
            ..mirror.report
        };
        if [report.kills, report.acknowledged, report.keys].contains(&0) {
            Err(format!("the copy checked nothing: {report:?}").into())
        } else {
            Ok(report)
        }
    }
}

impl Mirror {
    /// Runs the process for `life`, kills it, and applies its output. Returns `false` if it exited
    /// earlier because the cluster was unreachable.
    async fn watch_for(&mut self, life: Duration) -> Result<bool, Failure> {
        let mut command = self.ctl()?;
        command.args(["-o", "json", "watch", "--prefix", PREFIX, "--position-file"]);
        let mut child = command.arg(&self.position_file).spawn()?;
        let mut pipe = child.stdout.take().expect("the output is piped");
        let kill = async {
            if timeout(life, child.wait()).await.is_err() {
                child.start_kill()?;
            }
            child.wait_with_output().await
        };
        let mut printed = String::new();
        let (output, _) = tokio::try_join!(kill, pipe.read_to_string(&mut printed))?;
        // The kill may cut the last line.
        let (lines, _) = printed.rsplit_once('\n').unwrap_or_default();
        for line in lines.lines() {
            self.apply(serde_json::from_str(line)?);
        }
        match (output.status.signal(), output.status.code()) {
            (Some(libc::SIGKILL), _) => Ok(true),
            (_, Some(UNREACHABLE)) => Ok(false),
            _ => Err(format!("W4: `watch` ended by itself: {output:?}").into()),
        }
    }

    fn apply(&mut self, Line { key, value }: Line) {
        self.report.changes += 1;
        match value {
            Some(value) => {
                self.puts.insert((key.clone(), value.clone()));
                self.values.insert(key, value)
            }
            None => self.values.remove(&key),
        };
    }

    /// Describes the first put that is missing, or the first difference from a new export.
    async fn difference(
        &self,
        acknowledged: &BTreeSet<(String, String)>,
    ) -> Result<Option<String>, Failure> {
        if let Some(put) = acknowledged.difference(&self.puts).next() {
            return Ok(Some(format!("W1: the put {put:?} was never received")));
        }
        let mut command = self.ctl()?;
        command.args(["export", "--records", "jsonl", "--prefix", PREFIX]);
        let output = command.output().await?;
        if !output.status.success() {
            return Ok(Some(format!("the export failed: {output:?}")));
        }
        let mut exported = BTreeMap::new();
        for line in serde_json::Deserializer::from_slice(&output.stdout).into_iter() {
            let Line { key, value } = line?;
            exported.insert(key, value.ok_or("an exported key has no value")?);
        }
        Ok(exported.keys().chain(self.values.keys()).find_map(|key| {
            let (copied, stored) = (self.values.get(key), exported.get(key));
            (copied != stored).then(|| format!("W2: {key} is {stored:?}, its copy {copied:?}"))
        }))
    }

    fn ctl(&self) -> std::io::Result<Command> {
        let mut command = Command::new(&self.binary);
        command
            .args(["-u", &self.placements])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        Site::default().prepare(command.as_std_mut())?;
        Ok(command)
    }
}

fn acknowledged_put(operation: &Operation) -> Option<(String, String)> {
    match (&operation.action, &operation.outcome) {
        (Action::Put(new), Outcome::Done)
        | (Action::CompareAndSwap { new, .. }, Outcome::Swapped { swapped: true, .. }) => {
            Some((operation.key.clone(), new.clone()))
        }
        _ => None,
    }
}
