//! Addresses of the cluster's stores, kept in the data directory.
//!
//! Stores use it to find each other if they all restart while placement is unavailable. It is only
//! a cache: an address may belong to another store by then, which the handshake between stores
//! detects because it includes the cluster and store ids. An unreadable book is treated as empty.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tinykv_env::Env;
use tinykv_replica::StoreId;

use super::Addresses;

const FILE_NAME: &str = "STORES";
const TEMP_FILE_NAME: &str = "STORES.new";
const FORMAT: u32 = 1;

/// Maximum size of the file. Real books are far smaller; a longer file is read only in part and so
/// counts as damaged.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The address book file in a data directory.
#[derive(Debug)]
pub(super) struct AddressBook {
    env: Arc<dyn Env>,
    dir: PathBuf,
    /// The file's current contents. The lock is held while the file is written.
    written: Mutex<Option<Addresses>>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AddressFile {
    format: u32,
    stores: BTreeMap<u64, String>,
}

impl AddressBook {
    pub(super) fn new(env: Arc<dyn Env>, dir: &Path) -> AddressBook {
        AddressBook {
            env,
            dir: dir.to_owned(),
            written: Mutex::default(),
        }
    }

    /// Reads the addresses that an earlier start saved.
    pub(super) fn read(&self) -> Addresses {
        match self.try_read() {
            Ok(addresses) => {
                *self.written.lock() = Some(addresses.clone());
                addresses
            }
            Err(error) => {
                tracing::warn!("cannot read the saved addresses of other stores: {error}");
                Addresses::new()
            }
        }
    }

    fn try_read(&self) -> io::Result<Addresses> {
        let path = self.dir.join(FILE_NAME);
        if !self.env.exists(&path)? {
            return Ok(Addresses::new());
        }
        let file = self.env.open(&path)?;
        let len = usize::try_from(file.len()?.min(FILE_BYTES_MAX)).unwrap_or(0);
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, 0)?;
        let damaged = |problem: String| {
            let sentence = format!("{} is damaged: {problem}", path.display());
            io::Error::new(io::ErrorKind::InvalidData, sentence)
        };
        let pages: AddressFile =
            serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
        if pages.format != FORMAT {
            return Err(damaged(format!("format {} is unknown", pages.format)));
        }
        let stores = pages.stores.into_iter();
        Ok(stores.map(|(id, address)| (StoreId(id), address)).collect())
    }

    /// Saves the addresses if they differ from those in the file. Blocks on disk I/O.
    pub(super) fn write(&self, addresses: &Addresses) -> io::Result<()> {
        let mut written = self.written.lock();
        if written.as_ref() == Some(addresses) {
            return Ok(());
        }
        let stores = addresses.iter();
        let pages = AddressFile {
            format: FORMAT,
            stores: stores.map(|(id, at)| (id.0, at.clone())).collect(),
        };
        let (env, new) = (self.env.as_ref(), self.dir.join(TEMP_FILE_NAME));
        if env.exists(&new)? {
            env.remove_file(&new)?;
        }
        let file = env.create(&new)?;
        file.write_at(&serde_json::to_vec_pretty(&pages)?, 0)?;
        file.sync_data()?;
        env.rename(&new, &self.dir.join(FILE_NAME))?;
        env.sync_dir(&self.dir)?;
        *written = Some(addresses.clone());
        Ok(())
    }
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
        let book = || AddressBook::new(OsEnv::shared(), temp.path());
        assert_eq!(book().read(), Addresses::new());
        let first = addresses(&[(1, "a:1"), (2, "b:2")]);
        let open = book();
        open.write(&first).expect("written");
        open.write(&first).expect("nothing to do");
        assert_eq!(book().read(), first);
        let second = addresses(&[(1, "a:9")]);
        open.write(&second).expect("written");
        assert_eq!(book().read(), second);
    }

    #[test]
    fn a_corrupt_address_book_reads_as_empty_and_is_rewritten() {
        let temp = tempfile::tempdir().expect("temp dir");
        let book = || AddressBook::new(OsEnv::shared(), temp.path());
        for damaged in ["", "{", r#"{"format":2,"stores":{}}"#, r#"{"format":1}"#] {
            std::fs::write(temp.path().join(FILE_NAME), damaged).expect("write");
            let open = book();
            assert_eq!(open.read(), Addresses::new(), "{damaged:?}");
            let known = addresses(&[(3, "c:3")]);
            open.write(&known).expect("written");
            assert_eq!(book().read(), known);
        }
    }
}
