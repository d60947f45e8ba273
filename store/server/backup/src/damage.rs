//! Marks files that were found damaged, so that no later backup reuses them.
//!
//! A mark is valid as long as it is not older than its file. Rewriting the file therefore
//! invalidates the mark, even with credentials that cannot delete.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use object_store::ObjectMeta;
use tinykv_proto::backup::File;

use crate::{Error, Location};

impl Location {
    /// Returns the error for a file whose contents do not match the hash in its name.
    pub fn damage_error(&self, file: &File) -> Error {
        Error::Refused(format!(
            "{}/data/{} is damaged: use another backup, and make a new one",
            self.url(),
            file.sha256
        ))
    }

    /// Marks a file as damaged, and returns the error for it.
    pub async fn mark_damaged(&self, file: &File) -> Error {
        let (error, name) = (self.damage_error(file), format!("damaged/{}", file.sha256));
        match self.put(&name, Bytes::new()).await {
            Ok(()) => error,
            Err(unmarked) => Error::Refused(format!(
                "{error} after removing the file, which cannot be marked: {unmarked}"
            )),
        }
    }

    /// Returns the names of the files that are marked as damaged.
    pub async fn damaged_files(&self) -> Result<BTreeSet<String>, Error> {
        let mut damaged = BTreeSet::new();
        for (name, mark) in self.list("damaged").await? {
            let file = self.head(&format!("data/{name}")).await?;
            damaged.extend(
                file.is_some_and(|file| is_mark_current(&mark, &file))
                    .then_some(name),
            );
        }
        Ok(damaged)
    }

    /// Returns the files that are not marked as damaged, keyed by name.
    pub(crate) async fn undamaged_files(&self) -> Result<BTreeMap<String, ObjectMeta>, Error> {
        let (mut files, damaged) = (self.list("data").await?, self.damaged_files().await?);
        files.retain(|name, _| !damaged.contains(name));
        Ok(files)
    }

    /// Stores a file, unless it already exists and is not marked as damaged. Returns the number of
    /// bytes written.
    pub async fn write_file(&self, file: &File, contents: Bytes) -> Result<u64, Error> {
        self.renew_file(file, contents, 0).await
    }

    /// Like [`Location::write_file`], but also replaces a file from before a time in milliseconds since 1970,
    /// which the storage might otherwise expire.
    pub async fn renew_file(
        &self,
        file: &File,
        contents: Bytes,
        before_ms: u64,
    ) -> Result<u64, Error> {
        let [name, mark_name] =
            ["data", "damaged"].map(|folder| format!("{folder}/{}", file.sha256));
        let is_recent =
            |it: &ObjectMeta| it.last_modified.timestamp_millis().cast_unsigned() >= before_ms;
        let Some(found) = self.head(&name).await?.filter(is_recent) else {
            return self.put(&name, contents).await.map(|()| file.size);
        };
        let mark = self.head(&mark_name).await?;
        if found.size == file.size && mark.is_none_or(|mark| !is_mark_current(&mark, &found)) {
            return Ok(0);
        }
        self.put(&name, contents).await?;
        let _is_outdated_anyway = self.delete(&mark_name).await;
        Ok(file.size)
    }
}

fn is_mark_current(mark: &ObjectMeta, file: &ObjectMeta) -> bool {
    mark.last_modified >= file.last_modified
}
