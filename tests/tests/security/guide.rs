//! Runs the commands of `docs/security.md` verbatim, with network namespaces as the three hosts.
//! Needs root.

use std::process::Command;

use super::{PROGRAM, repository};

#[test]
fn the_guide_commands_set_up_two_isolated_applications() {
    // The namespaces ensure that the network, mounts and processes are removed when the script
    // exits.
    let isolated = || {
        let mut command = Command::new("unshare");
        command.args([
            "--net",
            "--mount",
            "--pid",
            "--kill-child",
            "timeout",
            "120",
        ]);
        command
    };
    if !isolated()
        .args(["ip", "link", "add", "type", "bridge"])
        .output()
        .is_ok_and(|it| it.status.success())
    {
        return tinykv_harness::skip("the security guide", "it needs root, unshare and ip");
    }
    let dir = tempfile::tempdir().expect("a directory");
    let mut script = isolated();
    script
        .arg("bash")
        .arg(repository("tests/tests/security/guide.sh"))
        .arg(PROGRAM)
        .arg(repository("docs/security.md"));
    let output = script
        .current_dir(&dir)
        .env("XDG_CONFIG_HOME", dir.path())
        .output()
        .expect("it runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}
