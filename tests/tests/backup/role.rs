//! Every client and probe sees that a cluster refuses clients (B16).

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use tinykv_harness::resp::{Answer, Connection, command};
use tinykv_harness::{Cluster, http};

use super::{is_read_only, primary_and_standby, wait_until};

/// Returns the status codes of `/readyz` and `/primary` at the store.
async fn probes(cluster: &Cluster) -> [u16; 2] {
    let mut codes = [0; 2];
    for (code, path) in codes.iter_mut().zip(["/readyz", "/primary"]) {
        let reply = http::get_with_status(&cluster.stores()[0], path).await;
        *code = reply.expect("it answers").0;
    }
    codes
}

fn connect(cluster: &Cluster) -> Connection {
    Connection::open(&cluster.resp()[0]).expect("it listens")
}

fn role(cluster: &Cluster) -> Answer {
    match connect(cluster).call(&["ROLE"]).expect("a reply") {
        Answer::Array(mut parts) => parts.remove(0),
        other => other,
    }
}

#[tokio::test]
async fn status_and_probes_show_the_role() {
    let (primary, standby) = primary_and_standby().await;
    let says = |cluster: &Cluster, sentence| {
        String::from_utf8_lossy(&cluster.ctl(&["status"]).stdout).contains(sentence)
    };
    wait_until("the standby closes", || is_read_only(&standby));
    assert!(says(&standby, "all clients are refused"));
    assert!(says(&primary, "all keys are served"));
    assert_eq!(probes(&primary).await, [200, 200]);
    assert_eq!(probes(&standby).await, [200, 503]);

    standby.json("standby promote --yes");
    wait_until("the primary closes", || is_read_only(&primary));
    assert!(says(&primary, "all clients are refused"));
    assert_eq!(probes(&primary).await, [200, 503]);
    assert_eq!(probes(&standby).await, [200, 200]);
}

#[tokio::test]
async fn only_the_primary_follows_its_backup_schedule() {
    let (first, second) = primary_and_standby().await;
    let has_backup = |site: &Cluster| !site.json("status")["backups"]["completed_age_ms"].is_null();
    for site in [&first, &second] {
        site.json("config set replica_count 1");
        site.json("backup schedule scheduled --every 1s --keep 1");
    }
    wait_until("the primary makes a backup", || has_backup(&first));

    first.json("archive switch-over --yes");
    second.json("standby promote --archive next --yes");
    let next = second.log_dir().join("next");
    first.json(&format!("standby follow {} --wait", next.display()));
    wait_until("the new primary makes a backup", || has_backup(&second));

    // The stores ask for a due backup every five seconds, so the old primary's would have tried one.
    let age_ms = || first.json("status")["backups"]["completed_age_ms"].as_u64();
    wait_until("a backup is overdue", || age_ms() > Some(7_000));
    let metrics = http::get(&first.placements()[0], "/metrics").await;
    assert!(!metrics.expect("it answers").contains("tinykv_backup_"));
}

#[tokio::test]
async fn a_switch_over_ends_workers_subscribers_and_watches() {
    let (primary, standby) = primary_and_standby().await;
    let (mut worker, mut subscriber) = (connect(&primary), connect(&primary));
    let pop = command(&[b"BLPOP", b"jobs", b"0"]);
    worker.send(&pop).expect("sent");
    subscriber.call(&["SUBSCRIBE", "news"]).expect("a reply");
    let mut watch = Command::new(primary.binary())
        .args(["-u", &primary.placements()[0], "watch", "k001", "--values"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    let mut changes = BufReader::new(watch.stdout.take().expect("piped")).lines();
    changes.next().expect("the current value").expect("text");
    assert_eq!(role(&primary), Answer::bulk("master"));

    primary.json("archive switch-over --yes");
    standby.json("standby promote --yes");
    for mut connection in [worker, subscriber] {
        assert!(connection.is_closed().expect("it ends"));
    }
    wait_until("the watch ends", || {
        watch.try_wait().expect("it is a child").is_some()
    });
    assert!(!watch.wait().expect("it has ended").success());
    assert!(is_read_only(&primary));
    assert_eq!(role(&primary), Answer::bulk("slave"));
    assert_eq!(role(&standby), Answer::bulk("master"));
}
