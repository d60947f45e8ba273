//! The requests to a location's storage. Each has a time limit.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{Error as StoreError, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::{Location, MARKER};
use crate::error::{Error, root_cause};

/// Maximum size of a file that is read, enough for a manifest of about a million regions.
pub const FILE_BYTES_MAX: u64 = 256 << 20;

/// The time limit of a request to a directory. A bucket's client has the same.
const REQUEST_TIME_MAX: Duration = Duration::from_mins(2);

/// Maximum number of running requests to one directory. Further ones wait.
const DIRECTORY_REQUESTS_MAX: usize = 32;

/// The number of files that one request removes. S3 accepts no more.
const REMOVALS_PER_REQUEST: usize = 1000;

/// The mode of a directory that is created for a location, before the umask. It closes all files in it to
/// other accounts.
const DIRECTORY_MODE: u32 = 0o770;

/// The directories that are open, or that have a running request.
static DIRECTORIES: Mutex<Vec<Weak<Directory>>> = Mutex::new(Vec::new());

/// A directory, whose requests each block a thread. A lost file server blocks them until it returns.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    threads: Arc<Semaphore>,
}

/// A fault of a location's storage, for the simulator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    /// Files cannot be written or removed.
    ReadOnly,
    /// Files can only be listed.
    ListOnly,
    /// No request ever ends.
    Silent,
}

/// The permission that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    List,
    Read,
    Write,
}

/// The error of a request that has exceeded its time limit.
#[derive(Debug, thiserror::Error)]
#[error("no response for {} s", REQUEST_TIME_MAX.as_secs())]
struct NoResponse;

impl Directory {
    /// Returns the process's one handle to a directory.
    pub(super) fn shared(path: PathBuf) -> Arc<Directory> {
        let mut all = DIRECTORIES.lock();
        all.retain(|it| it.strong_count() > 0);
        let mut open = all.iter().filter_map(Weak::upgrade);
        open.find(|it| it.path == path).unwrap_or_else(|| {
            let threads = Arc::new(Semaphore::new(DIRECTORY_REQUESTS_MAX));
            let directory = Arc::new(Directory { path, threads });
            all.push(Arc::downgrade(&directory));
            directory
        })
    }

    /// Creates the directory unless it exists. Blocks.
    fn create(&self) -> io::Result<()> {
        let missing = self.path.ancestors().take_while(|it| !it.exists()).count();
        let Some(parent) = self.path.parent().filter(|_| missing > 0) else {
            return Ok(());
        };
        // A folder inside a location is as open as that location, whose readers may be other accounts.
        if parent.ancestors().any(|it| it.join(MARKER).exists()) {
            return Ok(());
        }
        std::fs::create_dir_all(parent)?;
        DirBuilder::new()
            .recursive(true)
            .mode(DIRECTORY_MODE)
            .create(&self.path)?;
        let mut changed = parent.ancestors().take(missing);
        changed.try_for_each(|it| File::open(it)?.sync_all())
    }

    /// Runs a request in a task of its own, so that it counts until its thread is free again.
    async fn run(self: Arc<Self>, request: BoxFuture<'static, ()>) {
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        #[expect(
            clippy::disallowed_methods,
            reason = "the task must outlive a caller that gives up, and the semaphore limits their number"
        )]
        let task = tokio::spawn(async move {
            request.await;
            drop((permit, self));
        });
        let _the_caller_gets_no_response = task.await;
    }
}

impl Location {
    /// Lists the files of a folder, keyed by name. Ignores hidden files, such as those that file
    /// managers create.
    pub(crate) async fn list(&self, folder: &str) -> Result<BTreeMap<String, ObjectMeta>, Error> {
        let files = self.store.list(Some(&folder.into())).try_collect();
        let files: Vec<ObjectMeta> = self
            .send(Access::List, files.boxed())
            .await
            .map_err(|error| self.storage_error("list", folder, &error))?;
        let named = |it: ObjectMeta| (it.location.filename().unwrap_or_default().to_owned(), it);
        let mut found = BTreeMap::from_iter(files.into_iter().map(named));
        found.retain(|name, _| !name.starts_with('.') && name != folder);
        Ok(found)
    }

    /// Returns the sorted paths of the files below a folder, from the first after `offset` on.
    pub async fn paths(&self, folder: &str, offset: &str) -> Result<Vec<String>, Error> {
        let (store, prefix) = self.resolve(folder);
        let offset = Path::from(format!("{folder}/{offset}"));
        let request = async move {
            let files = store.list_with_offset(Some(&prefix), &offset);
            files.map_ok(|it| it.location.into()).try_collect().await
        };
        let mut paths: Vec<String> = self
            .send(Access::List, request.boxed())
            .await
            .map_err(|error| self.storage_error("list", folder, &error))?;
        paths.sort_unstable();
        Ok(paths)
    }

    /// Returns the names of the files and folders that are in no folder.
    pub(super) async fn top_names(&self) -> Result<Vec<String>, Error> {
        let store = Arc::clone(&self.store);
        let request = async move {
            let found = store.list_with_delimiter(None).await?;
            let files = found.objects.into_iter().map(|it| it.location);
            Ok(files.chain(found.common_prefixes).map(Into::into).collect())
        };
        self.send(Access::List, request.boxed())
            .await
            .map_err(|error| self.storage_error("list", "", &error))
    }

