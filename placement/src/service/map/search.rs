//! Finds the regions of a typed key. Each kind of keys may have it in another region.

use serde::Serialize;
use tinykv_keys::{KeySet, KeyView, KeyspaceMode, memcomparable};
use tinykv_raft::GroupId;

use crate::service::regions::region_containing;
use crate::state::Routes;

/// A set of keys in which the page searches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum KeyKind {
    Raw,
    Transactional,
    /// The keys of the keyspace DEFAULT.
    KeyspaceRaw,
    KeyspaceTransactional,
}

/// The region that holds a key of one kind.
#[derive(Clone, Copy, Debug)]
pub(super) struct Match {
    pub(super) kind: KeyKind,
    pub(super) region: GroupId,
}

impl KeyKind {
    pub(super) fn keys(self) -> KeySet {
        let in_default = |mode| KeySet::in_keyspace(mode, 0).expect("the id of DEFAULT is valid");
        match self {
            KeyKind::Raw => KeySet::RAW,
            KeyKind::Transactional => KeySet::TRANSACTIONAL,
            KeyKind::KeyspaceRaw => in_default(KeyspaceMode::Raw),
            KeyKind::KeyspaceTransactional => in_default(KeyspaceMode::Transactional),
        }
    }

    pub(super) fn has_keyspace(self) -> bool {
        matches!(self, KeyKind::KeyspaceRaw | KeyKind::KeyspaceTransactional)
    }
}

/// Returns the key's region for each kind, first for those without a keyspace.
pub(super) fn find(routes: &Routes, key: &[u8]) -> Vec<Match> {
    let kinds = [
        KeyKind::Raw,
        KeyKind::Transactional,
        KeyKind::KeyspaceRaw,
        KeyKind::KeyspaceTransactional,
    ];
    Vec::from_iter(kinds.into_iter().filter_map(|kind| {
        let region = if kind == KeyKind::Raw {
            region_containing(routes, key, KeyView::Raw)
        } else {
            routes.containing(&memcomparable::encode(&kind.keys().prefixed(key)))
        };
        region.map(|it| Match {
            kind,
            region: it.id,
        })
    }))
}
