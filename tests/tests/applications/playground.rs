//! `tinykv_client::testing`, and the playground's flags behind it.

use std::assert_matches;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tinykv_client::testing::{Playground, PlaygroundError, PlaygroundOptions};
use tinykv_harness::free_ports;

use super::{Outcome, PATIENCE};

/// Set for the copy of this program that plays a test which is killed.
const VICTIM: &str = "TINYKV_TEST_VICTIM";

#[test]
fn parallel_playgrounds_are_separate_and_keep_their_data_over_a_restart() {
    let test = || -> Outcome<(Playground, Vec<String>)> {
        let playground = Playground::start()?;
        let client = playground.builder().deadline(PATIENCE).connect_blocking()?;
        assert_eq!(client.increment("visits", 1)?, 1);
        let mut addresses = playground.redis_addresses().to_vec();
        playground.kill_store(0)?;
        assert!(TcpStream::connect(&addresses[0]).is_err());
        playground.restart_store(0)?;
        assert_eq!(client.increment("visits", 1)?, 2);
        assert!(playground.kill_store(1).is_err());
        addresses.push(playground.placement().to_owned());
        Ok((playground, addresses))
    };
    let started = std::thread::scope(|scope| {
        let tests = [(); 3].map(|()| scope.spawn(|| test().expect("it passes")));
        tests.map(|it| it.join().expect("no panic"))
    });
    let addresses = BTreeSet::from_iter(started.iter().flat_map(|it| it.1.clone()));
    assert_eq!(addresses.len(), 6);
    assert!(addresses.iter().all(|it| TcpStream::connect(it).is_ok()));
}

#[test]
fn a_playground_leaves_nothing_behind_even_if_its_test_is_killed() -> Outcome {
    if std::env::var_os(VICTIM).is_some() {
        drop(Playground::start()?);
        assert_eq!(std::env::temp_dir().read_dir()?.count(), 0);
        let _playground = Playground::start()?;
        println!("started");
        std::io::stdin().read_line(&mut String::new())?;
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let mut victim = Command::new(std::env::current_exe()?)
        .args(["--nocapture", "a_playground_leaves_nothing_behind"])
        .env(VICTIM, "1")
        .env("TMPDIR", directory.path())
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(victim.stdout.take().expect("a pipe")).lines();
    assert!(lines.any(|it| it.is_ok_and(|it| it.ends_with("started"))));
    let users = || {
        let commands = std::fs::read_dir("/proc").expect("a listing").flatten();
        let commands =
            commands.filter_map(|it| std::fs::read_to_string(it.path().join("cmdline")).ok());
        let count = commands
            .filter(|it| it.contains(&*directory.path().to_string_lossy()))
            .count();
        (
            count,
            directory.path().read_dir().expect("a listing").count(),
        )
    };
    assert_eq!(users(), (2, 1));
    killpg(Pid::from_raw(victim.id().cast_signed()), Signal::SIGKILL)?;
    victim.wait()?;
    crate::within_limit(async {
        let mut look = tokio::time::interval(Duration::from_millis(20));
        while users() != (0, 0) {
            look.tick().await;
        }
        Ok(())
    });
    Ok(())
}

#[test]
fn a_missing_or_failing_program_is_explained() {
    let error = |options| Playground::start_with(options).expect_err("it fails");
    let missing = error(PlaygroundOptions::new().program("/missing/tinykv-ctl"));
    assert_matches!(missing, PlaygroundError::NotInstalled { .. });
    assert!(missing.to_string().contains("cargo install"));
    let refused = error(PlaygroundOptions::new().stores(0)).to_string();
    assert!(refused.contains("--stores 0: give 1 to"), "{refused}");
}

#[test]
fn other_languages_get_one_line_of_json_for_the_cluster_and_for_each_command() -> Outcome {
    let mut playground = Command::new(crate::binary())
        .args("-o json playground --stores 1 --free-ports --stdin-commands".split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let mut lines = BufReader::new(playground.stdout.take().expect("a pipe")).lines();
    let mut next =
        || -> Outcome<Value> { Ok(serde_json::from_str(&lines.next().ok_or("no line")??)?) };
    let cluster = next()?;
    assert_eq!(cluster["stores"][0]["name"], "store-1");
    let address = cluster["placements"][0]["address"]
        .as_str()
        .ok_or("no address")?;
    for (command, reply, is_up) in [
        ("kill placement-1", json!({ "ok": true }), false),
        (
            "kill store-2",
            json!({ "error": "there is no process store-2" }),
            false,
        ),
        ("start placement-1", json!({ "ok": true }), true),
        ("start placement-1", json!({ "ok": true }), true),
    ] {
        writeln!(playground.stdin.as_mut().expect("a pipe"), "{command}")?;
        assert_eq!(
            (next()?, TcpStream::connect(address).is_ok()),
            (reply, is_up)
        );
    }
    assert!(playground.wait()?.success());
    Ok(())
}

/// Returns a `--port-offset` for a playground of three stores.
fn offset_for_three_stores() -> u16 {
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let blocks = std::iter::repeat_with(|| free_ports(3).expect("ports"));
    let adjacent = blocks.filter(|it| it[2] == it[0] + 2);
    let others = [2_379, 6_380, 6_381, 6_382, 7_340, 7_341, 7_342];
    adjacent
        .map(|it| it[0] - 20_160)
        .find(|offset| others.iter().all(|it| is_free(it + offset)))
        .expect("the iterator is endless")
}

#[test]
fn a_small_playground_is_healthy_and_gets_more_replicas_with_more_stores() -> Outcome {
    let (directory, offset) = (tempfile::tempdir()?, offset_for_three_stores());
    for (stores, replicas) in [(1, 1), (2, 1), (3, 3)] {
        let mut playground = Command::new(crate::binary())
            .args("-o json playground --stdin-commands --data-dir".split(' '))
            .arg(directory.path())
            .args([
                format!("--stores={stores}"),
                format!("--port-offset={offset}"),
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut lines = BufReader::new(playground.stdout.take().expect("a pipe")).lines();
        let cluster: Value = serde_json::from_str(&lines.next().ok_or("no line")??)?;
        let address = cluster["placements"][0]["address"].as_str();
        let status = Command::new(crate::binary())
            .args(["-u", address.ok_or("no address")?, "-o", "json", "status"])
            .output()?;
        // This closes its input, which stops it.
        assert!(playground.wait()?.success());
        assert!(status.status.success(), "{status:?}");
        let status: Value = serde_json::from_slice(&status.stdout)?;
        assert_eq!(status["replica_count"], replicas);
    }
    Ok(())
}
