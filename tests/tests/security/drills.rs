//! Runs the commands of `docs/disasters.md` with authentication, and a directory in place of the bucket.

use std::fmt::Write;
use std::path::Path;

use tokio::process::Command;

use super::{PROGRAM, Secured};

const PAGE: &str = include_str!("../../../docs/disasters.md");

/// Starts both sites, each with several regions, an administrator and authentication.
async fn sites() -> [Secured; 2] {
    let first = Secured::without_users(1, 1).await;
    let second = first.second_site().await;
    for site in [&first, &second] {
        for line in [
            "user add admin admin --cluster",
            "auth enable",
            "region split k --wait",
        ] {
            site.done(line).await;
        }
    }
    [first, second]
}

/// Runs a line of the page in `dir`, and returns its output. `variables` carries `before` to the next line.
async fn run(site: &Secured, dir: &Path, command: &str, variables: &mut String) -> String {
    let mut script = format!("set -e; {variables} sleep() {{ command sleep 2; }}\n");
    let flags = format!("-u {} -o table --timeout 60", site.cluster.placements()[0]);
    write!(
        script,
        "tinykv-ctl() {{ \"$0\" {flags} \"$@\"; }}\n{command}\necho -n \"before=$before;\""
    )
    .expect("written");
    let ran = Command::new("bash")
        .args(["-c", &script, PROGRAM])
        .current_dir(dir)
        .env("XDG_CONFIG_HOME", site.file("config"))
        .output();
    let ran = ran.await.expect("it runs");
    assert!(
        ran.status.success(),
        "{command}: {ran:?}\n{}",
        site.cluster.logs()
    );
    let mut output = String::from_utf8_lossy(&ran.stdout).into_owned();
    *variables = output.split_off(output.rfind("before=").expect("it was printed"));
    output
}

#[tokio::test]
async fn the_drills_of_the_page_work() {
    let mut sites = sites().await;
    let dir = tempfile::tempdir().expect("a directory");
    let page = PAGE.replace("s3://archives", &format!("file://{}", dir.path().display()));
    let (mut variables, mut output) = (String::new(), String::new());
    let (mut primary, mut checked, mut is_code) = (0, 0, false);
    for line in page.lines() {
        if line.starts_with("```") {
            is_code = !is_code;
        } else if line == "Turn off site 2." {
            sites[1].cluster.kill_all().expect("killed");
        } else if let Some((site, command)) = line.split_once("$ ").filter(|_| is_code) {
            let site = usize::from(site == "site2");
            if command.starts_with("sleep") {
                // A loaded machine may need longer than the page says. `date` rounds down by up to a second.
                sites[primary].await_cut(&sites[primary]).await;
            }
            output = run(&sites[site], dir.path(), command, &mut variables).await;
            if command.contains("promote") {
                primary = site;
            }
        } else if is_code {
            assert!(
                line.split('…').all(|part| output.contains(part)),
                "{line} is not in {output}"
            );
            checked += 1;
        }
    }
    assert_eq!(checked, 6);
    let token = dir.path().join("shop.token");
    let stranger = format!("get other --token-file {}", token.display());
    assert!(!sites[0].ctl(&stranger).await.status.success());
}
