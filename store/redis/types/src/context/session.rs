//! The caller of a unit: its database, protocol and grants, and what it gets besides replies.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use tinykv_keys::{Database, KEY_BYTES_MAX, LimitError, escaped};
use tinykv_mutants::{Mutant, planted};

use crate::failure::{Failure, Outcome, error, error_with_code};
use crate::glob;
use crate::reply::Protocol;
use crate::script::Interpreter;
use crate::time::Times;
use crate::unit::{Blocked, Channel, Grants, Message, Recipients, Search};

/// Maximum number of a key's bytes that an error shows.
const EXCERPT_BYTES_MAX: usize = 64;

/// The state that the commands of a unit share.
#[derive(Default)]
pub(crate) struct Session<'a> {
    pub(crate) database: Database,
    /// The protocol of the current command. Some replies have a different shape in each.
    pub(crate) protocol: Protocol,
    pub(crate) times: Times,
    pub(crate) grants: Option<&'a Grants>,
    /// The first grant that the caller has lacked, even if a script caught the error.
    pub(crate) missing_grant: OnceCell<String>,
    pub(crate) interpreter: Option<&'a dyn Interpreter>,
    pub(crate) listings: &'a [(Search, Vec<Bytes>)],
    /// The keys that the running script has declared, or `None` outside scripts.
    pub(crate) script_keys: Option<Vec<Bytes>>,
    /// Whether the current command is alone, outside any transaction or script.
    pub(crate) may_block: bool,
    /// Whether a command has made a write that needs disk space.
    pub(crate) adds_data: bool,
    pub(crate) blocked: Option<Blocked>,
    pub(crate) messages: Vec<Message>,
    pub(crate) recipients: Option<&'a Recipients>,
    /// The channels to which a script has published without knowing their recipients.
    pub(crate) uncounted: BTreeSet<Channel>,
}

/// The level of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

impl Session<'_> {
    /// Fails unless the caller has a grant for a raw key or a channel.
    pub(crate) fn check(&self, access: Access, raw_key: &Bytes) -> Outcome<()> {
        let Some(grants) = self.grants else {
            return Ok(());
        };
        if planted(Mutant::UndeclaredKeyUngranted)
            && self
                .script_keys
                .as_ref()
                .is_some_and(|keys| !keys.contains(raw_key))
        {
            return Ok(());
        }
        let (level, prefixes) = match access {
            Access::Read => ("read", &grants.readable),
            Access::Write => ("write", &grants.writable),
        };
        if prefixes.iter().any(|prefix| raw_key.starts_with(prefix)) {
            Ok(())
        } else {
            Err(self.deny(
                grants,
                &format!("{level} on key {}", key_excerpt(raw_key, "``")),
            ))
        }
    }

    /// Fails unless the caller may read all keys that a pattern could match.
    pub(crate) fn check_pattern(&self, pattern: &[u8]) -> Outcome<()> {
        let Some(grants) = self.grants else {
            return Ok(());
        };
        let prefix = glob::prefix(pattern);
        let lower = self.database.raw_key(&prefix).map_or(prefix, Bytes::from);
        if grants
            .readable
            .iter()
            .any(|prefix| lower.starts_with(prefix))
        {
            return Ok(());
        }
        let (lower, upper) = (
            key_excerpt(&lower, "the first key"),
            key_excerpt(&glob::prefix_end(&lower), "the last"),
        );
        Err(self.deny(
            grants,
            &format!("read on the whole range from {lower} to {upper}"),
        ))
    }

    #[cold]
    fn deny(&self, grants: &Grants, lacks: &str) -> Box<Failure> {
        self.missing_grant.get_or_init(|| lacks.to_owned());
        let user = &grants.user;
        error_with_code(&format!(
            "NOPERM user {user} lacks {lacks}: an administrator can give it with `tinykv-ctl user grant`"
        ))
    }
}

impl Grants {
    /// Describes the grant that is missing to write a raw key, if one is.
    pub fn missing_to_write(&self, raw_key: &Bytes) -> Option<String> {
        let session = Session {
            grants: Some(self),
            ..Session::default()
        };
        session.check(Access::Write, raw_key).err()?;
        session.missing_grant.into_inner()
    }
}

/// Maps a key of a database to a valid raw key.
pub(crate) fn raw_key(database: Database, word: &Bytes) -> Outcome<Bytes> {
    let raw_key = if database.number() == 0 && !word.starts_with(Database::RESERVED) {
        Some(word.clone())
    } else {
        database.raw_key(word).map(Bytes::from)
    };
    let Some(raw_key) = raw_key else {
        let prefix = Database::RESERVED.escape_ascii();
        return Err(error(&format!(
            "keys that begin with `{prefix}` are reserved for databases 1 to 15"
        )));
    };
    match tinykv_keys::check_key(&raw_key) {
        Ok(()) => Ok(raw_key),
        Err(LimitError::EmptyKey) => Err(error(&format!(
            "the key is empty; keys have 1 to {KEY_BYTES_MAX} bytes"
        ))),
        Err(limit) => Err(error(&limit.to_string())),
    }
}

fn key_excerpt(key: &[u8], if_empty: &str) -> String {
    match key.len() {
        0 => if_empty.to_owned(),
        1..=EXCERPT_BYTES_MAX => format!("`{}`", escaped(key)),
        _ => format!("`{}…`", escaped(&key[..EXCERPT_BYTES_MAX])),
    }
}
