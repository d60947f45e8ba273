//! The grouped list of commands in `--help`, and hints for words that other tools use.

use std::error::Error;
use std::fmt::Write;
use std::num::{IntErrorKind, ParseIntError};

use clap::Command;
use clap::error::{ContextKind, ErrorKind};
use clap::{CommandFactory, Subcommand};

use super::keys::update::Update;

/// The headings, and the commands below each. `UPDATES` stands for all variants of [`Update`].
const GROUPS: [(&str, &str); 7] = [
    (
        "Getting started",
        "playground status doctor profile completion",
    ),
    (
        "Keys",
        "put get del scan watch count checksum cas UPDATES ttl expire persist lock txn",
    ),
    (
        "Files and backups",
        "import export backup archive restore standby clone recover",
    ),
    (
        "Cluster",
        "region store member operator rule config log-level",
    ),
    ("Explanations", "explain simulate timeline scheduler"),
    ("Checks", "check verify bench"),
    ("Security", "cert user role auth"),
];

/// Commands and flags of `etcdctl` and `redis-cli`, each with its `tinykv-ctl` equivalent.
const HINTS: [(&str, &str); 9] = [
    (
        "--endpoints",
        "-u HOST:PORT,… with the addresses of placement",
    ),
    ("endpoint", "`tinykv-ctl status`"),
    (
        "snapshot",
        "`tinykv-ctl backup create DIR`, and `tinykv-ctl restore DIR`",
    ),
    ("set", "`tinykv-ctl put KEY VALUE`"),
    (
        "version",
        "`tinykv-ctl --version`; `tinykv-ctl doctor` checks the versions in the cluster",
    ),
    ("keys", "`tinykv-ctl scan --keys-only`"),
    ("ping", "`tinykv-ctl status`"),
    ("info", "`tinykv-ctl status`"),
    ("dbsize", "`tinykv-ctl count`"),
];

/// Verbs that a noun lacks, each with the command that does the job.
const VERB_HINTS: [(&str, &str, &str); 9] = [
    (
        "standby",
        "switch-over",
        "`tinykv-ctl archive switch-over` at the primary, then `tinykv-ctl standby promote` here",
    ),
    (
        "archive",
        "promote",
        "`tinykv-ctl standby promote` at the standby",
    ),
    ("standby", "start", "`tinykv-ctl standby follow URL`"),
    (
        "standby",
        "stop",
        "`tinykv-ctl standby promote`, which makes this cluster serve clients",
    ),
    (
        "archive",
        "cancel remove delete del rm",
        "`tinykv-ctl archive stop`",
    ),
    (
        "store",
        "remove delete del rm",
        "`tinykv-ctl store drain STORE`",
    ),
    (
        "store",
        "add create",
        "`tinykv-store --placement HOST:PORT`: a store joins when it starts",
    ),
    (
        "operator",
        "stop remove delete del rm",
        "`tinykv-ctl operator cancel OPERATOR`",
    ),
    (
        "region",
        "remove delete del rm",
        "`tinykv-ctl region merge` to remove a boundary, or `tinykv-ctl del --prefix` to remove keys",
    ),
];

/// Returns the names of a group's commands.
fn commands_in_group(names: &str) -> Vec<String> {
    let updates = Update::augment_subcommands(Command::new(""));
    let updates: Vec<&str> = updates.get_subcommands().map(Command::get_name).collect();
    let names = names.replace("UPDATES", &updates.join(" "));
    names.split(' ').map(str::to_owned).collect()
}