    /// Writes a file unless it exists, and returns whether it did.
    pub async fn create(&self, name: &str, contents: Bytes) -> Result<bool, Error> {
        match self.write(name, contents, PutMode::Create).await {
            Ok(()) => Ok(true),
            Err(StoreError::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(self.storage_error("write", name, &error)),
        }
    }

    /// Writes a file atomically and durably.
    pub async fn put(&self, name: &str, contents: Bytes) -> Result<(), Error> {
        self.write(name, contents, PutMode::Overwrite)
            .await
            .map_err(|error| self.storage_error("write", name, &error))
    }

    /// Removes a file, if it exists.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        self.delete_all(&[name.to_owned()]).await
    }

    /// Removes the files that exist, many at a time and in no particular order.
    pub async fn delete_all(&self, names: &[String]) -> Result<(), Error> {
        for names in names.chunks(REMOVALS_PER_REQUEST) {
            let paths = Vec::from_iter(names.iter().map(|it| Ok(Path::from(it.as_str()))));
            let mut outcomes = self.store.delete_stream(stream::iter(paths).boxed());
            let request = async move {
                while let Some(outcome) = outcomes.next().await {
                    match outcome {
                        Ok(_) | Err(StoreError::NotFound { .. }) => {}
                        Err(error) => return Err(error),
                    }
                }
                Ok(())
            };
            self.send(Access::Write, request.boxed())
                .await
                .map_err(|error| self.storage_error("remove", &names[0], &error))?;
        }
        Ok(())
    }

    /// Removes a folder with all its files.
    pub async fn delete_folder(&self, folder: &str) -> Result<(), Error> {
        self.delete_all(&self.paths(folder, "").await?).await?;
        if let Some(dir) = &self.dir {
            let _holds_only_partial_files = std::fs::remove_dir_all(dir.path.join(folder));
        }
        Ok(())
    }

    /// Returns the size and modification time of a file, if it exists.
    pub async fn head(&self, name: &str) -> Result<Option<ObjectMeta>, Error> {
        let (store, path) = self.resolve(name);
        let request = async move { store.head(&path).await };
        match self.send(Access::Read, request.boxed()).await {
            Ok(found) => Ok(Some(found)),
            // S3 reports a missing file as "access denied" if the credentials can list only part of
            // the bucket.
            Err(StoreError::NotFound { .. } | StoreError::PermissionDenied { .. }) => Ok(None),
            Err(error) => Err(self.storage_error("read", name, &error)),
        }
    }

    /// Reads a file, if it exists.
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let (store, path) = self.resolve(name);
        let request = async move {
            match store.get(&path).await? {
                found if found.meta.size > FILE_BYTES_MAX => Ok(None),
                found => found.bytes().await.map(Some),
            }
        };
        match self.send(Access::Read, request.boxed()).await {
            Ok(None) => Err(Error::Refused(format!(
                "{}/{name} is too large for a file of a backup: remove it",
                self.url
            ))),
            Ok(contents) => Ok(contents),
            Err(StoreError::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.storage_error("read", name, &error)),
        }
    }

    async fn write(&self, name: &str, contents: Bytes, mode: PutMode) -> Result<(), StoreError> {
        let (store, path) = self.resolve(name);
        let dir = self.dir.clone();
        let request = async move {
            // The library would create a missing directory with the default mode.
            if let Some(dir) = dir {
                let created = tokio::task::spawn_blocking(move || dir.create()).await;
                let created = created.unwrap_or_else(|error| Err(error.into()));
                created.map_err(|error| StoreError::Generic {
                    store: "directory",
                    source: Box::new(error),
                })?;
            }
            let written = store.put_opts(&path, contents.into(), mode.into()).await;
            written.map(drop)
        };
        self.send(Access::Write, request.boxed()).await
    }

    fn resolve(&self, name: &str) -> (Arc<dyn ObjectStore>, Path) {
        (Arc::clone(&self.store), name.into())
    }

    /// Sends a request, and waits for its response within the time limit.
    async fn send<T: Send + 'static>(
        &self,
        access: Access,
        request: BoxFuture<'static, Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        match (self.restriction, access) {
            (Some(Restriction::Silent), _) => return std::future::pending().await,
            (Some(_), Access::Write) | (Some(Restriction::ListOnly), Access::Read) => {
                return Err(StoreError::PermissionDenied {
                    path: self.url.clone(),
                    source: "access denied".into(),
                });
            }
            _ => {}
        }
        let Some(dir) = self.dir.clone() else {
            return request.await;
        };
        let (sender, mut response) = tokio::sync::oneshot::channel();
        let request = request.map(|it| drop(sender.send(it))).boxed();
        let _shows_as_no_response = tokio::time::timeout(REQUEST_TIME_MAX, dir.run(request)).await;
        response.try_recv().map_err(|_| StoreError::Generic {
            store: "directory",
            source: Box::new(NoResponse),
        })?
    }

    fn storage_error(&self, verb: &str, name: &str, error: &StoreError) -> Error {
        let is_silent = std::error::Error::source(error).is_some_and(|it| it.is::<NoResponse>());
        let remedy = match error {
            StoreError::PermissionDenied { .. } | StoreError::Unauthenticated { .. } => {
                "the credentials and their permissions"
            }
            _ if is_silent => "the file server",
            _ if self.dir.is_some() => "the path, its permissions and its free space",
            _ => "the bucket, its endpoint and its quota",
        };
        let (url, cause) = (&self.url, root_cause(error));
        #[cfg(feature = "cloud")]
        let cause = match self.dir {
            Some(_) => cause,
            None => crate::cloud::hide_secrets(cause),
        };
        let sentence = format!("cannot {verb} {url}/{name} ({cause}): check {remedy}");
        // The library retries temporary errors but has no error type for exhausted retries, so
        // match the message.
        if is_silent || error.to_string().contains(" retries, max_retries: ") {
            Error::Outage(sentence)
        } else {
            Error::Refused(sentence)
        }
    }
}
