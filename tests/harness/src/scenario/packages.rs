//! Round-trips Debian's package index through `import` and `export` across many regions, and
//! compares it byte for byte. During the import, stores are killed and regions are split and moved.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde::Serialize;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep_until};

use crate::health::overview;
use crate::operator::split;
use crate::packages::Packages;
use crate::relocation::{move_to_free_store, transfer_to_follower};
use crate::{Cluster, Node};

use super::{start, wait};

/// Number of stores: one more than the replica count, so that a peer can always move.
const STORES: usize = 4;

/// Number of regions that the keys are split into.
const PARTS: usize = 12;

/// Downtime of a killed store.
const DOWNTIME: Duration = Duration::from_millis(700);

/// Timeout of one split, move or leader transfer.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

/// Timeout of an import or export.
const RUN_TIMEOUT: Duration = Duration::from_hours(1);

/// The results of the packages scenario.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PackagesReport {
    /// Number of records imported.
    pub records: u64,
    /// Total size of the imported lines, in bytes.
    pub bytes: u64,
    /// Number of distinct names, each exported once.
    pub names: u64,
    /// Number of regions at the end, including those that hold no package.
    pub regions: u64,
    /// Number of stores killed during the import.
    pub kills: u64,
    /// Number of splits during the import.
    pub splits: u64,
    /// Number of leader transfers during the import.
    pub transfers: u64,
    /// Number of peers moved during the import.
    pub moves: u64,
    /// Duration of the import, including the injected faults.
    pub import_seconds: f64,
    /// Duration of the export.
    pub export_seconds: f64,
}

/// Imports these packages under faults and exports them again.
///
/// # Errors
/// The export differs from the input, or a step did not complete.
pub async fn packages(binary: &Path, packages: &Packages) -> Result<PackagesReport, String> {
    let planned = Cluster::new(binary, 1, STORES).map_err(|error| error.to_string())?;
    let mut cluster = start(planned).await?;
    let done = run(&mut cluster, packages).await;
    done.map_err(|problem| format!("{problem}\n{}", cluster.logs()))
}

async fn run(cluster: &mut Cluster, packages: &Packages) -> Result<PackagesReport, String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let exported = dir.path().join("out.tsv");
    let lines = packages.tsv();
    let mut report = PackagesReport {
        records: packages.len() as u64,
        bytes: lines.len() as u64,
        ..PackagesReport::default()
    };
    let begin = Instant::now();
    let mut import = ctl(cluster, &["import", "--resend"])?;
    let mut stdin = import.stdin.take().ok_or("the import reads nothing")?;
    let borders = packages.split_keys(PARTS);
    // Feed one portion per round, so that the import is active during every round.
    let portion = lines.len().div_ceil(borders.len().max(1)).max(1);
    let mut portions = lines.chunks(portion);
    for (round, border) in borders.iter().enumerate() {
        let portion = portions.next().unwrap_or_default();
        let (written, disturbed) = tokio::join!(
            stdin.write_all(portion),
            inject_faults(cluster, round, border, &mut report)
        );
        disturbed?;
        written.map_err(|error| format!("the import ended early: {error}"))?;
    }
    drop(stdin);
    wait_for_success(import, "import").await?;
    report.import_seconds = begin.elapsed().as_secs_f64();

    wait(cluster).await?;
    let whole = overview(&cluster.placements()).await;
    report.regions = whole.map_or(0, |whole| whole.regions_total);
    let begin = Instant::now();
    let export = ctl(cluster, &["export", "--file", &exported.to_string_lossy()])?;
    wait_for_success(export, "export").await?;
    report.export_seconds = begin.elapsed().as_secs_f64();
    let found = std::fs::read(&exported).map_err(|error| error.to_string())?;
    let expected = packages.expected_export();
    report.names = expected.iter().filter(|byte| **byte == b'\n').count() as u64;
    compare(&found, &expected)?;
    Ok(report)
}

/// Kills and restarts a store, then splits a region, transfers its leadership and moves one of its
/// peers.
async fn inject_faults(
    cluster: &mut Cluster,
    round: usize,
    border: &str,
    report: &mut PackagesReport,
) -> Result<(), String> {
    let node = Node::Store(round % STORES);
    cluster.kill(node).map_err(|error| error.to_string())?;
    report.kills += 1;
    sleep_until(Instant::now() + DOWNTIME).await;
    cluster.start(node).map_err(|error| error.to_string())?;
    wait(cluster).await?;

    let placements = cluster.placements();
    split(&placements, &[border], REQUEST_TIMEOUT).await?;
    report.splits += 1;
    let leader = transfer_to_follower(&placements, border, REQUEST_TIMEOUT).await?;
    report.transfers += 1;
    move_to_free_store(&placements, border, Some(leader), REQUEST_TIMEOUT).await?;
    report.moves += 1;
    Ok(())
}

/// Starts the command-line tool with these arguments.
pub(super) fn ctl(cluster: &Cluster, arguments: &[&str]) -> Result<Child, String> {
    Command::new(cluster.binary())
        .args(["-u", &cluster.placements().join(",")])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| error.to_string())
}

/// Waits for `child` to exit, and returns an error unless it succeeds.
pub(super) async fn wait_for_success(child: Child, what: &str) -> Result<(), String> {
    let output = tokio::time::timeout(RUN_TIMEOUT, child.wait_with_output()).await;
    let output = output.map_err(|_| format!("{what} did not end"))?;
    let output = output.map_err(|error| error.to_string())?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!(
            "{what} ended with {}: {}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        ))
    }
}

/// Compares the export with the expected output, and reports the first line that differs.
pub(super) fn compare(found: &[u8], expected: &[u8]) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    let lines = |bytes: &[u8]| bytes.split(|byte| *byte == b'\n').count();
    let mut pairs = found
        .split(|byte| *byte == b'\n')
        .zip(expected.split(|byte| *byte == b'\n'));
    let differ = pairs.find(|(found, expected)| found != expected);
    let shown = |line: &[u8]| line[..line.len().min(200)].escape_ascii().to_string();
    let (found_line, expected_line) = differ.map_or_else(
        || ("the end".to_owned(), "the end".to_owned()),
        |(found, expected)| (shown(found), shown(expected)),
    );
    Err(format!(
        "{} lines came out, {} went in; the first that differs is\n{found_line}\nnot\n{expected_line}",
        lines(found),
        lines(expected)
    ))
}
