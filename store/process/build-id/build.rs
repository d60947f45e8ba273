//! Embeds the commit that the crate is built from, for `--version`.

use std::process::Command;

// Needed only for its feature; see Cargo.toml.
use syn as _;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=TINYKV_COMMIT");
    // A release is rebuilt for every commit; a development build is not, because each commit
    // would then recompile the tests on clusters.
    let release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let given = std::env::var("TINYKV_COMMIT")
        .ok()
        .filter(|it| !it.is_empty());
    if given.is_none()
        && let Some(git_dir) = git(&["rev-parse", "--absolute-git-dir"])
    {
        let watched = if release { "logs/HEAD" } else { "HEAD" };
        println!("cargo::rerun-if-changed={git_dir}/{watched}");
    }
    let commit = given
        .or_else(|| git(&["rev-parse", "--short=12", "HEAD"]))
        .unwrap_or_else(|| "unknown".to_owned());
    // A development build may contain changes made after that commit.
    let suffix = if release { "" } else { "-dev" };
    println!("cargo::rustc-env=TINYKV_COMMIT={commit}{suffix}");
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    if !output.status.success() {
        return None;
    }
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}
