//! Adds each line of `examples.txt` to the help of its command.

use clap::{Command, CommandFactory};

use super::Cli;
use super::keys::update;

const EXAMPLES: &str = include_str!("examples.txt");

/// Returns the command-line definition, with examples added to the help.
pub(super) fn command() -> Command {
    super::help::with_grouped_help(super::help::with_brief_globals(Cli::command()))
        .mut_subcommands(super::aliases::with_synonyms)
        .mut_subcommands(|command| with_examples(command, ""))
}

fn lines() -> impl Iterator<Item = &'static str> {
    EXAMPLES.lines().chain(update::EXAMPLES.lines())
}

fn with_examples(command: Command, parents: &str) -> Command {
    let path = format!("{parents}{} ", command.get_name());
    let own = lines().filter(|line| line.starts_with(&path) || *line == path.trim_end());
    let lines: String = own.flat_map(|line| ["\n  tinykv-ctl ", line]).collect();
    debug_assert!(!lines.is_empty(), "{path}has no example");
    let before = command
        .get_after_help()
        .map(|text| format!("{text}\n\n"))
        .unwrap_or_default();
    command
        .after_help(format!("{before}Examples:{lines}"))
        .mut_subcommands(|it| with_examples(it, &path))
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_help_example_parses() {
        for line in super::lines() {
            super::command()
                .no_binary_name(true)
                .try_get_matches_from(line.split(' '))
                .expect(line);
        }
    }
}
