//! Shows whether a backup or an archive is encrypted, and with which keys.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;
use tinykv_backup::{Error, Keys, Location};
use tinykv_console::output;

/// The ids of the keys that some files need. Empty if they are not encrypted.
#[derive(Clone, Debug, Serialize)]
pub(super) struct KeyIds(pub(super) BTreeSet<String>);

impl KeyIds {
    /// Collects the ids of files, in which 0 stands for a plain one.
    pub(super) fn of(ids: impl IntoIterator<Item = u64>) -> KeyIds {
        let ids = ids.into_iter().filter(|it| *it != 0);
        KeyIds(ids.map(Keys::format_id).collect())
    }

    /// Returns the ids, separated by commas.
    pub(super) fn list(&self) -> String {
        Vec::from_iter(self.0.iter().cloned()).join(", ")
    }
}

impl fmt::Display for KeyIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.len() {
            0 => write!(f, "not encrypted"),
            1 => write!(f, "encrypted with key {}", self.list()),
            _ => write!(f, "encrypted with keys {}", self.list()),
        }
    }
}

/// Prints a warning if this process has a key but the location is not encrypted. A user with write access
/// could have replaced an encrypted location with a plain one.
pub(super) async fn warn_if_plain(place: &Location) -> Result<(), Error> {
    if !place.keys().is_empty() && !place.is_encrypted().await? {
        output::print_note(&format!(
            "{} is not encrypted, so the key does not vouch for its files",
            place.url()
        ));
    }
    Ok(())
}
