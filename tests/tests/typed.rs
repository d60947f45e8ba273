//! Runs the `tinykv-ctl` commands of the README and the backup page verbatim.

use std::path::Path;
use std::process::Command;

use tinykv_cluster::Cluster;

/// Returns the commands of a page's console blocks, each with the output that is shown below it.
fn commands(page: &str) -> Vec<(String, String)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page);
    let text = std::fs::read_to_string(path).expect("a page");
    let blocks = text.split("```console").skip(1);
    let entries =
        blocks.flat_map(|block| block.split("```").next().unwrap_or_default().split("\n$ "));
    let entries = entries.map(|entry| entry.split_once('\n').unwrap_or((entry, "")));
    // Skip the playground and build commands, because the test has its own cluster and a built
    // program.
    let is_typed = |line: &str| line.contains("tinykv-ctl ") && !line.contains("playground");
    let typed = entries.filter(|(line, _)| is_typed(line));
    typed
        .map(|(line, shown)| (line.to_owned(), shown.trim().to_owned()))
        .collect()
}

#[test]
fn the_commands_of_the_readme_and_the_backup_page_work() {
    let mut cluster = Cluster::new(crate::binary(), 1, 3).expect("a plan");
    cluster.start_stores(3);
    cluster.ctl_ok(&["put", "orders/1", "tea"]);
    let programs = cluster.log_dir().join("target/release");
    std::fs::create_dir_all(&programs).expect("a directory");
    std::os::unix::fs::symlink(cluster.binary(), programs.join("tinykv-ctl")).expect("a link");
    let path = format!(
        "{}:{}",
        programs.display(),
        std::env::var("PATH").unwrap_or_default()
    );
    let backups = cluster.log_dir().join("backups");

    let mut all = [commands("README.md"), commands("docs/backup.md")].concat();
    // Skip the clone commands, which use fixed ports. The guide test in `security` runs them in a
    // network namespace.
    all.retain(|(line, _)| !line.contains(" clone "));
    assert!(all.len() >= 12, "{all:?}");
    for (line, shown) in all {
        let output = Command::new("sh")
            .args([
                "-c",
                &line.replace("/mnt/backups", &backups.to_string_lossy()),
            ])
            .current_dir(cluster.log_dir())
            .env("PATH", &path)
            .env("XDG_CONFIG_HOME", cluster.log_dir())
            .env("TINYKV_PLACEMENT", cluster.placements().join(","))
            .output()
            .expect("a shell");
        assert!(output.status.success(), "{line}: {output:?}");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(
            shown.is_empty() || printed.trim() == shown,
            "{line}: {printed}"
        );
    }
}
