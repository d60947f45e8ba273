//! The playground's banner: example commands that are ready to paste.

use std::fmt::Write;
use std::path::Path;

use tinykv_records::text::shell_quote;

use super::certificates::{Certificates, FLAGS};
use super::layout::{ProcessConfig, Role};
use super::process::Process;
use crate::authority::ADMIN;

/// Returns the framed list of example commands.
pub(crate) fn banner(
    planned: &[ProcessConfig],
    processes: &[Process],
    certificates: Option<&Certificates>,
) -> String {
    let identity = |flags| -> String {
        let arguments = certificates
            .iter()
            .flat_map(|it| it.arguments(flags, ADMIN));
        arguments
            .flat_map(|argument| [" ".to_owned(), shell_quote(&argument)])
            .collect()
    };
    let files = identity(["--cacert", "--cert", "--key"]);
    let (scheme, tls) = certificates.map_or(("http", ""), |_| ("https", " --tls"));
    let first = |role| planned.iter().find(|planned| planned.role == role);
    let members: Vec<&str> = planned
        .iter()
        .filter(|planned| planned.role == Role::Placement)
        .map(|planned| planned.address.as_str())
        .collect();
    let placement = members.first().copied().unwrap_or_default();
    // List all members, because the user may kill any of them.
    let ctl = match members[..] {
        ["127.0.0.1:2379"] if !tinykv_console::profile::has_default() => binary_path(),
        _ => format!("{} -u {}", binary_path(), members.join(",")),
    } + &identity(FLAGS);
    let mut lines = vec![
        ("state of the cluster", format!("{ctl} status")),
        ("write a key", format!("{ctl} put greeting hello")),
        ("read it", format!("{ctl} get greeting")),
        ("read all", format!("{ctl} scan")),
        ("where it lives", format!("{ctl} region find greeting")),
        (
            "split its region",
            format!("{ctl} region split greeting --wait"),
        ),
    ];
    if planned.iter().filter(|it| it.role == Role::Store).count() > 3 {
        lines.push((
            "move a replica of it",
            format!("{ctl} region move greeting --wait"),
        ));
    }
    lines.extend([
        ("stores", format!("{ctl} store list")),
        ("members of placement", format!("{ctl} member list")),
        (
            "metrics of placement",
            format!("curl{files} {scheme}://{placement}/metrics"),
        ),
    ]);
    let port = first(Role::Store).and_then(|store| store.resp_address.as_deref());
    if let Some((_, port)) = port.and_then(|address| address.rsplit_once(':')) {
        lines.push((
            "read it with redis-cli",
            format!("redis-cli{tls}{files} -p {port} get greeting"),
        ));
    }
    if let Some(store) = first(Role::Store) {
        lines.push((
            "health of a store",
            format!("curl{files} {scheme}://{}/health", store.address),
        ));
    }
    let last = |role| {
        let mut processes = processes.iter().rev();
        processes.find(|process| process.config.role == role)
    };
    if let Some(store) = last(Role::Store) {
        lines.push(("kill a store", format!("kill -9 {}", store.id)));
    }
    if let Some(member) = last(Role::Placement)
        && members.len() > 1
    {
        let kill = format!("kill -9 {}", member.id);
        lines.push(("kill a member of placement", kill));
    }
    frame(
        "the cluster is ready; lines to copy:",
        &lines,
        &format!("dashboard: {scheme}://{placement}/dashboard\n  Ctrl-C stops it"),
    )
}

/// Returns the command line that restarts a process in a separate terminal.
pub(crate) fn command_line(planned: &ProcessConfig) -> String {
    let quoted = planned
        .arguments
        .iter()
        .map(|argument| shell_quote(argument));
    std::iter::once(binary_path())
        .chain(quoted)
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns the path of this binary in a form that the user can type into a shell.
fn binary_path() -> String {
    let exe = std::env::current_exe().ok();
    let here = std::env::current_dir().ok();
    let path = match (&exe, &here) {
        (Some(exe), Some(here)) => match exe.strip_prefix(here) {
            Ok(below) => Path::new(".").join(below),
            Err(_) => exe.clone(),
        },
        (Some(exe), None) => exe.clone(),
        _ => "tinykv-ctl".into(),
    };
    shell_quote(&path.to_string_lossy())
}

/// Frames the commands between two horizontal rules. Each label follows its command as a shell
/// comment, so that the whole line can be pasted.
fn frame(title: &str, lines: &[(&str, String)], end: &str) -> String {
    let width = lines
        .iter()
        .map(|(_, line)| line.chars().count())
        .max()
        .unwrap_or(0);
    let comment = lines
        .iter()
        .map(|(label, _)| label.chars().count())
        .max()
        .unwrap_or(0);
    let rule = "─".repeat((width + comment + 8).max(title.len() + 4));
    let mut text = format!("\n{rule}\n  {title}\n\n");
    for (label, line) in lines {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "  {line:<width$}  # {label}");
    }
    let _ = writeln!(text, "\n  {end}\n{rule}");
    text
}

#[cfg(test)]
mod tests {
    use super::{frame, shell_quote};

    #[test]
    fn shell_words_are_quoted_only_when_necessary() {
        assert_eq!(
            shell_quote("target/release/tinykv-ctl"),
            "target/release/tinykv-ctl"
        );
        assert_eq!(shell_quote("a b"), "'a b'");
        assert_eq!(shell_quote("it's"), r"'it'\''s'");
        assert_eq!(shell_quote(""), "''");
    }

    #[test]
    fn every_banner_line_can_be_pasted_into_a_shell() {
        let text = frame(
            "title",
            &[("a", "one".to_owned()), ("bb", "three".to_owned())],
            "end",
        );
        assert!(text.contains("\n  one    # a\n  three  # bb\n"), "{text}");
    }
}
