//! The commands and flags of released versions must still exist.

use std::collections::BTreeMap;
use std::process::Command;

use super::{binary, versions};

#[test]
fn every_command_and_flag_of_every_version_is_still_there() {
    let mut pages = BTreeMap::new();
    for version in versions() {
        let listed = std::fs::read_to_string(version.join("flags.txt")).expect("the flags");
        let mut lines = listed.lines().map(str::trim);
        while let Some(command) = lines.next() {
            let usage = lines.next().expect("a usage");
            let flags = lines.next().expect("flags");
            let help = &*pages
                .entry(command.to_owned())
                .or_insert_with(|| help(command));
            // Strips the program name from a usage line.
            let arguments = |usage: &str| {
                let rest = usage.split_once(' ').map_or("", |(_, rest)| rest);
                rest.to_owned()
            };
            let now = help
                .lines()
                .find_map(|line| line.strip_prefix("Usage: "))
                .unwrap_or_else(|| panic!("no usage: {help}"));
            // These flags have become optional. The loop below still finds them.
            let required = usage.replace(
                "move [OPTIONS] --from <STORE> --to <STORE>",
                "move [OPTIONS]",
            );
            let parts = " <--leaders <LEVEL=VALUE,…>|--replicas <N>|--require <LEVEL=VALUE,…>>";
            let required = required.replace(parts, "");
            assert!(
                arguments(now).starts_with(&arguments(&required)),
                "{command}: `{usage}` became `{now}`"
            );
            for flag in flags.split(' ') {
                let (name, value) = flag.split_once('=').unwrap_or((flag, ""));
                let rest = after_flag(help, name)
                    .unwrap_or_else(|| panic!("{command}: {name} is gone\n{help}"));
                assert!(
                    value.is_empty() || rest.starts_with([' ', '=']) && rest.contains('<'),
                    "{command}: {name} takes no value any more"
                );
            }
        }
    }
}

/// Returns the current output of a command that is listed as `$ tinykv-ROLE … --help`.
fn help(command: &str) -> String {
    let mut words = command.split(' ').skip(1);
    let mut process = Command::new(binary());
    match words.next() {
        Some("tinykv-store") => process.arg("role-store"),
        Some("tinykv-placement") => process.arg("role-placement"),
        _ => &mut process,
    };
    let output = process.args(words).output().expect("a process");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command}: {output:?}");
    text
}

/// Returns the text after a flag's name in its help line, such as `-u, --placement <ADDRESSES>`.
fn after_flag<'a>(help: &'a str, name: &str) -> Option<&'a str> {
    help.lines().find_map(|line| {
        let line = line.strip_prefix("  ")?.trim_start();
        let long = line.split_once(", ").filter(|(short, _)| short.len() == 2);
        let rest = long.map_or(line, |(_, long)| long).strip_prefix(name)?;
        let ends = rest
            .chars()
            .next()
            .is_none_or(|next| !next.is_alphanumeric() && next != '-');
        ends.then_some(rest)
    })
}
