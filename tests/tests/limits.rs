//! Tests processes that lack a resource: file descriptors, a writable log, or a terminal. The submodules
//! test those with little memory.

mod cases;
mod costs;
mod rpcs;
mod site;

use std::fs::File;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tinykv_harness::health::wait_until_replicated;
use tinykv_harness::scenario::{Descriptors, DescriptorsReport, descriptors};
use tinykv_harness::{Placements, free_ports};

use crate::{TIME_LIMIT, binary, playground_offset, within_limit};

/// Maximum time that the idle clients stay connected.
const HOLD: Duration = Duration::from_secs(10);

fn check(report: &DescriptorsReport) {
    println!("{report:?}");
    assert!(report.acknowledged > 1_000, "{report:?}");
    assert!(report.connections >= 1_800, "{report:?}");
}

#[test]
fn clients_that_take_every_connection_harm_no_store() {
    let soft = descriptors(binary(), Descriptors::SoftLimit, 4_000, 16, HOLD);
    check(&within_limit(soft));
}

#[test]
fn stores_without_a_free_descriptor_lose_nothing() {
    let used_up = descriptors(binary(), Descriptors::UsedUp, 4_000, 16, HOLD);
    check(&within_limit(used_up));
}

/// Runs a store that must fail to start, and returns its error message.
fn refused(limit: u64, arguments: &[&str]) -> String {
    let dir = tempfile::tempdir().expect("temp dir");
    let script = format!("ulimit -n {limit} && exec \"$0\" \"$@\"");
    let mut command = Command::new("sh");
    command.args(["-c", &script]).arg(binary());
    command.args(["role-store", "--log-level", "error", "--data-dir"]);
    command.arg(dir.path().join("data")).args(arguments);
    let Output { status, stderr, .. } = command.output().expect("sh runs");
    let text = String::from_utf8_lossy(&stderr).into_owned();
    assert_eq!(status.code(), Some(2), "{text}");
    assert_eq!(text.lines().count(), 1, "one sentence: {text}");
    text
}

#[test]
fn a_store_names_missing_resources_at_startup() {
    let sentence = refused(100, &[]);
    assert!(sentence.contains("at least 160 are needed"), "{sentence}");
    let sentence = refused(1_000, &["--log-file", "/tmp"]);
    assert!(sentence.contains("--log-file /tmp"), "{sentence}");
    let sentence = refused(1_000, &["--memory", "32MiB"]);
    assert!(sentence.contains("--memory of 32 MiB"), "{sentence}");
}

#[test]
fn an_endless_input_is_refused_before_any_connection() {
    let sentence = refused(1_000, &["--config", "/dev/zero"]);
    assert!(sentence.contains("larger than 4 MiB"), "{sentence}");
    let unused_address = format!("127.0.0.1:{}", free_ports(1).expect("a port")[0]);
    for (line, reason) in [
        ("put key", "more than 8388608 bytes"),
        ("region split --file -", "more than 67108864 bytes"),
        ("get key --tls-ca /dev/zero", "larger than 4 MiB"),
    ] {
        let mut command = Command::new(binary());
        command.args(["-u", &unused_address]).args(line.split(' '));
        command.stdin(File::open("/dev/zero").expect("it exists"));
        let Output { status, stderr, .. } = command.output().expect("it runs");
        let text = String::from_utf8_lossy(&stderr);
        assert!(!status.success() && text.contains(reason), "{line}: {text}");
    }
}

/// A running playground. Dropping it stops the playground, which stops its children.
struct Playground(Child);

impl Playground {
    fn stop(&mut self) -> Option<i32> {
        if let Ok(None) = self.0.try_wait() {
            // This also runs in `drop`, which cannot report an error.
            let _ = kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM);
        }
        self.0.wait().ok()?.code()
    }
}

impl Drop for Playground {
    fn drop(&mut self) {
        self.stop();
    }
}

#[test]
fn a_playground_keeps_running_without_its_terminal() {
    let offset = playground_offset();
    let mut command = Command::new(binary());
    command.args(["playground", "--stores", "1", "--port-offset"]);
    command
        .arg(offset.to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut playground = Playground(command.spawn().expect("starts"));
    drop((playground.0.stdout.take(), playground.0.stderr.take()));
    let placement = [format!("127.0.0.1:{}", 2379 + offset)];
    within_limit(wait_until_replicated(
        &Placements::new(&placement),
        1,
        TIME_LIMIT,
    ));
    assert_eq!(playground.stop(), Some(0), "it stops in order");
}
