//! Describes users, their grants and refusals in the notation of Redis's `ACL`. No hash of a secret is shown.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ring::rand::{SecureRandom, SystemRandom};
use tinykv_access::{Family, Grant, Level, Rights};
use tinykv_process::security::{Guard, Refusal, Session};
use tinykv_types::commands;
use tinykv_types::reply::Reply;

use super::{Executor, access};
use crate::plan::{self, AclQuery, Action};

/// The rules of one user.
struct Rules {
    flags: &'static [&'static str],
    keys: String,
    channels: String,
    commands: &'static str,
}

impl Executor {
    pub(super) fn answer_acl(&self, query: AclQuery, caller: &Session) -> Reply {
        let guard = caller.guard();
        match query {
            AclQuery::Password { digits } => password(digits),
            _ if let Err(denial) = caller.check_grant(&Grant::EVERYTHING) => {
                access::denial_reply(&caller.record_denial("acl", denial))
            }
            AclQuery::Users => Reply::Array(users(guard).keys().map(Reply::text).collect()),
            AclQuery::List => Reply::Array(
                users(guard)
                    .iter()
                    .map(|(name, it)| it.line(name))
                    .collect(),
            ),
            AclQuery::User(name) => users(guard).get(&name).map_or(Reply::Null, Rules::record),
            AclQuery::DryRun { user, words } if users(guard).contains_key(&user) => {
                dry_run(&words, &caller.impersonate(&user))
            }
            AclQuery::DryRun { .. } => Reply::error("User not found"),
            AclQuery::Log { entries } => {
                caller.record_change("ACL LOG", None);
                let refusals = guard.recent_refusals();
                Reply::Array(refusals.iter().take(entries).map(log_entry).collect())
            }
            AclQuery::ResetLog => {
                caller.record_change("ACL LOG RESET", None);
                guard.forget_refusals();
                Reply::OK
            }
        }
    }
}

/// Plans a command for a connection of its own, and checks the result like a real one.
fn dry_run(words: &[Bytes], user: &Session) -> Reply {
    match commands::find(&words[0]).map(|spec| spec.check_arity(words)) {
        None => return Reply::error("Command not found"),
        Some(Err(text)) => return Reply::coded_error(text),
        Some(Ok(())) => {}
    }
    let checked = match plan::plan(words, &mut plan::Session::default()).1 {
        Action::Call(call) => access::check(&call, user),
        Action::Subscribe(kind, names) => access::check_subscription(kind, &names, user),
        Action::Acl(AclQuery::Password { .. }) => Ok(()),
        Action::Acl(_) => user.check_grant(&Grant::EVERYTHING),
        _ => Ok(()),
    };
    checked.map_or_else(Reply::text, |()| Reply::OK)
}

impl Rules {
    fn unrestricted(flags: &'static [&'static str]) -> Rules {
        Rules {
            flags,
            keys: "~*".to_owned(),
            channels: "&*".to_owned(),
            commands: "+@all",
        }
    }

    fn granted(rights: Rights<'_>) -> Rules {
        let [readable, writable] = [Level::Read, Level::Write].map(|level| {
            BTreeSet::from_iter(rights.prefixes(level, Family::Raw).map(|it| pattern(&it)))
        });
        let keys = readable.iter().map(|it| {
            if writable.contains(it) {
                format!("~{it}")
            } else {
                format!("%R~{it}")
            }
        });
        Rules {
            flags: &["on"],
            keys: Vec::from_iter(keys).join(" "),
            channels: Vec::from_iter(readable.iter().map(|it| format!("&{it}"))).join(" "),
            commands: if rights.includes(&Grant::EVERYTHING) {
                "+@all"
            } else {
                "+@all -@admin"
            },
        }
    }

    fn line(&self, name: &str) -> Reply {
        let mut words = [&["user", name], self.flags].concat();
        words.extend([&*self.keys, &*self.channels, self.commands]);
        words.retain(|it| !it.is_empty());
        Reply::text(words.join(" "))
    }

    fn record(&self) -> Reply {
        Reply::record(vec![
            ("flags", Reply::names(self.flags.iter().copied())),
            ("passwords", Reply::Array(Vec::new())),
            ("commands", Reply::text(self.commands)),
            ("keys", Reply::text(&self.keys)),
            ("channels", Reply::text(&self.channels)),
            ("selectors", Reply::Array(Vec::new())),
        ])
    }
}

/// Returns the rules that are in force, by user.
fn users(guard: &Guard) -> BTreeMap<String, Rules> {
    let policy = guard.policy();
    let mut users = BTreeMap::from_iter(policy.users.keys().map(|name| {
        let rights = policy.rights(name).filter(|_| guard.has_tls());
        (
            name.clone(),
            rights.map_or_else(|| Rules::unrestricted(&["on"]), Rules::granted),
        )
    }));
    if guard.is_open() {
        let flags: &[&str] = if guard.has_redis_password() {
            &["on"]
        } else {
            &["on", "nopass"]
        };
        users.insert("default".to_owned(), Rules::unrestricted(flags));
    }
    users
}

/// Returns the pattern of the keys with a prefix, as one printable word.
fn pattern(prefix: &[u8]) -> String {
    let escaped = prefix.iter().map(|byte| match char::from(*byte) {
        special @ ('*' | '?' | '[' | '\\') => format!("\\{special}"),
        plain if plain.is_ascii_graphic() => plain.to_string(),
        _ => format!("\\x{byte:02x}"),
    });
    String::from_iter(escaped) + "*"
}

fn log_entry(refusal: &Refusal) -> Reply {
    let reason = if refusal.is_permission_denied {
        "command"
    } else {
        "auth"
    };
    Reply::record(vec![
        ("count", Reply::Integer(1)),
        ("reason", Reply::text(reason)),
        ("context", Reply::text("toplevel")),
        ("object", Reply::text(&refusal.action)),
        ("username", Reply::text(&refusal.user)),
        (
            "age-seconds",
            Reply::Double(refusal.at.elapsed().as_secs_f64()),
        ),
        (
            "client-info",
            Reply::text(
                refusal
                    .address
                    .map_or_else(String::new, |it| format!("addr={it}")),
            ),
        ),
    ])
}

fn password(digits: usize) -> Reply {
    let mut random = vec![0; digits.div_ceil(2)];
    match SystemRandom::new().fill(&mut random) {
        Ok(()) => Reply::text(&hex::encode(random)[..digits]),
        Err(_) => Reply::error("the system gives no random bytes"),
    }
}
