//! Finds commands by name.

mod rows;

use std::sync::LazyLock;

use bytes::Bytes;

use super::Spec;
use crate::context::Context;
use crate::failure::Outcome;

/// The number of buckets of the index; several times the number of commands.
const BUCKETS: usize = 1024;

/// A command with its implementation.
pub(crate) struct Command {
    pub(crate) spec: Spec,
    pub(super) audience: Audience,
    pub(super) run: fn(&mut Context<'_>, &[Bytes]) -> Outcome,
}

/// The callers for which a unit executes a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    /// Clients and their scripts.
    Clients,
    /// Only scripts, because the connection's store answers clients itself.
    Scripts,
    /// None: the connection's store answers clients, and scripts cannot call the command.
    Port,
    /// Only TinyKV's own programs.
    Programs,
}

impl Command {
    pub(super) fn public_spec(&self) -> Option<&Spec> {
        (self.audience != Audience::Programs).then_some(&self.spec)
    }
}

pub(super) fn all() -> impl Iterator<Item = &'static Command> {
    rows::ROWS.iter()
}

/// Looks up a command of any audience, ignoring case.
pub(crate) fn lookup(name: &[u8]) -> Option<&'static Command> {
    static INDEX: LazyLock<Vec<Vec<&Command>>> = LazyLock::new(|| {
        let mut index = vec![Vec::new(); BUCKETS];
        all().for_each(|command| index[bucket(command.spec.name.as_bytes())].push(command));
        index
    });
    INDEX[bucket(name)]
        .iter()
        .copied()
        .find(|command| name.eq_ignore_ascii_case(command.spec.name.as_bytes()))
}

/// Returns the names and arities of a command's subcommands.
pub(crate) fn subcommands(name: &str) -> &'static [(&'static str, i64)] {
    match name {
        "object" => &[
            ("encoding", 3),
            ("freq", 3),
            ("idletime", 3),
            ("refcount", 3),
            ("help", 2),
        ],
        "memory" => &[("usage", -3), ("help", 2)],
        "xinfo" => &[("consumers", 4), ("groups", 3), ("stream", -3), ("help", 2)],
        "function" => &[
            ("delete", 3),
            ("dump", 2),
            ("flush", -2),
            ("kill", 2),
            ("list", -2),
            ("load", -3),
            ("restore", -3),
            ("stats", 2),
            ("help", 2),
        ],
        "xgroup" => &[
            ("create", -5),
            ("createconsumer", 5),
            ("delconsumer", 5),
            ("destroy", 4),
            ("setid", -5),
            ("help", 2),
        ],
        _ => &[],
    }
}

fn bucket(name: &[u8]) -> usize {
    name.iter().take(16).fold(0, |hash, byte| {
        (hash * 31 + usize::from(byte.to_ascii_lowercase())) % BUCKETS
    })
}