/// Replaces the flat list of commands in the help with a grouped one.
pub(super) fn with_grouped_help(command: Command) -> Command {
    let style = *command.get_styles().get_header();
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    // Writing to a string cannot fail.
    for (heading, names) in GROUPS {
        let _ = write!(template, "\n{style}{heading}:{style:#}\n");
        for it in commands_in_group(names)
            .iter()
            .filter_map(|name| command.find_subcommand(name))
        {
            let about = it.get_about().unwrap_or_default();
            let _ = writeln!(template, "  {:<11} {about}", it.get_name());
        }
    }
    let _ = write!(
        template,
        "\n{style}Global options:{style:#}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
}

/// Shortens the global options in each command's help to one line each.
pub(super) fn with_brief_globals(command: Command) -> Command {
    let brief = Vec::from_iter(command.get_arguments().map(|arg| {
        let help = arg.get_help().unwrap_or_default().to_string();
        let first = help.split(['[', ';']).next().unwrap_or_default().trim_end();
        arg.clone()
            .help(first.to_owned())
            .help_heading("Global options (see `tinykv-ctl --help`)")
            .hide_env(true)
            .hide_default_value(true)
            .hide_possible_values(true)
    }));
    command.mut_subcommands(|subcommand| {
        let is_inherited = |arg: &&clap::Arg| {
            subcommand
                .get_arguments()
                .all(|own| own.get_id() != arg.get_id())
        };
        let inherited = Vec::from_iter(brief.iter().filter(is_inherited));
        subcommand.args(inherited)
    })
}

/// Returns a hint if the command line was rejected for using another tool's command or flag, a verb
/// without its noun or with another, or a word in place of a number.
pub(crate) fn hint(error: &clap::Error) -> Option<String> {
    if let Some(hint) = number_hint(error) {
        return Some(hint);
    }
    let kinds = [ContextKind::InvalidSubcommand, ContextKind::InvalidArg];
    let word = kinds
        .into_iter()
        .find_map(|kind| error.get(kind))?
        .to_string();
    let command = super::Cli::command();
    let nouns = command
        .get_subcommands()
        .filter(|it| it.find_subcommand(&word).is_some());
    let nouns = Vec::from_iter(nouns.map(|it| format!("`tinykv-ctl {} {word}`", it.get_name())));
    let usage = error.get(ContextKind::Usage).map(ToString::to_string);
    let noun = usage.as_deref().and_then(|it| it.split_whitespace().nth(2));
    // The word may be the password, so it is not repeated.
    if usage
        .as_deref()
        .is_some_and(|it| it.contains(" user password "))
        && !word.starts_with('-')
    {
        return Some(
            "tinykv-ctl: `user password NAME` reads the password from a prompt or standard input"
                .to_owned(),
        );
    }
    let is_meant = |(of, verbs, _): &&(&str, &str, &str)| {
        noun == Some(of) && verbs.split(' ').any(|it| it == word)
    };
    if let Some((noun, _, instead)) = VERB_HINTS.iter().find(is_meant)
        && error.kind() == ErrorKind::InvalidSubcommand
    {
        return Some(format!(
            "tinykv-ctl: there is no `{noun} {word}`; use {instead}"
        ));
    }
    // Below a noun, clap's own list of that noun's verbs is the better hint.
    let is_first_word = noun == Some("[OPTIONS]");
    let instead = match HINTS
        .iter()
        .find(|(foreign, _)| word.eq_ignore_ascii_case(foreign))
    {
        Some((_, instead)) => (*instead).to_owned(),
        None if is_first_word && !nouns.is_empty() => nouns.join(" or "),
        None => return None,
    };
    Some(format!("tinykv-ctl: there is no `{word}`; use {instead}"))
}

/// Replaces the standard library's "invalid digit found in string".
fn number_hint(error: &clap::Error) -> Option<String> {
    let cause = error.source()?.downcast_ref::<ParseIntError>()?;
    let value = error.get(ContextKind::InvalidValue)?;
    let argument = error.get(ContextKind::InvalidArg)?;
    (*cause.kind() == IntErrorKind::InvalidDigit).then(|| {
        format!("tinykv-ctl: {argument} takes a whole number, and `{value}` is not one; see --help")
    })
}

#[cfg(test)]
mod tests {
    use super::super::{Cli, examples};
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let mut listed: Vec<String> = GROUPS
            .iter()
            .flat_map(|it| commands_in_group(it.1))
            .collect();
        let command = examples::command();
        let mut all: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
    }

    #[test]
    fn no_argument_answers_a_word_with_an_invalid_digit() {
        let mut commands = vec![(vec!["tinykv-ctl".to_owned()], Cli::command())];
        while let Some((path, command)) = commands.pop() {
            let flags = command.get_arguments().filter_map(|it| it.get_long());
            let positionals =
                (1..=command.get_positionals().count()).map(|it| vec!["word"; it].join(" "));
            for arguments in flags.map(|it| format!("--{it} word")).chain(positionals) {
                let words = path.iter().map(String::as_str).chain(arguments.split(' '));
                let Err(error) = Cli::read(&Vec::from_iter(words.map(Into::into))) else {
                    continue;
                };
                let shown = hint(&error).unwrap_or_else(|| error.to_string());
                assert!(
                    !shown.contains("invalid digit"),
                    "{path:?} {arguments}: {shown}"
                );
            }
            for it in command.get_subcommands() {
                commands.push((
                    [&path[..], &[it.get_name().to_owned()]].concat(),
                    it.clone(),
                ));
            }
        }
    }

    #[test]
    fn commands_and_flags_of_other_tools_get_a_hint() {
        for (line, expected) in [
            ("--endpoints=a:1 get k", "-u HOST:PORT"),
            ("get k --endpoints a:1", "-u HOST:PORT"),
            ("endpoint health", "status"),
            ("snapshot save file", "backup create"),
            ("SET a b", "put KEY"),
            ("version", "--version"),
            ("split greeting", "`tinykv-ctl region split`"),
            ("move greeting", "`tinykv-ctl region move`"),
            ("drain 1", "`tinykv-ctl store drain`"),
            ("standby switch-over", "`tinykv-ctl archive switch-over`"),
            ("store remove 1", "`tinykv-ctl store drain STORE`"),
            ("scan --limit ten", "--limit <N> takes a whole number"),
        ] {
            let words = ["tinykv-ctl"].into_iter().chain(line.split(' '));
            let error = Cli::read(&words.map(Into::into).collect::<Vec<_>>()).expect_err(line);
            assert!(
                hint(&error).is_some_and(|it| it.contains(expected)),
                "{line}"
            );
        }
    }
}
