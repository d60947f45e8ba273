//! The grouped list of commands in `--help`, and hints for words that other tools use.

use std::fmt::Write;

use clap::Command;
use clap::error::ContextKind;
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
        "`tinykv-ctl backup create DIR --wait`, and `tinykv-ctl restore DIR`",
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

/// Returns a hint if the command line was rejected for using another tool's command or flag, or a
/// verb without its noun.
pub(crate) fn hint(error: &clap::Error) -> Option<String> {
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
    // Below a noun, clap's own list of that noun's verbs is the better hint.
    let is_first_word = error
        .get(ContextKind::Usage)
        .is_some_and(|it| it.to_string().split_whitespace().nth(2) == Some("[OPTIONS]"));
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
