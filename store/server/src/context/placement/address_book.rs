//! Addresses of the cluster's stores, kept in the data directory.
//!
//! Stores use it to find each other if they all restart while placement is unavailable. It is only
//! a cache: an address may belong to another store by then, which the handshake between stores
//! detects because it includes the cluster and store ids. An unreadable book is treated as empty.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};
use tinykv_process::identity::MetadataFiles;
use tinykv_replica::StoreId;

use super::Addresses;

const FILE_NAME: &str = "STORES";
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AddressFile {
    format: u32,
    stores: BTreeMap<u64, String>,
}

/// Reads the addresses that an earlier start saved.
pub(super) fn read(files: &MetadataFiles) -> Addresses {
    try_read(files).unwrap_or_else(|error| {
        tracing::warn!("cannot read the saved addresses of other stores in {FILE_NAME}: {error}");
        Addresses::new()
    })
}

fn try_read(files: &MetadataFiles) -> io::Result<Addresses> {
    let Some(bytes) = files.read_unchecked(FILE_NAME)? else {
        return Ok(Addresses::new());
    };
    let AddressFile { format, stores } = serde_json::from_slice(&bytes)?;
    if format != FORMAT {
        return Err(io::Error::other(format!("format {format} is unknown")));
    }
    Ok(stores
        .into_iter()
        .map(|(id, address)| (StoreId(id), address))
        .collect())
}

/// Saves the addresses if they differ from those in the file. Blocks on disk I/O.
pub(super) fn write(files: &MetadataFiles, addresses: &Addresses) -> io::Result<()> {
    let file = AddressFile {
        format: FORMAT,
        stores: addresses
            .iter()
            .map(|(id, at)| (id.0, at.clone()))
            .collect(),
    };
    files.write_unchecked(FILE_NAME, serde_json::to_vec_pretty(&file)?)
}

#[cfg(test)]
mod tests {
    use tinykv_env::OsEnv;

    use super::*;

    fn addresses(known: &[(u64, &str)]) -> Addresses {
        let known = known.iter();
        known
            .map(|(id, at)| (StoreId(*id), (*at).to_owned()))
            .collect()
    }

    #[test]
    fn addresses_survive_a_restart() {
        let temp = tempfile::tempdir().expect("temp dir");
        let book = || MetadataFiles::new(OsEnv::shared(), temp.path());
        assert_eq!(read(&book()), Addresses::new());
        let first = addresses(&[(1, "a:1"), (2, "b:2")]);
        let open = book();
        write(&open, &first).expect("written");
        write(&open, &first).expect("nothing to do");
        assert_eq!(read(&book()), first);
        let second = addresses(&[(1, "a:9")]);
        write(&open, &second).expect("written");
        assert_eq!(read(&book()), second);
    }

    #[test]
    fn a_corrupt_address_book_reads_as_empty_and_is_rewritten() {
        let temp = tempfile::tempdir().expect("temp dir");
        let book = || MetadataFiles::new(OsEnv::shared(), temp.path());
        for damaged in ["", "{", r#"{"format":2,"stores":{}}"#, r#"{"format":1}"#] {
            std::fs::write(temp.path().join(FILE_NAME), damaged).expect("write");
            let open = book();
            assert_eq!(read(&open), Addresses::new(), "{damaged:?}");
            let known = addresses(&[(3, "c:3")]);
            write(&open, &known).expect("written");
            assert_eq!(read(&book()), known);
        }
    }
}
