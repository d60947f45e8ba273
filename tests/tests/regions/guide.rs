//! Runs the commands of the guide "Split, move, add and remove", with free ports for the playground's.

use std::fs::File;
use std::process::{Child, Command, Stdio};

use tinykv_harness::{Cluster, Node, free_ports};

use super::{items, started};

const GUIDE: &str = include_str!("../../../docs/regions.md");

/// A server that the guide has started. Dropping it kills the process.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_commands_of_the_guide_work() {
    let cluster = started(4);
    let ports = free_ports(2).expect("ports");
    let addresses = [
        (
            "127.0.0.1:2379",
            cluster.address(Node::Placement(0)).to_owned(),
        ),
        (
            "127.0.0.1:20163",
            cluster.address(Node::Store(3)).to_owned(),
        ),
        ("127.0.0.1:20164", format!("127.0.0.1:{}", ports[0])),
        ("127.0.0.1:2479", format!("127.0.0.1:{}", ports[1])),
    ];
    let lines = Vec::from_iter(GUIDE.lines().filter_map(|it| it.strip_prefix("$ ")));
    assert!(lines.len() >= 20, "{lines:?}");
    let (mut servers, mut printed) = (Vec::new(), String::new());
    for line in lines {
        let words = line.split(' ').map(|word| {
            let ours = addresses.iter().find(|(shown, _)| *shown == word);
            ours.map_or(word, |(_, address)| address.as_str())
        });
        let words = Vec::from_iter(words);
        match words[0] {
            "tinykv-store" => {
                servers.push(start(&cluster, "role-store", &words[1..]));
                cluster.poll_until(&["store", "list"], |it| {
                    it.matches(r#""state": "up""#).count() == 5
                });
            }
            "tinykv-placement" => {
                servers.push(start(&cluster, "role-placement", &words[1..]));
                cluster.poll_until(&["member", "list", "-o", "table"], |it| {
                    it.contains("follower")
                });
            }
            _ => printed = run(&cluster, &words.join(" ")),
        }
        if line.ends_with("--pinned") {
            let pins = serde_json::from_str(&printed).expect("JSON");
            let tenant = &items(&pins)[0];
            assert_eq!(tenant["pin"]["is_met"], true, "{pins}");
            assert_eq!(
                tenant["pin"]["leader_store_id"], tenant["leader"]["store_id"],
                "{pins}"
            );
            a_move_names_the_pin_that_it_releases(&cluster);
        }
    }
    assert!(
        printed.contains("placement-2") && !printed.contains("placement-1"),
        "{printed}"
    );
}

fn a_move_names_the_pin_that_it_releases(cluster: &Cluster) {
    let pinned = cluster.address(Node::Store(3));
    let output = cluster.ctl(&["region", "move", "shop/acme/", "--from", pinned, "--wait"]);
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && notes.contains("releases the pinned replica"),
        "{output:?}"
    );
}

fn start(cluster: &Cluster, role: &str, arguments: &[&str]) -> Server {
    let log = File::create(cluster.log_dir().join(format!("{role}.log"))).expect("a file");
    let child = Command::new(cluster.binary())
        .arg(role)
        .args(arguments)
        .current_dir(cluster.log_dir())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn();
    Server(child.expect("it starts"))
}

/// Runs a line in a shell, and returns its output.
fn run(cluster: &Cluster, line: &str) -> String {
    let output = Command::new("timeout")
        .args(["180", "sh", "-c"])
        .arg(line.replace("tinykv-ctl", "\"$0\""))
        .arg(cluster.binary())
        .current_dir(cluster.log_dir())
        .env("XDG_CONFIG_HOME", cluster.log_dir())
        .env("TINYKV_PLACEMENT", cluster.placements().join(","))
        .output()
        .expect("a shell");
    assert!(
        output.status.success(),
        "{line}: {output:?}\n{}",
        cluster.logs()
    );
    String::from_utf8_lossy_owned(output.stdout)
}
