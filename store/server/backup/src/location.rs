//! A directory, or a prefix in a bucket, that holds the backups of one cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error as StoreError, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use tinykv_proto::backup::{File, Manifest};

use crate::error::{Error, root_cause};
use crate::{KEY_FILE_VAR, Keys, manifest};

const MARKER: &str = "TINYKV";

/// The first word of the marker of an encrypted location.
const ENCRYPTED: &str = "encrypted ";

/// Maximum size of a file that is read, enough for a manifest of about a million regions.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// A backup location: a directory or a bucket prefix. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Location {
    url: String,
    store: Arc<dyn ObjectStore>,
    /// The directory's path, or `None` for a bucket.
    pub(crate) dir: Option<PathBuf>,
    keys: Keys,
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
            dir: (scheme == "file").then(|| rest.into()),
            keys: Keys::from_environment()?,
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
        }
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
                let found = self
                    .store
                    .list_with_delimiter(None)
                    .await
                    .map_err(|it| self.storage_error("list", "", &it))?;
                let mut names = found
                    .objects
                    .into_iter()
                    .map(|it| it.location)
                    .chain(found.common_prefixes);
                match names.find(|name| !["", "lost+found"].contains(&name.as_ref())) {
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

    /// Fails unless this process encrypts exactly if the location is encrypted. Call it before writing data.
    pub async fn check_encryption(&self) -> Result<(), Error> {
        let problem = match (
            self.marker().await?.starts_with(ENCRYPTED.as_bytes()),
            self.keys.is_empty(),
        ) {
            (true, true) => {
                format!("is encrypted, and the key is missing: set {KEY_FILE_VAR} for all stores")
            }
            (false, false) => {
                format!("is not encrypted, but {KEY_FILE_VAR} is set: give a new directory")
            }
            _ => return Ok(()),
        };
        Err(Error::Refused(format!("{} {problem}", self.url)))
    }

    async fn marker(&self) -> Result<Bytes, Error> {
        self.get(MARKER).await?.ok_or_else(|| {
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
        let stored = self.get(name).await?;
        stored
            .map(|it| manifest::decode(&it, &format!("{}/{name}", self.url), &self.keys))
            .transpose()
    }

    /// Lists the files of a folder, keyed by name. Ignores hidden files, such as those that file
    /// managers create.
    pub(crate) async fn list(&self, folder: &str) -> Result<BTreeMap<String, ObjectMeta>, Error> {
        let named = |it: ObjectMeta| (it.location.filename().unwrap_or_default().to_owned(), it);
        let found = self
            .store
            .list(Some(&folder.into()))
            .map_ok(named)
            .try_collect()
            .await;
        let mut found: BTreeMap<String, _> =
            found.map_err(|error| self.storage_error("list", folder, &error))?;
        found.retain(|name, _| !name.starts_with('.') && name != folder);
        Ok(found)
    }

    /// Returns the sorted paths of the files below a folder, from the first after `offset` on.
    pub async fn paths(&self, folder: &str, offset: &str) -> Result<Vec<String>, Error> {
        let found = self
            .store
            .list_with_offset(Some(&folder.into()), &format!("{folder}/{offset}").into());
        let found = found
            .map_ok(|it| it.location.to_string())
            .try_collect()
            .await;
        let mut paths: Vec<String> =
            found.map_err(|error| self.storage_error("list", folder, &error))?;
        paths.sort_unstable();
        Ok(paths)
    }

    /// Writes a file unless it exists, and returns whether it did.
    pub async fn create(&self, name: &str, contents: Bytes) -> Result<bool, Error> {
        match self
            .store
            .put_opts(&name.into(), contents.into(), PutMode::Create.into())
            .await
        {
            Ok(_) => Ok(true),
            Err(StoreError::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(self.storage_error("write", name, &error)),
        }
    }

    /// Removes a folder with all its files.
    pub async fn delete_folder(&self, folder: &str) -> Result<(), Error> {
        for path in self.paths(folder, "").await? {
            self.delete(&path).await?;
        }
        if let Some(dir) = &self.dir {
            let _holds_only_partial_files = std::fs::remove_dir_all(dir.join(folder));
        }
        Ok(())
    }

    /// Writes a file atomically and durably.
    pub async fn put(&self, name: &str, contents: Bytes) -> Result<(), Error> {
        let stored = self.store.put(&name.into(), contents.into()).await;
        stored
            .map(drop)
            .map_err(|error| self.storage_error("write", name, &error))
    }

    /// Removes a file, if it exists.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        match self.store.delete(&name.into()).await {
            Ok(()) | Err(StoreError::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.storage_error("remove", name, &error)),
        }
    }

    /// Returns the size and modification time of a file, if it exists.
    pub async fn head(&self, name: &str) -> Result<Option<ObjectMeta>, Error> {
        match self.store.head(&name.into()).await {
            Ok(found) => Ok(Some(found)),
            // S3 reports a missing file as "access denied" if the credentials can list only part of
            // the bucket.
            Err(StoreError::NotFound { .. } | StoreError::PermissionDenied { .. }) => Ok(None),
            Err(error) => Err(self.storage_error("read", name, &error)),
        }
    }

    /// Reads a file, if it exists.
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let contents = match self.store.get(&name.into()).await {
            Err(StoreError::NotFound { .. }) => return Ok(None),
            Ok(found) if found.meta.size > FILE_BYTES_MAX => {
                return Err(Error::Refused(format!(
                    "{}/{name} is too large for a file of a backup: remove it",
                    self.url
                )));
            }
            Ok(found) => found.bytes().await,
            Err(error) => Err(error),
        };
        contents
            .map(Some)
            .map_err(|error| self.storage_error("read", name, &error))
    }

    fn missing_file(&self, file: &File) -> Error {
        Error::Refused(format!(
            "{}/data/{} is missing: bring it back, or use another backup",
            self.url, file.sha256
        ))
    }

    fn storage_error(&self, verb: &str, name: &str, error: &StoreError) -> Error {
        let remedy = match error {
            StoreError::PermissionDenied { .. } | StoreError::Unauthenticated { .. } => {
                "the credentials and their permissions"
            }
            _ if self.dir.is_some() => "the path, its permissions and its free space",
            _ => "the bucket, its endpoint and its quota",
        };
        let (url, cause) = (&self.url, root_cause(error));
        let sentence = format!("cannot {verb} {url}/{name} ({cause}): check {remedy}");
        // The library retries temporary errors but has no error type for exhausted retries, so
        // match the message.
        if error.to_string().contains(" retries, max_retries: ") {
            Error::Outage(sentence)
        } else {
            Error::Refused(sentence)
        }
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
