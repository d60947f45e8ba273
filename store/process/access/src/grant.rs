//! Grants, each of which allows an access level on a scope of keys.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};
use tinykv_keys::{KeyspaceMode, prefixed_key};

/// An access level. Each level includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Read keys.
    Read,
    /// Write and delete keys.
    Write,
    /// Grant and revoke within the scope. With cluster scope, also manage users, stores, regions
    /// and settings.
    Admin,
}

/// The keys that a grant covers, both raw and transactional.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// All keys.
    Cluster,
    /// Keys outside keyspaces that begin with these bytes.
    Prefix(Vec<u8>),
    /// Keys of one keyspace.
    Keyspace {
        /// The keyspace id.
        id: u32,
        /// The key prefix within the keyspace; may be empty.
        prefix: Vec<u8>,
    },
}

/// The kinds of keys that are stored separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// Raw keys outside keyspaces.
    Raw,
    /// Raw keys that carry the prefix of their keyspace.
    KeyspaceRaw,
    /// Transactional keys, with or without the prefix of a keyspace.
    Transactional,
}

/// A permission: an access level on a scope of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The access level.
    pub level: Level,
    /// The keys covered.
    pub scope: Scope,
}

impl Scope {
    /// Returns whether this scope covers every key of `other`.
    pub fn contains(&self, other: &Scope) -> bool {
        match (self, other) {
            (Scope::Cluster, _) => true,
            (Scope::Prefix(own), Scope::Prefix(other)) => other.starts_with(own),
            (
                Scope::Keyspace { id, prefix },
                Scope::Keyspace {
                    id: other,
                    prefix: longer,
                },
            ) => id == other && longer.starts_with(prefix),
            _ => false,
        }
    }

    /// Returns the prefix of this scope's keys in `family`, as they appear in requests, or `None`
    /// if it has no such keys.
    pub(crate) fn prefix(&self, family: Family) -> Option<Cow<'_, [u8]>> {
        match (self, family) {
            (Scope::Cluster, _) => Some(Cow::Borrowed(&[])),
            (Scope::Prefix(_), Family::KeyspaceRaw) | (Scope::Keyspace { .. }, Family::Raw) => None,
            (Scope::Prefix(prefix), _) => Some(Cow::Borrowed(prefix)),
            (Scope::Keyspace { id, prefix }, Family::KeyspaceRaw) => {
                prefixed_key(KeyspaceMode::Raw, *id, prefix).map(Cow::Owned)
            }
            (Scope::Keyspace { id, prefix }, Family::Transactional) => {
                prefixed_key(KeyspaceMode::Transactional, *id, prefix).map(Cow::Owned)
            }
        }
    }
}

impl Grant {
    /// The grant of a cluster administrator.
    pub const EVERYTHING: Grant = Grant {
        level: Level::Admin,
        scope: Scope::Cluster,
    };

    /// Returns whether this grant allows everything that `other` allows.
    pub fn includes(&self, other: &Grant) -> bool {
        self.level >= other.level && self.scope.contains(&other.scope)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Level::Read => "read",
            Level::Write => "write",
            Level::Admin => "admin",
        })
    }
}

/// Formats the beginning of a key for a denial or the audit log, or returns `if_empty`.
pub fn display_key(key: &[u8], if_empty: &str) -> String {
    const BYTES_MAX: usize = 64;
    match key.len() {
        0 => if_empty.to_owned(),
        1..=BYTES_MAX => format!("`{}`", tinykv_keys::escaped(key)),
        _ => format!("`{}…`", tinykv_keys::escaped(&key[..BYTES_MAX])),
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |bytes: &[u8]| match str::from_utf8(bytes) {
            Ok(text) if !text.contains(char::is_control) => text.to_owned(),
            _ => bytes.escape_ascii().to_string(),
        };
        write!(f, "{} on ", self.level)?;
        match &self.scope {
            Scope::Cluster => f.write_str("the cluster"),
            Scope::Prefix(prefix) => write!(f, "`{}`", text(prefix)),
            Scope::Keyspace { id, prefix } if prefix.is_empty() => write!(f, "keyspace {id}"),
            Scope::Keyspace { id, prefix } => write!(f, "`{}` of keyspace {id}", text(prefix)),
        }
    }
}
