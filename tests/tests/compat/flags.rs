//! The commands and flags of released versions must still exist.

use std::process::Command;

use super::binary;

/// Three lines for each command: the call of its help, its usage and its flags.
const FLAGS: &str = include_str!("../../compat/flags.txt");

#[test]
fn every_released_command_and_flag_is_still_there() {
    let mut lines = FLAGS.lines().map(str::trim);
    while let Some(command) = lines.next() {
        let usage = lines.next().expect("a usage");
        let flags = lines.next().expect("flags");
        let help = &help(command);
        // Strips the program name from a usage line.
        let arguments = |usage: &str| {
            let rest = usage.split_once(' ').map_or("", |(_, rest)| rest);
            rest.to_owned()
        };
        let now = help
            .lines()
            .find_map(|line| line.strip_prefix("Usage: "))
            .unwrap_or_else(|| panic!("no usage: {help}"));
        assert!(
            arguments(now).starts_with(&arguments(usage)),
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

/// Returns the current output of a command that is listed as `$ tinykv-ctl … --help`.
fn help(command: &str) -> String {
    let words = command.split(' ').skip(2);
    let output = Command::new(binary())
        .args(words)
        .output()
        .expect("a process");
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
