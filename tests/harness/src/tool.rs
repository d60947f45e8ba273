//! Locates and runs the system programs that chaos tests depend on.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Runs a program to completion and returns its standard output.
///
/// # Errors
/// The program cannot be started or exits unsuccessfully. The message includes its standard error.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    run_with_input(program, arguments, "")
}

/// Like `run`, but writes `input` to the program's standard input.
pub(crate) fn run_with_input(
    program: &str,
    arguments: &[&str],
    input: &str,
) -> Result<String, String> {
    let shown = || format!("{program} {}", arguments.join(" "));
    let failed = |error: std::io::Error| format!("{}: {error}", shown());
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the program does not read its input, its exit code still reports the result.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().map_err(failed)?;
    if output.status.success() {
        Ok(String::from_utf8_lossy_owned(output.stdout))
    } else {
        Err(format!(
            "{} ended with {}: {}",
            shown(),
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        ))
    }
}

/// Searches `PATH`, `/usr/sbin` and `/sbin` for a program.
pub(crate) fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain([PathBuf::from("/usr/sbin"), PathBuf::from("/sbin")])
        .map(|dir| dir.join(program))
        .find(|candidate| candidate.is_file())
}

/// Returns whether a process exists.
pub(crate) fn is_alive(id: u32) -> bool {
    Path::new("/proc").join(id.to_string()).exists()
}
