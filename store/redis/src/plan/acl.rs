//! The reading subcommands of `ACL`. Users are changed with `tinykv-ctl user`.

use bytes::Bytes;
use tinykv_types::commands;

use super::commands::details::{CATEGORIES, is_in_category};
use super::{Action, Arguments, Plan, Reply, Session, excerpt, help, is_among, parse_integer};

/// Default and maximum length of a generated password.
const PASSWORD_BITS: usize = 256;
const PASSWORD_BITS_MAX: usize = 4096;

/// Default number of entries of `ACL LOG`.
const LOG_ENTRIES: usize = 10;

const HELP: &[&str] = &[
    "ACL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CAT [<category>]",
    "    List the categories, or the commands of one.",
    "DRYRUN <user> <command> [<arg> ...]",
    "    Check a user's grants for a command.",
    "GENPASS [<bits>]",
    "    Return a random password.",
    "GETUSER <user>",
    "    Describe a user's grants.",
    "LIST",
    "    Describe the grants of all users.",
    "LOG [<count> | RESET]",
    "    Return or forget this store's latest refusals.",
    "USERS",
    "    List the users.",
    "WHOAMI",
    "    Return the user of the connection.",
];

/// A subcommand that needs more than the session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AclQuery {
    Users,
    List,
    User(String),
    DryRun { user: String, words: Vec<Bytes> },
    Log { entries: usize },
    ResetLog,
    Password { digits: usize },
}

pub(super) fn acl(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let answer = |reply| Ok(Action::Answer(reply));
    let name = |word: &Bytes| String::from_utf8_lossy(word).into_owned();
    let query = match (arguments.subcommand().as_str(), &arguments.words[1..]) {
        ("whoami", []) => return answer(Reply::text(session.user.as_deref().unwrap_or("default"))),
        ("help", []) => return answer(help(HELP)),
        ("cat", []) => return answer(Reply::names(CATEGORIES)),
        ("cat", [category]) => return answer(commands_of(category)?),
        ("users", []) => AclQuery::Users,
        ("list", []) => AclQuery::List,
        ("getuser", [user]) => AclQuery::User(name(user)),
        ("dryrun", [user, words @ ..]) if !words.is_empty() => AclQuery::DryRun {
            user: name(user),
            words: words.to_vec(),
        },
        ("log", []) => AclQuery::Log {
            entries: LOG_ENTRIES,
        },
        ("log", [word]) if is_among(word, &["reset"]) => AclQuery::ResetLog,
        ("log", [count]) => AclQuery::Log {
            entries: parse_size(count)?,
        },
        ("genpass", bits @ ([] | [_])) => {
            match bits.first().map_or(Ok(PASSWORD_BITS), parse_size)? {
                bits @ 1..=PASSWORD_BITS_MAX => AclQuery::Password {
                    digits: bits.div_ceil(4),
                },
                _ => {
                    return Err(Reply::error(format!(
                        "a password has 1 to {PASSWORD_BITS_MAX} bits"
                    )));
                }
            }
        }
        ("setuser" | "deluser" | "load" | "save", _) => {
            return Err(Reply::error(
                "TinyKV does not support changing users through ACL: use `tinykv-ctl user`",
            ));
        }
        (
            "whoami" | "help" | "cat" | "users" | "list" | "getuser" | "dryrun" | "log" | "genpass",
            _,
        ) => {
            return Err(arguments.wrong_subcommand_arity());
        }
        _ => return Err(arguments.unknown_subcommand()),
    };
    Ok(Action::Acl(query))
}

fn commands_of(category: &[u8]) -> Result<Reply, Reply> {
    let known = CATEGORIES.into_iter().find(|it| is_among(category, &[it]));
    let known =
        known.ok_or_else(|| Reply::error(format!("Unknown category '{}'", excerpt(category))))?;
    let specs = commands::all().filter(|it| is_in_category(it, known));
    Ok(Reply::names(specs.map(|it| it.name)))
}

/// Parses a number, of which a negative one counts as 0.
fn parse_size(word: &Bytes) -> Result<usize, Reply> {
    Ok(usize::try_from(parse_integer(word)?).unwrap_or(0))
}
