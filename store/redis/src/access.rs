//! Authenticates connections and authorizes their calls. Calls are executed with the store's own
//! permissions, so this is their only access check.

use bytes::Bytes;
use tinykv_access::Family::Raw;
use tinykv_access::Level::{Read, Write};
use tinykv_access::Login;
use tinykv_process::security::{Denial, Session};

use crate::command::{Access, Call};
use crate::glob;
use crate::reply::Reply;

/// The user assumed for a password that is sent without a user name.
const DEFAULT_USER: &[u8] = b"default";

/// Returns the credentials in an `AUTH` or `HELLO … AUTH` command: an optional user name, then a
/// secret.
pub(super) fn claim(words: &[Bytes]) -> Option<&[Bytes]> {
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let mut options = match words {
        [name, rest @ ..] if is(name, "auth") => {
            return (1..=2).contains(&rest.len()).then_some(rest);
        }
        [name, _, options @ ..] if is(name, "hello") => options,
        _ => return None,
    };
    while !is(options.first()?, "auth") {
        options = options.get(2..)?;
    }
    options.get(1..3)
}

/// Converts credentials into a login. A token identifies its user, so clients without a user name
/// may send it alone or as the default user's password.
pub(super) fn login(claim: &[Bytes]) -> Option<Login> {
    match claim {
        [user, secret] if user != DEFAULT_USER => Login::new(user, secret),
        [.., secret] => Login::from_token(secret).or_else(|| Login::new(DEFAULT_USER, secret)),
        [] => None,
    }
}

/// Rejects a call for which the caller lacks a grant.
pub(super) fn check(call: &Call, caller: &Session) -> Result<(), Denial> {
    let all_like = |level, pattern: &[u8]| {
        let prefix = glob::prefix(pattern);
        caller.check_range(level, Raw, &prefix, &glob::behind(&prefix))
    };
    match call {
        _ if caller.guard().is_open() => Ok(()),
        Call::Scan(page) => all_like(Read, page.pattern.as_deref().unwrap_or(b"*")),
        Call::Keys(pattern) => all_like(Read, pattern),
        Call::Count | Call::CountBehind(_) | Call::RandomKey => all_like(Read, b"*"),
        Call::Watch { keys, .. } => caller.check_keys(Read, Raw, keys),
        Call::Execute { queue, watched } => {
            if let Some(watched) = watched {
                caller.check_keys(
                    Read,
                    Raw,
                    watched.0.lock().expected.iter().map(|it| &it.key),
                )?;
            }
            caller.check_keys(Read, Raw, queue.keys())?;
            caller.check_keys(
                Write,
                Raw,
                queue.steps().flat_map(|step| step.written_keys()),
            )
        }
        Call::Transact { transaction, .. } => {
            caller.check_keys(Read, Raw, transaction.keys())?;
            let steps = transaction.steps.iter();
            caller.check_keys(Write, Raw, steps.flat_map(|step| step.written_keys()))
        }
        _ if let Some(keys) = call.point_reads() => caller.check_keys(Read, Raw, keys),
        call => match call.access() {
            Access::Read(keys) => caller.check_keys(Read, Raw, keys),
            Access::Write(keys) => caller.check_keys(Write, Raw, keys),
            Access::Everything => all_like(Write, b"*"),
        },
    }
}

/// Converts a denial into an error with the code that Redis clients expect.
pub(super) fn refusal(denial: &Denial) -> Reply {
    Reply::Error(match denial {
        Denial::WrongSecret => {
            "WRONGPASS invalid username-password pair or user is disabled.".to_owned()
        }
        Denial::NoIdentity => "NOAUTH Authentication required.".to_owned(),
        denial if denial.is_about_rights() => format!("NOPERM {denial}"),
        denial => format!("NOAUTH {denial}"),
    })
}
