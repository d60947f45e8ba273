//! Runs the commands of `docs/disasters.md`, with a directory in place of the bucket.

use std::fmt::Write;
use std::process::Command;

use tinykv_cluster::fixtures::await_cut;
use tinykv_cluster::operator::split;
use tinykv_cluster::{Cluster, scenario};

use crate::{TIME_LIMIT, binary, within_limit};

const PAGE: &str = include_str!("../../../docs/disasters.md");

/// Starts one store with several regions.
fn site() -> Cluster {
    within_limit(async {
        let cluster = scenario::start(Cluster::new(binary(), 1, 1).expect("a plan")).await?;
        split(&cluster.placements(), &["k1", "k2", "k3", "k4"], TIME_LIMIT).await?;
        Ok(cluster)
    })
}

#[test]
fn the_drills_of_the_page_work() {
    let mut sites = [site(), site()];
    let dir = tempfile::tempdir().expect("a directory");
    let page = PAGE.replace("s3://dr", &format!("file://{}", dir.path().display()));
    let (mut primary, mut variables, mut output, mut checked) =
        (0, String::new(), String::new(), 0);
    let mut is_code = false;
    for line in page.lines() {
        if line.starts_with("```") {
            is_code = !is_code;
        } else if line == "Turn off site 2." {
            sites[1].kill_all().expect("killed");
        } else if let Some((site, command)) = line.split_once("$ ").filter(|_| is_code) {
            let site = usize::from(site == "site2");
            if command.starts_with("sleep") {
                // A loaded machine may need longer than the page says. `date` rounds down by up to a second.
                await_cut(&sites[primary], &sites[primary]);
            }
            let mut script = format!("set -e; {variables} sleep() {{ command sleep 2; }}\n");
            let flags = format!("-u {} -o table --timeout 60", sites[site].placements()[0]);
            write!(
                script,
                "tinykv-ctl() {{ \"$0\" {flags} \"$@\"; }}\n{command}\necho -n \"before=$before;\""
            )
            .expect("written");
            let ran = Command::new("bash")
                .args(["-c", &script])
                .arg(binary())
                .output()
                .expect("it runs");
            assert!(
                ran.status.success(),
                "{line}: {ran:?}\n{}",
                sites[site].logs()
            );
            output = String::from_utf8_lossy(&ran.stdout).into_owned();
            variables = output.split_off(output.rfind("before=").expect("it was printed"));
            primary = if command.contains("promote") {
                site
            } else {
                primary
            };
        } else if is_code {
            assert!(
                line.split('…').all(|part| output.contains(part)),
                "{line} is not in {output}"
            );
            checked += 1;
        }
    }
    assert_eq!(checked, 6);
}
