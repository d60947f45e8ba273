//! Keeps a copy of the workload's raw keys through `tinykv-ctl watch`, which is repeatedly killed
//! and resumed from its position file (W1 to W3).
//!
//! The tool saves its position after it prints, so it may repeat changes after a kill.

use std::collections::BTreeSet;
use std::error::Error;
use std::os::unix::process::ExitStatusExt;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::Serialize;
use tinykv_checker::{Action, Operation, Outcome};
use tinykv_env::Prng;
use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::contents::{Contents, Line, abbreviate};
use super::ctl::Ctl;
use super::load::{History, PREFIX};

/// Timeout for the first position, and for catching up after the last fault.
const LIMIT: Duration = Duration::from_mins(1);
/// The life of the first process in those phases. Each later one lives twice as long.
const FIRST_LIFETIME: Duration = Duration::from_millis(250);
/// The tool's exit code if the cluster is unreachable.
const UNREACHABLE: i32 = 2;
/// The name of the position file in the tool's directory.
const POSITION_FILE: &str = "position";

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
    /// Number of keys in the copy.
    pub keys: u64,
}

/// The state of the writers when a copier stops.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Writers {
    /// They have stopped, so the copy must come to equal an export.
    Stopped,
    /// They continue, so the copy need only receive the writes so far.
    Running,
}

/// The task that restarts the process. Dropping it kills the process.
pub(super) struct Copier {
    history: Arc<History>,
    /// The time in `history` at which the first position had been saved.
    opened: u64,
    stop: oneshot::Sender<()>,
    task: JoinSet<Result<Mirror, Failure>>,
}

/// The copy, and the means to continue it.
struct Mirror {
    ctl: Ctl,
    contents: Contents,
    /// The key and value of every put that was received.
    puts: BTreeSet<(String, String)>,
    report: CopyReport,
}

impl Copier {
    /// Begins a new copy with the current values, and returns once the first position is saved.
    pub(super) async fn start(
        ctl: Ctl,
        history: &Arc<History>,
        mut random: Prng,
    ) -> Result<Copier, Failure> {
        let position_file = ctl.dir.join(POSITION_FILE);
        if position_file.exists() {
            std::fs::remove_file(&position_file)?;
        }
        let mut mirror = Mirror {
            ctl,
            contents: Contents::default(),
            puts: BTreeSet::new(),
            report: CopyReport::default(),
        };
        let begin = Instant::now();
        while !position_file.exists() {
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
        Ok(Copier {
            history: Arc::clone(history),
            opened: history.now(),
            stop,
            task,
        })
    }

    /// Waits until the copy has received every put and swap that was acknowledged since its start, and,
    /// without writers, until it equals an export.
    pub(super) async fn stop(mut self, writers: Writers) -> Result<CopyReport, Failure> {
        // A task that has already failed returns its error below.
        let _ = self.stop.send(());
        let mut mirror = self.task.join_next().await.expect("there is one task")??;
        let operations = self.history.operations();
        let watched = operations.iter().filter(|it| it.begin >= self.opened);
        let acknowledged: BTreeSet<_> = watched.filter_map(acknowledged_put).collect();
        let begin = Instant::now();
        while let Some(difference) = mirror.difference(&acknowledged, writers).await {
            if begin.elapsed() > LIMIT {
                return Err(difference.into());
            }
            mirror.watch_for(FIRST_LIFETIME + begin.elapsed()).await?;
        }
        let report = CopyReport {
            acknowledged: acknowledged.len() as u64,
            keys: mirror.contents.len() as u64,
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
        let line = format!("watch --prefix {PREFIX} --values --position-file {POSITION_FILE}");
        let mut child = self.ctl.command(&line)?.spawn()?;
        let mut pipe = child.stdout.take().expect("the output is piped");
        let kill = async {
            if timeout(life, child.wait()).await.is_err() {
                child.start_kill()?;
            }
            child.wait_with_output().await
        };
        let mut printed = Vec::new();
        let (output, _) = tokio::try_join!(kill, pipe.read_to_end(&mut printed))?;
        // The kill may cut the last line.
        let printed = String::from_utf8_lossy(&printed);
        let (lines, _) = printed.rsplit_once('\n').unwrap_or_default();
        for line in lines.lines() {
            let line: Line = serde_json::from_str(line)?;
            self.report.changes += 1;
            if let Some(value) = line.value.clone() {
                self.puts.insert((line.key.clone(), abbreviate(value)));
            }
            self.contents.apply(line)?;
        }
        match (output.status.signal(), output.status.code()) {
            (Some(signal), _) if signal == Signal::SIGKILL as i32 => Ok(true),
            (_, Some(UNREACHABLE)) => Ok(false),
            _ => Err(format!("W4: `watch` ended by itself: {output:?}").into()),
        }
    }

    /// Describes the first put that is missing, or the first difference from a new export.
    async fn difference(
        &self,
        acknowledged: &BTreeSet<(String, String)>,
        writers: Writers,
    ) -> Option<String> {
        if let Some(put) = acknowledged.difference(&self.puts).next() {
            return Some(format!("W1: the put {put:?} was never received"));
        } else if writers == Writers::Running {
            return None;
        }
        match Contents::export(&self.ctl, &format!("--raw --prefix {PREFIX}")).await {
            Ok(exported) => {
                let difference = exported.without_elements().difference(&self.contents)?;
                Some(format!("W2: {difference}"))
            }
            Err(problem) => Some(problem),
        }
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
