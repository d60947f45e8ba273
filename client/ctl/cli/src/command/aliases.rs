//! Aliases: the synonyms of verbs, the commands of `pd-ctl`, and the forms that users infer from other
//! commands of `tinykv-ctl`.

use std::collections::BTreeMap;
use std::ffi::OsString;

use clap::{Command, CommandFactory};

use super::Cli;

/// Verbs, each with further words that mean it below a noun that has no verb of that name. An earlier
/// row takes precedence.
const SYNONYMS: [(&str, &[&str]); 8] = [
    ("remove", &["delete", "del", "rm"]),
    ("delete", &["remove", "del", "rm"]),
    ("del", &["remove", "delete", "rm"]),
    ("add", &["create"]),
    ("create", &["add"]),
    ("status", &["show"]),
    ("list", &["ls", "show", "status"]),
    ("show", &["list", "ls"]),
];

/// Pairs of an alias and its translation. `#…` matches a number and `$…` matches any word. Flags
/// may follow an alias.
const ALIASES: [(&str, &str); 43] = [
    ("health", "status"),
    ("region #r", "region show #r"),
    ("region key $k", "region find $k"),
    ("region scan", "region list"),
    ("region split #r --key $k", "region split $k --region #r"),
    ("region", "region list"),
    ("split-region -r #r -k $k", "region split $k --region #r"),
    (
        "operator add split-region #r --policy=approximate",
        "region split --region #r",
    ),
    ("operator add split-region #r", "region split --region #r"),
    ("operator add merge-region #r #t", "region merge #r #t"),
    ("operator add scatter-region #r", "region scatter #r"),
    (
        "operator add add-peer #r #s",
        "region add-peer #r --store #s",
    ),
    (
        "operator add remove-peer #r #s",
        "region remove-peer #r --store #s",
    ),
    (
        "operator add transfer-peer #r #s #t",
        "region move #r --from #s --to #t",
    ),
    (
        "operator add transfer-leader #r #s",
        "region transfer-leader #r --to #s",
    ),
    ("operator remove #r", "operator cancel --region #r"),
    ("operator show", "operator list"),
    ("store delete #s", "store drain #s"),
    ("store cancel-delete #s", "store cancel-drain #s"),
    ("store #s", "explain store #s"),
    ("store", "store list"),
    (
        "scheduler add evict-leader-scheduler #s",
        "store evict-leader #s",
    ),
    ("scheduler show", "scheduler list"),
    ("hot read", "region hot --read"),
    ("hot write", "region hot --write"),
    ("member leader show", "member list"),
    ("member", "member list"),
    ("store show $s", "explain store $s"),
    ("store status $s", "explain store $s"),
    ("operator show #r", "explain operator #r"),
    ("backup status", "backup schedule"),
    ("backup restore $u", "restore $u"),
    ("archive restore $u", "restore $u"),
    ("rule add", "rule set"),
    ("config get", "config show"),
    ("config get $n", "config show"),
    ("import --file $f", "import $f"),
    ("region keep --prefix $k", "region keep $k"),
    // `get`, `del` and `watch` take the key first.
    ("scan $k --prefix", "scan --prefix $k"),
    ("txn scan $k --prefix", "txn scan --prefix $k"),
    ("count $k --prefix", "count --prefix $k"),
    ("checksum $k --prefix", "checksum --prefix $k"),
    ("export $k --prefix", "export --prefix $k"),
];

/// Adds the hidden synonyms of a noun's verbs.
pub(super) fn with_synonyms(mut noun: Command) -> Command {
    for (verb, synonyms) in SYNONYMS {
        if noun.get_subcommands().any(|it| it.get_name() == verb) {
            let is_free = |word: &&&str| noun.find_subcommand(word).is_none();
            let free = Vec::from_iter(synonyms.iter().filter(is_free).copied());
            noun = noun.mut_subcommands(|it| {
                let is_verb = it.get_name() == verb;
                it.aliases(free.iter().filter(|_| is_verb))
            });
        }
    }
    noun
}

/// Translates a command line. Returns `None` if no alias matches.
pub(super) fn translate(arguments: &[OsString]) -> Option<Vec<OsString>> {
    let ((program, rest), command) = (arguments.split_first()?, Cli::command());
    let (mut globals, mut words, mut rest) =
        (Vec::new(), Vec::new(), rest.iter().map(|it| it.to_str()));
    while let Some(word) = rest.next() {
        let word = word?;
        let name = word.split('=').next()?;
        let is_named = |flag: &clap::Arg| {
            flag.get_long().is_some_and(|it| name == format!("--{it}"))
                || flag.get_short().is_some_and(|it| name == format!("-{it}"))
        };
        // Each global flag takes a value.
        match command.get_arguments().any(is_named) {
            true if word == name => globals.extend([word, rest.next()??]),
            true => globals.push(word),
            false => words.push(word),
        }
    }
    let ours = ALIASES
        .iter()
        .find_map(|(theirs, ours)| rewrite(&words, theirs, ours))?;
    Some(
        [program.clone()]
            .into_iter()
            .chain(globals.into_iter().chain(ours).map(OsString::from))
            .collect(),
    )
}

fn rewrite<'a>(words: &[&'a str], theirs: &str, ours: &'a str) -> Option<Vec<&'a str>> {
    let (words, flags) = words.split_at_checked(theirs.split(' ').count())?;
    let typed: BTreeMap<&str, &str> = theirs.split(' ').zip(words.iter().copied()).collect();
    let fits = typed.iter().all(|(pattern, word)| match &pattern[..1] {
        "#" => word.parse::<u64>().is_ok(),
        "$" => !word.starts_with("--"),
        _ => pattern == word,
    });
    let ours = ours
        .split(' ')
        .map(|word| typed.get(word).copied().unwrap_or(word));
    (fits && flags.first().is_none_or(|it| it.starts_with('-')))
        .then(|| ours.chain(flags.iter().copied()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_alias_parses_as_its_native_command() {
        let read = |line: &str| {
            let line = format!("ctl -u host:1 {line} --format=raw")
                .replace("rule add", "rule add --cluster")
                .replace("rule set", "rule set --cluster")
                .replace("#r", "7")
                .replace("#s", "8")
                .replace("$s", "8")
                .replace("#t", "9");
            format!(
                "{:?}",
                Cli::read(&line.split(' ').map(OsString::from).collect::<Vec<_>>()).expect(&line)
            )
        };
        for (theirs, ours) in ALIASES {
            assert_eq!(read(theirs), read(ours));
        }
    }

    #[test]
    fn every_noun_takes_every_word_for_removing_and_listing() {
        for noun in super::super::examples::command().get_subcommands() {
            for words in [&["remove", "delete", "del", "rm"][..], &["list", "ls"]] {
                let verbs = words.iter().map(|it| noun.find_subcommand(it));
                let verbs = Vec::from_iter(verbs.map(|it| it.map(Command::get_name)));
                assert!(verbs.iter().all(|it| *it == verbs[0]), "{noun}: {verbs:?}");
            }
        }
    }
}
