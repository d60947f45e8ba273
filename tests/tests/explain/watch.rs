//! `tinykv-ctl watch` on change feeds: its flags, its position file, and feeds in `status`.

use std::process::Stdio;

use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::{SigHandler, Signal, kill, signal};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tinykv_harness::{Cluster, Node};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader, Lines};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::time::timeout;

use super::{PATIENCE, client, ctl, number, planned, until};

const RESUMABLE: &str = "watch k --prefix --position-file position";

/// A watch that has announced its start.
struct Running {
    child: Child,
    printed: Lines<BufReader<ChildStdout>>,
    notes: Lines<BufReader<ChildStderr>>,
}

impl Running {
    async fn start(cluster: &Cluster, line: &str) -> Running {
        Running::spawn(ctl(cluster, line)).await
    }

    async fn spawn(mut command: Command) -> Running {
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("it starts");
        let printed = BufReader::new(child.stdout.take().expect("piped")).lines();
        let mut notes = BufReader::new(child.stderr.take().expect("piped")).lines();
        while next(&mut notes).await != "watching 1 store" {}
        Running {
            child,
            printed,
            notes,
        }
    }

    async fn event(&mut self) -> Value {
        serde_json::from_str(&next(&mut self.printed).await).expect("JSON")
    }

    fn signal(&self, signal: Signal) {
        let id = self.child.id().expect("not waited for").cast_signed();
        kill(Pid::from_raw(id), signal).expect("a process of the test");
    }

    async fn interrupt(mut self) {
        self.signal(Signal::SIGINT);
        succeeds(&mut self.child).await;
    }
}

async fn next(lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>) -> String {
    let line = timeout(PATIENCE, lines.next_line()).await.expect("in time");
    line.expect("text").expect("another line")
}

async fn succeeds(child: &mut Child) {
    let status = timeout(PATIENCE, child.wait()).await.expect("it ends");
    assert_eq!(status.expect("a status").code(), Some(0));
}

fn started() -> Cluster {
    let mut cluster = planned(1, 1);
    cluster.start_stores(1);
    cluster.json("config set replica_count 1");
    cluster
}

