//! The scripts that `SCRIPT LOAD` has written to the cluster.
//!
//! Each text is a record. An index lists the scripts, oldest first, and a script exists if it has both.
//! A text is written after its index entry and removed before it, so a failure leaves no unlisted text.

use bytes::Bytes;
use futures::future::try_join_all;
use tinykv_client::RawClient;
use tinykv_command::steps::{Change, NextExpiry, When};
use tinykv_types::reply::Reply;
use tinykv_types::script::ScriptId;

use super::Removal;
use crate::cluster::internal;

/// The name of the index, and the prefix of the texts' names. Only cursors have names of eight bytes.
const INDEX: &[u8] = b"scripts";

/// Maximum number of scripts, and their maximum total size. At either, the older half is removed.
const SCRIPTS_MAX: usize = 4_096;
const BYTES_MAX: usize = 64 << 20;

/// Number of texts that are removed concurrently.
const REMOVALS_AT_ONCE: usize = 64;

/// Maximum number of attempts to shorten an index that other clients are changing.
const ATTEMPTS_MAX: usize = 16;

/// An index entry: a digest, and the text's length in big-endian order.
type Entry = [u8; 24];

pub(super) async fn find(client: &RawClient, id: ScriptId) -> Result<Option<Bytes>, Reply> {
    let text = internal::read(client, &record_name(&id.0)).await?;
    let Some(text) = text.filter(|text| tinykv_lua::script_id(text) == id) else {
        return Ok(None);
    };
    Ok(contains_script(&read_index(client).await?, id).then_some(text))
}

/// Stores a script, unless that needs a removal that is forbidden.
pub(super) async fn add(
    client: &RawClient,
    id: ScriptId,
    text: Bytes,
    removal: Removal,
) -> Result<(), Reply> {
    if find(client, id).await?.is_some() {
        return Ok(());
    }
    let entries = read_index(client).await?;
    if !contains_script(&entries, id) {
        match displaced(&entries, text.len(), removal) {
            None => return Ok(()),
            Some([]) => {}
            Some(oldest) => remove(client, oldest).await?,
        }
        let suffix = [&id.0[..], &(text.len() as u32).to_be_bytes()]
            .concat()
            .into();
        write(client, INDEX, When::Always, Change::Append { suffix }).await?;
    }
    write(client, &record_name(&id.0), When::Always, put(text))
        .await
        .map(drop)
}

pub(super) async fn clear(client: &RawClient) -> Result<(), Reply> {
    remove(client, &read_index(client).await?).await
}

/// Returns the scripts to remove for a new one, or `None` if there is no room for it.
fn displaced(entries: &[Entry], new_bytes: usize, removal: Removal) -> Option<&[Entry]> {
    let length = |&[.., a, b, c, d]: &Entry| u32::from_be_bytes([a, b, c, d]) as usize;
    let bytes = new_bytes + entries.iter().map(length).sum::<usize>();
    match removal {
        _ if entries.len() < SCRIPTS_MAX && bytes <= BYTES_MAX => Some(&[]),
        Removal::Allowed => Some(&entries[..entries.len() / 2]),
        Removal::Forbidden => None,
    }
}

/// Removes the scripts at the front of the index.
async fn remove(client: &RawClient, oldest: &[Entry]) -> Result<(), Reply> {
    for entries in oldest.chunks(REMOVALS_AT_ONCE) {
        let names: Vec<_> = entries
            .iter()
            .map(|entry| record_name(&entry[..20]))
            .collect();
        try_join_all(
            names
                .iter()
                .map(|name| write(client, name, When::Always, Change::Remove)),
        )
        .await?;
    }
    for _ in 0..ATTEMPTS_MAX {
        let entries = read_index(client).await?;
        let Some(rest) = entries.strip_prefix(oldest).filter(|_| !oldest.is_empty()) else {
            break;
        };
        let unchanged = When::IfIs(entries.concat().into());
        // A full disk accepts a removal, but no empty value.
        let change = match rest {
            [] => Change::Remove,
            _ => put(rest.concat().into()),
        };
        if write(client, INDEX, unchanged, change).await? {
            break;
        }
    }
    Ok(())
}

/// Writes a record, with a second attempt in case its leader changes. Every write here may be repeated.
async fn write(client: &RawClient, name: &[u8], when: When, change: Change) -> Result<bool, Reply> {
    match internal::write(client, name, when.clone(), change.clone()).await {
        Err(_) => internal::write(client, name, when, change).await,
        done => done,
    }
}

async fn read_index(client: &RawClient) -> Result<Vec<Entry>, Reply> {
    let index = internal::read(client, INDEX).await?.unwrap_or_default();
    Ok(index.as_chunks().0.to_vec())
}

fn contains_script(entries: &[Entry], id: ScriptId) -> bool {
    entries.iter().any(|entry| entry.starts_with(&id.0))
}

fn record_name(digest: &[u8]) -> Vec<u8> {
    [INDEX, digest].concat()
}

fn put(payload: Bytes) -> Change {
    Change::Put {
        payload,
        expiry: NextExpiry::Never,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_displaces_scripts_only_if_its_caller_may_remove_them() {
        let counts = |stored, bytes| {
            let entries = vec![[0; 24]; stored];
            [Removal::Allowed, Removal::Forbidden]
                .map(|it| displaced(&entries, bytes, it).map(<[_]>::len))
        };
        assert_eq!(counts(SCRIPTS_MAX - 1, BYTES_MAX), [Some(0); 2]);
        assert_eq!(counts(SCRIPTS_MAX, 1), [Some(SCRIPTS_MAX / 2), None]);
        assert_eq!(counts(2, BYTES_MAX + 1), [Some(1), None]);
    }
}
