//! Runs the `tinykv-ctl` commands of the README, the tutorial and the backup page verbatim.

use std::path::Path;
use std::process::Command;

use tinykv_harness::{Cluster, Node};

const STORES: usize = 4;

/// Returns the commands of a page's console blocks, each with the output that is shown below it.
fn commands(page: &str) -> Vec<(String, String)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page);
    let text = std::fs::read_to_string(path).expect("a page");
    let blocks = text.split("```console").skip(1);
    let entries =
        blocks.flat_map(|block| block.split("```").next().unwrap_or_default().split("\n$ "));
    let entries = entries.map(|entry| entry.split_once('\n').unwrap_or((entry, "")));
    entries
        .filter(|(line, _)| !line.is_empty())
        .map(|(line, shown)| (line.to_owned(), shown.trim().to_owned()))
        .collect()
}

/// Plans a cluster like a playground's, but on free ports. Its directory stands in for the clone.
fn planned() -> Cluster {
    let cluster = Cluster::new(crate::binary(), 1, STORES).expect("a plan");
    let programs = cluster.log_dir().join("target/debug");
    std::fs::create_dir_all(&programs).expect("a directory");
    std::os::unix::fs::symlink(cluster.binary(), programs.join("tinykv-ctl")).expect("a link");
    cluster
}

/// Runs a line in a shell, and checks its exit code and any output that the page shows.
fn run(cluster: &Cluster, line: &str, shown: &str) {
    let output = Command::new("timeout")
        .args(["120", "sh", "-c"])
        .arg(format!("export PATH=$PWD/target/debug:$PATH; {line}"))
        .current_dir(cluster.log_dir())
        .env("XDG_CONFIG_HOME", cluster.log_dir())
        .env("TINYKV_PLACEMENT", cluster.placements().join(","))
        .output()
        .expect("a shell");
    let code = i32::from(line.contains("# exits with 1"));
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(
        !line.contains("region find") || printed.contains(r#""state": "healthy""#),
        "{line}: {printed}"
    );
    assert!(
        shown.is_empty() || printed.trim() == shown,
        "{line}: {printed}"
    );
}

#[test]
fn the_commands_of_the_readme_and_the_backup_page_work() {
    let mut cluster = planned();
    cluster.start_stores(STORES);
    cluster.ctl_ok(&["put", "orders/1", "tea"]);
    let backups = cluster.log_dir().join("backups");

    let mut all = [commands("README.md"), commands("docs/backup.md")].concat();
    assert!(all[0].0.contains("playground --stores 4"), "{all:?}");
    // The test has its own cluster and a built program.
    all.retain(|(line, _)| line.contains("tinykv-ctl ") || line.starts_with("kill "));
    // Skip the clone commands, which use fixed ports. The guide test in `security` runs them in a
    // network namespace.
    all.retain(|(line, _)| !line.contains(" clone "));
    assert!(all.len() >= 12, "{all:?}");
    for (line, shown) in all {
        let line = line.replace("/mnt/backups", &backups.to_string_lossy());
        if line.starts_with("kill -9 PID") {
            cluster.kill(Node::Store(STORES - 1)).expect("killed");
        } else {
            run(&cluster, &line, &shown);
        }
    }
}

#[test]
fn the_commands_of_the_tutorial_print_what_it_shows() {
    let mut cluster = planned();
    let all = commands("docs/tutorial.md");
    assert!(all.len() >= 15, "{all:?}");
    for (line, shown) in all {
        if let Some(data) = line.strip_prefix("tinykv-ctl playground --stores 4 --data-dir ") {
            std::fs::create_dir_all(cluster.log_dir().join(data)).expect("a directory");
            cluster.kill_all().expect("stopped");
            cluster.start_stores(STORES);
        } else if line == "kill -9 PID" {
            cluster.kill(Node::Store(STORES - 1)).expect("killed");
        } else {
            run(&cluster, &line, &shown);
        }
    }
}