async fn printed(cluster: &Cluster, line: &str) -> String {
    let output = timeout(PATIENCE, ctl(cluster, line).output()).await;
    let output = output.expect(line).expect("it runs");
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Resumes the watch for `limit` changes, and returns their keys.
async fn resumed(cluster: &Cluster, limit: usize) -> String {
    let text = printed(cluster, &format!("{RESUMABLE} --values --limit {limit}")).await;
    text.lines()
        .skip(1)
        .step_by(3)
        .collect::<Vec<_>>()
        .join(" ")
}

#[tokio::test]
async fn a_limit_inside_a_batch_neither_loses_nor_repeats_a_change() {
    let cluster = started();
    let client = client(&cluster);
    for key in ["k1", "k2", "k3"] {
        client.put(key, "v").await.expect("written");
    }
    assert_eq!(resumed(&cluster, 2).await, "k1 k2");
    assert_eq!(resumed(&cluster, 1).await, "k3");
    for key in ["k3", "k1", "k2", "k0"] {
        client.put(key, "w").await.expect("written");
    }
    cluster.json("del k1 k2");
    assert_eq!(resumed(&cluster, 1).await, "k3");
    assert_eq!(resumed(&cluster, 3).await, "k1 k2 k0");
    assert_eq!(resumed(&cluster, 1).await, "k1 k2", "one log entry");
}

#[tokio::test]
async fn a_signal_a_closed_pipe_or_an_outage_loses_no_change() {
    let (mut cluster, line) = (started(), format!("{RESUMABLE} -o json"));
    let mut killed = Running::start(&cluster, &line).await;
    killed.child.kill().await.expect("killed");
    cluster.json("put k1 v");
    let mut watch = Running::start(&cluster, &line).await;
    assert_eq!(watch.event().await["key"], "k1");
    watch.interrupt().await;

    // The write succeeds, and its bytes stay in the pipe.
    cluster.json("put k2 v");
    let mut unread = Running::start(&cluster, &format!("{line} --limit 1")).await;
    let pipe = unread.printed.into_inner().into_inner().into_owned_fd();
    let pipe = tokio::net::unix::pipe::Receiver::from_owned_fd(pipe.expect("open"));
    pipe.expect("a pipe").readable().await.expect("output");
    succeeds(&mut unread.child).await;
    assert_eq!(resumed(&cluster, 1).await, "k2");

    // The write blocks, because the value is larger than the pipe.
    let written = client(&cluster).put("k3", "v".repeat(2 << 20)).await;
    written.expect("written");
    let mut blocked = Running::start(&cluster, RESUMABLE).await;
    assert_eq!(next(&mut blocked.printed).await, "PUT");
    blocked.interrupt().await;

    let path = cluster.log_dir().join("position");
    let saved = || std::fs::read(&path).expect("a position");
    // An outage is reported once it exceeds the timeout.
    let line = format!("{line} --timeout 4");
    let (before, mut watch) = (saved(), Running::start(&cluster, &line).await);
    assert_eq!(watch.event().await["key"], "k3");
    until("a save while it runs", async || saved() != before).await;
    std::os::unix::fs::symlink(&path, path.with_extension("link")).expect("a link");
    for suffix in ["", ".link"] {
        cluster.assert_refused(&format!("{RESUMABLE}{suffix} --limit 0"), "is in use");
    }
    cluster.kill(Node::Store(0)).expect("killed");
    assert!(next(&mut watch.notes).await.contains("unreachable"));
    cluster.start(Node::Store(0)).expect("started");
    cluster.json("put k4 v");
    assert_eq!(watch.event().await["key"], "k4");
    assert!(next(&mut watch.notes).await.contains("continues"));
}

#[tokio::test]
async fn a_range_shows_its_values_and_commits_and_appears_in_status() {
    let cluster = started();
    assert!(!printed(&cluster, "status -o table").await.contains("feeds"));
    cluster.json("txn put b other");
    cluster.json("txn --keyspace DEFAULT put a 1 b 2 d 3");
    let line = "watch b --to d --txn --keyspace DEFAULT --values";
    assert!(
        printed(&cluster, &format!("{line} --limit 1"))
            .await
            .ends_with("\nb\n2\n")
    );
    let line = format!("{line} --position-file position -o json");
    let mut watch = Running::start(&cluster, &line).await;
    let first = watch.event().await;
    assert!(first["value"] == "2" && first["initial"] == true, "{first}");
    assert_eq!(
        next(&mut watch.notes).await,
        "all current values are printed"
    );
    let region = || cluster.json("status")["feeds"]["stores"][0]["region_ids"][0].clone();
    until("a watcher in status", async || {
        cluster.json("status")["feeds"]["watchers"].as_u64() > Some(0) && region().is_u64()
    })
    .await;
    let status = printed(&cluster, "status -o table").await;
    let (_, feeds) = status.split_once("change feeds: ").expect(&status);
    assert!(feeds.contains(&region().to_string()), "{status}");
    watch.interrupt().await;

    cluster.json("txn --keyspace DEFAULT put c 4 d 5");
    let mut watch = Running::start(&cluster, &format!("{line} --resolved-every 0.1")).await;
    let put = watch.event().await;
    let commit = number(&put["timestamp"]);
    assert_eq!(
        put,
        json!({"event": "put", "key": "c", "value": "4", "timestamp": commit})
    );
    until("the commit is resolved", async || {
        let event = watch.event().await;
        assert_eq!(event["event"], "resolved");
        number(&event["timestamp"]) >= commit
    })
    .await;
    watch.interrupt().await;
    let other = "watch b --to d --position-file position";
    cluster.assert_refused(other, "transactional keys: add --txn");
    cluster.assert_refused(&format!("{other} --txn"), "another keyspace");
}

#[tokio::test]
async fn each_unusable_position_file_has_its_own_error_and_stays_as_it_is() {
    let cluster = started();
    cluster.assert_refused("watch b --to a", "the range is empty");
    cluster.assert_refused("watch k --position-file .", "not a regular file");
    assert_eq!(resumed(&cluster, 0).await, "");
    let path = cluster.log_dir().join("position");
    let saved = std::fs::read(&path).expect("a position");
    cluster.assert_refused(&format!("{RESUMABLE} --txn"), "raw keys: omit --txn");
    cluster.assert_refused(
        "watch \x1b --position-file position",
        "is for the prefix `k`, not the key `\\x1b`",
    );
    let other = started();
    for (content, sentence) in [
        (&saved[..], "is from another cluster"),
        (&saved[..saved.len() - 5], "is damaged"),
        (b"\xff", "is damaged"),
        (b"", "is empty"),
    ] {
        let path = other.log_dir().join("position");
        std::fs::write(&path, content).expect("written");
        other.assert_refused(RESUMABLE, sentence);
        assert_eq!(std::fs::read(path).expect("the file"), content);
    }
    cluster.poll_until(&["status"], |it| it.contains("journal_bytes"));
    cluster.json("config set watch_keep_ms 200");
    cluster.poll_until(&["status"], |it| !it.contains("journal_bytes"));
    cluster.assert_refused(RESUMABLE, "is too old");
    assert_eq!(std::fs::read(path).expect("the file"), saved);
}

#[tokio::test]
async fn a_plain_watch_prints_the_same_with_and_without_feeds() {
    let cluster = started();
    let line = "watch k --prefix -o json";
    let check = async || {
        let mut watch = Running::start(&cluster, line).await;
        for write in ["put k\\n \"v --ttl 600", "del k\\n", "del k --prefix --yes"] {
            cluster.json(write);
        }
        for expected in [
            json!({"event": "put", "key": "k\n", "value": "\"v"}),
            json!({"event": "delete", "key": "k\n"}),
            json!({"event": "delete_range", "key": "k", "end_key": "l"}),
        ] {
            assert_eq!(watch.event().await, expected);
        }
    };
    cluster.ctl_ok(&["watch", "", "--limit", "0"]);
    check().await;
    cluster.json("config set watch_keep_ms 0");
    until("the store forbids feeds", async || {
        let output = cluster.ctl(&["watch", "k", "--values", "--limit", "0"]);
        String::from_utf8_lossy(&output.stderr).contains("watch_keep_ms")
    })
    .await;
    check().await;
}

#[tokio::test]
async fn a_hang_up_ends_a_watch_unless_it_is_ignored() {
    let cluster = started();
    let hang_up = async |disposition| {
        let mut command = ctl(&cluster, &format!("{RESUMABLE} -o json"));
        // SAFETY: `signal` may be called between fork and exec.
        unsafe {
            command.pre_exec(move || {
                signal(Signal::SIGHUP, disposition)?;
                Ok(())
            })
        };
        let watch = Running::spawn(command).await;
        watch.signal(Signal::SIGHUP);
        watch
    };
    succeeds(&mut hang_up(SigHandler::SigDfl).await.child).await;
    let mut watch = hang_up(SigHandler::SigIgn).await;
    cluster.json("put k1 v");
    assert_eq!(watch.event().await["key"], "k1");
}

#[tokio::test]
async fn a_torn_write_costs_no_event_of_an_appended_file() {
    let cluster = started();
    assert_eq!(resumed(&cluster, 0).await, "");
    let (path, value) = (cluster.log_dir().join("events"), "v".repeat(8_000));
    cluster.json(&format!("put k1 {value}"));
    let append = async |bytes_max| {
        let mut command = ctl(&cluster, &format!("{RESUMABLE} -o json --limit 1"));
        let file = std::fs::File::options().append(true).open(&path);
        command
            .stdout(file.expect("the file"))
            .stderr(Stdio::null());
        // SAFETY: both are plain system calls, and no handler is installed.
        unsafe {
            command.pre_exec(move || {
                signal(Signal::SIGXFSZ, SigHandler::SigIgn)?;
                setrlimit(Resource::RLIMIT_FSIZE, bytes_max, bytes_max)?;
                Ok(())
            })
        };
        let status = timeout(PATIENCE, command.status()).await.expect("it ends");
        let text = std::fs::read_to_string(&path).expect("the file");
        (status.expect("it runs").code(), text)
    };
    std::fs::write(&path, "torn").expect("written");
    assert_eq!(append(4_000).await, (Some(1), "torn\n".to_owned()));
    let (code, text) = append(1 << 30).await;
    let event = text.lines().nth(1).expect("a second line");
    let event: Value = serde_json::from_str(event).expect("JSON");
    assert_eq!((code, &event["value"]), (Some(0), &json!(value)));
}
