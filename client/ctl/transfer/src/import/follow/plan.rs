//! Decides what a replicated command means for the cluster, without I/O.

use bytes::Bytes;
use tinykv_keys::{Database, check_key};
use tinykv_types::commands::replay::SourceKey;
use tinykv_types::rdb::payload;
use tinykv_types::{commands, number};

use super::link::Command;

pub(super) const REPLICATES_SCRIPTS: &str =
    "it replicates scripts instead of their effects; set lua-replicate-commands to yes";

/// The treatment of a command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Ignore,
    Select(i64),
    /// The command runs in this database.
    Apply(Database),
    /// The command exceeds a limit or is unknown, so its keys are copied instead.
    Copy(Vec<SourceKey>),
    /// TinyKV lacks the command.
    Unknown(Database),
    /// One database is emptied, or all.
    Flush(Option<Database>),
    /// This form of the command runs, which may be repeated.
    Function(Vec<Bytes>),
}

/// Returns the treatment of a command in the selected database, or the reason that the move cannot get past it.
pub(super) fn action(command: &Command, selected: i64) -> Result<Action, String> {
    let words = &command.words[..];
    let database = || {
        Database::new(selected).ok_or_else(|| {
            format!("a client has written to database {selected}, and TinyKV has only 0 to 15")
        })
    };
    Ok(match &words[0].to_ascii_lowercase()[..] {
        b"ping" | b"replconf" | b"multi" | b"exec" | b"publish" | b"spublish" | b"script"
        | b"pfcount" => Action::Ignore,
        b"select" => Action::Select(
            words
                .get(1)
                .and_then(|it| number::parse(it))
                .ok_or("it has sent a malformed SELECT")?,
        ),
        b"flushall" => Action::Flush(None),
        b"flushdb" => database().map_or(Action::Ignore, |it| Action::Flush(Some(it))),
        b"function" => Action::Function(repeatable(words)),
        b"swapdb" => return Err("a client has run SWAPDB, which TinyKV lacks".to_owned()),
        b"eval" | b"evalsha" => {
            return Err(REPLICATES_SCRIPTS.to_owned());
        }
        name => {
            let database = database()?;
            let spec = commands::find(name).filter(|it| it.flags.contains(&"write"));
            let Some(positions) = spec
                .map(|it| it.key_positions(words))
                .filter(|it| !it.is_empty())
            else {
                return Ok(Action::Unknown(database));
            };
            if command.is_whole && positions.iter().all(|at| is_valid(database, &words[*at])) {
                Action::Apply(database)
            } else {
                Action::Copy(keys(database, words))
            }
        }
    })
}

/// Returns the keys of a command that TinyKV has: those that it may write, and the invalid ones.
pub(super) fn keys(database: Database, words: &[Bytes]) -> Vec<SourceKey> {
    let positions = commands::find(&words[0])
        .into_iter()
        .flat_map(|it| it.key_positions(words));
    let invalid = positions
        .map(|at| words[at].clone())
        .filter(|it| !is_valid(database, it));
    let written = commands::declared_keys(words, database).filter(|it| it.1);
    let written = written.map(|(raw_key, _)| SourceKey::from_raw(&raw_key));
    invalid
        .map(|name| SourceKey { database, name })
        .chain(written)
        .collect()
}

/// Returns whether TinyKV can hold a key of this name.
pub(super) fn is_valid(database: Database, name: &[u8]) -> bool {
    database
        .raw_key(name)
        .is_some_and(|it| check_key(&it).is_ok())
}

/// Returns whether a command is a write that cannot stem from an expiry.
pub(super) fn is_from_client(action: &Action, words: &[Bytes]) -> bool {
    let is_removal = matches!(
        (&words[0][..], words.len()),
        (b"DEL" | b"UNLINK", 2) | (b"HDEL", _)
    );
    !is_removal && !matches!(action, Action::Ignore | Action::Select(_))
}

/// Returns whether a command may give a field an expiry.
pub(super) fn may_expire_fields(command: &Command) -> bool {
    match &command.words[0].to_ascii_lowercase()[..] {
        b"hexpire" | b"hpexpire" | b"hexpireat" | b"hpexpireat" | b"hsetex" | b"hgetex" => true,
        b"restore" => {
            !command.is_whole
                || command
                    .words
                    .get(3)
                    .is_some_and(|it| payload::has_field_expiry(it))
        }
        _ => false,
    }
}

/// Returns whether a command is an `XADD` of an idempotent producer.
pub(super) fn has_producer_id(words: &[Bytes]) -> bool {
    let mut options = words.iter().skip(2).take_while(|it| !it.contains(&b'-'));
    is_among(&words[0], &["xadd"]) && options.any(|it| is_among(it, &["idmp", "idmpauto"]))
}

fn is_among(word: &[u8], names: &[&str]) -> bool {
    names
        .iter()
        .any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
}

fn repeatable(words: &[Bytes]) -> Vec<Bytes> {
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    match words {
        [name, verb, text] if is(verb, "load") => {
            vec![name.clone(), verb.clone(), "REPLACE".into(), text.clone()]
        }
        [_, verb, _, policy @ ..]
            if is(verb, "restore") && !policy.iter().any(|it| is(it, "flush")) =>
        {
            [&words[..3], &["REPLACE".into()]].concat()
        }
        _ => words.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(line: &'static str) -> Command {
        Command {
            words: line.split(' ').map(Bytes::from).collect(),
            is_whole: !line.ends_with("LONG"),
            len: 0,
        }
    }

    #[test]
    fn commands_are_applied_copied_or_refused() {
        let database = Database::default();
        let copy = |names: &[&'static str]| {
            Action::Copy(
                names
                    .iter()
                    .map(|it| SourceKey {
                        database,
                        name: Bytes::from(*it),
                    })
                    .collect(),
            )
        };
        let function = |line| Action::Function(command(line).words);
        for (line, expected, from_client) in [
            ("incr a", Action::Apply(database), true),
            ("DEL a", Action::Apply(database), false),
            ("PUBLISH a b", Action::Ignore, false),
            ("SELECT 16", Action::Select(16), false),
            ("SET a LONG", copy(&["a"]), true),
            ("MSET  1 a 2", copy(&["", "a"]), true),
            ("JSON.SET a $ 1", Action::Unknown(database), true),
            ("chunk.load a 0 0", Action::Unknown(database), true),
            (
                "FUNCTION LOAD text",
                function("FUNCTION LOAD REPLACE text"),
                true,
            ),
            (
                "FUNCTION RESTORE p APPEND",
                function("FUNCTION RESTORE p REPLACE"),
                true,
            ),
            (
                "FUNCTION RESTORE p FLUSH",
                function("FUNCTION RESTORE p FLUSH"),
                true,
            ),
        ] {
            assert_eq!(
                is_from_client(&expected, &command(line).words),
                from_client,
                "{line}"
            );
            assert_eq!(action(&command(line), 0), Ok(expected), "{line}");
        }
        for (line, selected, reason) in [
            ("SWAPDB 0 1", 0, "SWAPDB"),
            ("EVAL x 0", 0, "scripts"),
            ("INCR a", 16, "database 16"),
        ] {
            assert!(
                action(&command(line), selected)
                    .expect_err(line)
                    .contains(reason)
            );
        }
    }
}
