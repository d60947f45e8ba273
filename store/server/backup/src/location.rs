//! A directory, or a prefix in a bucket, that holds the backups of one cluster.

mod storage;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use tinykv_proto::backup::{File, Manifest};

use crate::encryption::KEY_FILE_SETTING;
use crate::retry::with_retries;
use crate::{Error, Keys, SystemRuntime, manifest};
use storage::Directory;

pub use storage::{FILE_BYTES_MAX, Restriction};

const MARKER: &str = "TINYKV";

/// The first word of the marker of an encrypted location.
const ENCRYPTED: &str = "encrypted ";

/// The number of files, of up to 32 MiB each, that are copied at once.
const COPIES_AT_ONCE: usize = 3;

/// A backup location: a directory or a bucket prefix. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Location {
    url: String,
    store: Arc<dyn ObjectStore>,
    /// `None` for a bucket.
    dir: Option<Arc<Directory>>,
    keys: Keys,
    /// Whether the location is encrypted, once this handle or a clone of it has read the marker.
    is_encrypted: Arc<OnceLock<bool>>,
    restriction: Option<Restriction>,
}

impl Location {
    /// Converts user input into a URL. A relative path is resolved against the current directory.
    pub fn parse_url(text: &str) -> Result<String, Error> {
        let refuse = |problem: &str| Err(Error::Refused(problem.to_owned()));
        let (scheme, rest) = text.split_once("://").unwrap_or(("file", text));
        let is_name = |name: &str| {
            !name.is_empty()
                && name
                    .bytes()
                    .all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it))
        };
        match scheme {
            "file" | "local" => {
                let Ok(path) = std::path::absolute(rest) else {
                    return refuse("give a directory or a URL");
                };
                let mut plain = PathBuf::new();
                for part in path.components() {
                    match part {
                        std::path::Component::ParentDir => drop(plain.pop()),
                        part => plain.push(part),
                    }
                }
                Ok(format!("file://{}", plain.display()))
            }
            _ if rest.contains(['?', '@']) => refuse(
                "a URL takes no credentials or parameters: set them in the environment, as docs/backup.md says",
            ),
            "s3" | "gs" | "az" if rest.split('/').next().is_some_and(is_name) => {
                Ok(text.trim_end_matches('/').to_owned())
            }
            _ => refuse(
                "give a directory, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH",
            ),
        }
    }

    /// Opens a location, reading its credentials and keys without accessing the storage.
    pub fn open(url: &str) -> Result<Location, Error> {
        Ok(Location::open_without_keys(url)?.with_keys(Keys::load()?))
    }

    /// Opens a location for files that are never encrypted.
    pub fn open_without_keys(url: &str) -> Result<Location, Error> {
        let url = Location::parse_url(url)?;
        let (scheme, rest) = url.split_once("://").expect("a URL has a scheme");
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let store: Arc<dyn ObjectStore> = match (scheme, bucket) {
            ("file", _) => Arc::new(LocalFileSystem::new().with_fsync(true)),
            #[cfg(feature = "cloud")]
            _ => crate::cloud::open(scheme, bucket)?,
            #[cfg(not(feature = "cloud"))]
            _ => {
                return Err(Error::Refused(format!(
                    "{url} needs a store that is built with the feature `cloud`"
                )));
            }
        };
        let path = Path::parse(path).map_err(|error| Error::Refused(format!("{url}: {error}")))?;
        Ok(Location {
            store: Arc::new(PrefixStore::new(store, path)),
            dir: (scheme == "file").then(|| Directory::shared(rest.into())),
            keys: Keys::default(),
            is_encrypted: Arc::default(),
            restriction: None,
            url,
        })
    }

    /// Creates an in-memory location for the simulator.
    pub fn in_memory() -> Location {
        Location {
            url: "memory://".to_owned(),
            store: Arc::new(InMemory::new()),
            dir: None,
            keys: Keys::default(),
            is_encrypted: Arc::default(),
            restriction: None,
        }
    }

    /// Returns the location with a fault that the simulator injects.
    #[must_use]
    pub fn with_restriction(self, restriction: Option<Restriction>) -> Location {
        Location {
            restriction,
            ..self
        }
    }

    /// Returns the location with other keys.
    #[must_use]
    pub fn with_keys(self, keys: Keys) -> Location {
        Location { keys, ..self }
    }

    /// Returns the directory's path, or `None` for a bucket.
    pub(crate) fn dir(&self) -> Option<PathBuf> {
        self.dir.as_ref().map(|it| it.path.clone())
    }

    /// Returns the location's URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the keys with which this process encrypts and decrypts.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Claims an empty location for a cluster. Fails if it holds anything other than that cluster's
    /// backups.
    pub async fn claim(&self, cluster_id: u64) -> Result<(), Error> {
        self.claim_for("backups", cluster_id).await
    }

    /// Like [`Location::claim`], for the kind of contents that the marker is to name.
    pub async fn claim_for(&self, contents: &str, cluster_id: u64) -> Result<(), Error> {
        let own = format!("{contents} of cluster {cluster_id}\n");
        let encrypted = format!("{ENCRYPTED}{own}");
        let other = match self.get(MARKER).await? {
            Some(marker) if marker == own || marker == encrypted => {
                return self.check_encryption().await;
            }
            Some(marker) if contents_of(&marker) == contents => {
                format!("{contents} of another cluster")
            }
            Some(marker) => contents_of(&marker),
            None => {
                let mut names = self.top_names().await?.into_iter();
                match names.find(|name| !["", "lost+found"].contains(&name.as_str())) {
                    Some(name) => format!("`{name}`, which is not a backup"),
                    None if self.keys.is_empty() => return self.put(MARKER, own.into()).await,
                    None => return self.put(MARKER, encrypted.into()).await,
                }
            }
        };
        Err(Error::Refused(format!(
            "{} holds {other}: give a new or empty directory",
            self.url
        )))
    }

    /// Writes the marker again, so that the storage does not expire it.
    pub async fn renew_marker(&self) -> Result<(), Error> {
        self.put(MARKER, self.marker().await?).await
    }

    /// Writes the marker of a location whose files the caller has recognized, unless it has one.
    pub async fn restore_marker(&self, contents: &str, cluster_id: u64) -> Result<(), Error> {
        let kind = if self.keys.is_empty() { "" } else { ENCRYPTED };
        let marker = format!("{kind}{contents} of cluster {cluster_id}\n");
        self.create(MARKER, marker.into()).await.map(drop)
    }

    /// Fails if no cluster has claimed the location for backups.
    pub async fn check_claimed(&self) -> Result<(), Error> {
        if self.contents().await?.starts_with("an archive") {
            return Err(Error::Refused(format!(
                "{} holds an archive: use `restore --at` or `archive status`",
                self.url
            )));
        }
        Ok(())
    }

    /// Returns the kind of contents for which the location was claimed.
    pub async fn contents(&self) -> Result<String, Error> {
        Ok(contents_of(&self.marker().await?))
    }

    /// Returns the id of the cluster that has claimed the location, or 0 if the marker names none.
    pub async fn cluster_id(&self) -> Result<u64, Error> {
        let marker = self.marker().await?;
        let text = String::from_utf8_lossy(&marker);
        let id = text.split_once(" of cluster ").map(|(_, id)| id.trim());
        Ok(id.and_then(|it| it.parse().ok()).unwrap_or(0))
    }

    /// Returns whether the location was claimed with a key.
    pub async fn is_encrypted(&self) -> Result<bool, Error> {
        match self.is_encrypted.get() {
            Some(known) => Ok(*known),
            None => Ok(self.marker().await?.starts_with(ENCRYPTED.as_bytes())),
        }
    }

    /// Fails unless this process encrypts exactly if the location is encrypted. Call it before writing data.
    pub async fn check_encryption(&self) -> Result<(), Error> {
        let problem = match (self.is_encrypted().await?, self.keys.is_empty()) {
            (true, true) => {
                format!(
                    "is encrypted, and the key is missing: set {KEY_FILE_SETTING} for all stores"
                )
            }
            (false, false) => {
                format!("is not encrypted, but {KEY_FILE_SETTING} is set: give a new directory")
            }
            _ => return Ok(()),
        };
        Err(Error::Refused(format!("{} {problem}", self.url)))
    }

    async fn marker(&self) -> Result<Bytes, Error> {
        let marker = self.get(MARKER).await?;
        if let Some(marker) = &marker {
            self.is_encrypted
                .get_or_init(|| marker.starts_with(ENCRYPTED.as_bytes()));
        }
        marker.ok_or_else(|| {
            Error::Refused(format!(
                "{}/{MARKER} is missing: give the URL of `backup create` or `archive start`; \
                 all stores and tinykv-ctl must see the same files there",
                self.url
            ))
        })
    }

    /// Returns the ids of all backups, oldest first.
    pub async fn backup_ids(&self) -> Result<Vec<String>, Error> {
        self.check_claimed().await?;
        Ok(self.list("backups").await?.into_keys().collect())
    }

    /// Reads the manifest of the backup `id`, or of the newest backup if `id` is `None`.
    pub async fn manifest(&self, id: Option<&str>) -> Result<Manifest, Error> {
        let id = match id {
            Some(id) => Some(id.to_owned()),
            None => self.backup_ids().await?.pop(),
        };
        let id = id.ok_or_else(|| {
            Error::Refused(format!(
                "{} holds no complete backup: make one with `backup create`",
                self.url
            ))
        })?;
        self.read_manifest(&format!("backups/{id}"))
            .await?
            .ok_or_else(|| self.unknown_backup(&id))
    }

    /// Returns the ids of the verified backups.
    pub async fn verified_ids(&self) -> Result<Vec<String>, Error> {
        Ok(self.list("verified").await?.into_keys().collect())
    }

    /// Records that a backup was verified.
    pub async fn mark_verified(&self, id: &str) -> Result<(), Error> {
        self.put(&format!("verified/{id}"), Bytes::new()).await
    }

    /// Reads the contents of a file without verifying them.
    pub async fn read_file(&self, file: &File) -> Result<Bytes, Error> {
        self.get(&format!("data/{}", file.sha256))
            .await?
            .ok_or_else(|| self.missing_file(file))
    }

    /// Copies the files of a backup to another location, several at a time.
    pub async fn copy_files(&self, backup: &Manifest, to: &Location) -> Result<(), Error> {
        let copy = |file| async move {
            let contents = self.read_file(file).await?;
            with_retries(&SystemRuntime, || to.write_file(file, contents.clone())).await
        };
        let copies = Vec::from_iter(manifest::files(backup).map(copy));
        let copies = stream::iter(copies).buffer_unordered(COPIES_AT_ONCE);
        copies.try_for_each(|_| async { Ok(()) }).await
    }

    /// Fails if any file is missing or has the wrong size.
    pub(crate) async fn check_files(&self, files: &[&File]) -> Result<(), Error> {
        let found = self.list("data").await?;
        files
            .iter()
            .try_for_each(|file| match found.get(&file.sha256) {
                Some(found) if found.size == file.size => Ok(()),
                Some(_) => Err(self.damage_error(file)),
                None => Err(self.missing_file(file)),
            })
    }

    pub(crate) fn unknown_backup(&self, id: &str) -> Error {
        Error::Refused(format!(
            "{} has no backup `{id}`: see `backup list`",
            self.url
        ))
    }

    pub(crate) async fn read_manifest(&self, name: &str) -> Result<Option<Manifest>, Error> {
        let (Some(stored), url) = (self.get(name).await?, format!("{}/{name}", self.url)) else {
            return Ok(None);
        };
        // The manifest has the hashes of all other files, so its key vouches for them too (B14).
        let backup = manifest::decode(&stored, &url, &self.keys)?;
        let is_renamed = name
            .strip_prefix("backups/")
            .is_some_and(|id| id != manifest::id(backup.timestamp));
        if (backup.key_id == 0 || is_renamed) && self.is_encrypted().await? {
            return Err(Error::Refused(format!(
                "{url} is in an encrypted location, but was not encrypted under that name: find out who wrote it, and remove it with `backup delete`"
            )));
        }
        Ok(Some(backup))
    }

    fn missing_file(&self, file: &File) -> Error {
        Error::Refused(format!(
            "{}/data/{} is missing: bring it back, or use another backup",
            self.url, file.sha256
        ))
    }
}

fn contents_of(marker: &[u8]) -> String {
    let text = String::from_utf8_lossy(marker);
    let parts = text
        .trim_start_matches(ENCRYPTED)
        .split_once(" of cluster ");
    parts
        .map_or("other files", |(contents, _)| contents)
        .to_owned()
}
