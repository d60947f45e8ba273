//! Removes backups, and then the files that no remaining backup references.

use std::num::NonZeroUsize;
use std::path::Path;

use crate::lock::Holder;
use crate::{Error, Location, SystemRuntime, manifest};

/// The backups to remove.
#[derive(Clone, Debug)]
pub enum Removal {
    /// The backups with these ids.
    Named(Vec<String>),
    /// All backups except the given number of newest ones.
    AllBut(NonZeroUsize),
}

/// The backups and files that a removal deletes.
#[derive(Clone, Debug)]
pub struct RemovalPlan {
    /// Ids of the backups.
    pub backups: Vec<String>,
    /// Names of the files.
    pub files: Vec<String>,
    /// Total size of the files in bytes.
    pub bytes: u64,
}

impl Location {
    /// Computes the backups and files that a removal would delete.
    pub async fn plan_removal(&self, removal: &Removal) -> Result<RemovalPlan, Error> {
        let ids = self.backup_ids().await?;
        let backups = match removal {
            Removal::Named(named) => named.clone(),
            Removal::AllBut(count) => ids[..self.first_kept(&ids, *count).await?].to_vec(),
        };
        if let Some(unknown) = backups.iter().find(|id| !ids.contains(id)) {
            return Err(self.unknown_backup(unknown));
        }
        let mut files = self.list("data").await?;
        files.retain(|name, _| is_digest(name));
        for id in ids.iter().filter(|id| !backups.contains(id)) {
            for file in manifest::files(&self.manifest(Some(id)).await?) {
                files.remove(&file.sha256);
            }
        }
        let bytes = files.values().map(|file| file.size).sum();
        Ok(RemovalPlan {
            backups,
            files: files.into_keys().collect(),
            bytes,
        })
    }

    /// Returns the position from which `ids` has `count` whole backups. A partial one displaces none.
    async fn first_kept(&self, ids: &[String], count: NonZeroUsize) -> Result<usize, Error> {
        let mut left = count.get();
        for (position, id) in ids.iter().enumerate().rev() {
            left -= usize::from(manifest::missing(&self.manifest(Some(id)).await?).is_empty());
            if left == 0 {
                return Ok(position);
            }
        }
        Ok(0)
    }

    /// Executes a removal. If it is interrupted, the next removal completes it.
    pub async fn remove(&self, removal: &Removal) -> Result<RemovalPlan, Error> {
        self.check_claimed().await?;
        let work = async {
            let pruned = self.plan_removal(removal).await?;
            for id in &pruned.backups {
                self.delete(&format!("verified/{id}")).await?;
                self.delete(&format!("backups/{id}")).await?;
            }
            if let Some(dir) = self.dir() {
                let tidied = tokio::task::spawn_blocking(move || sync_and_clean_up(&dir)).await;
                let tidied = tidied.unwrap_or_else(|error| Err(error.into()));
                tidied.map_err(|error| Error::Refused(format!("{}: {error}", self.url())))?;
            }
            let paths = Vec::from_iter(pruned.files.iter().map(|it| format!("data/{it}")));
            self.delete_all(&paths).await?;
            let damaged = self.damaged_files().await?;
            for mark in self.list("damaged").await?.keys() {
                if !damaged.contains(mark) {
                    self.delete(&format!("damaged/{mark}")).await?;
                }
            }
            Ok(pruned)
        };
        self.with_lock(&SystemRuntime, Holder::Removal, Box::pin(work))
            .await
    }
}

/// Makes the removal of manifests durable, and deletes partial files left by killed stores.
fn sync_and_clean_up(dir: &Path) -> std::io::Result<()> {
    if dir.join("backups").exists() {
        std::fs::File::open(dir.join("backups"))?.sync_all()?;
    }
    for entry in dir.join("data").read_dir().into_iter().flatten() {
        let entry = entry?;
        if entry
            .file_name()
            .to_string_lossy()
            .split_once('#')
            .is_some_and(|(name, _)| is_digest(name))
        {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn is_digest(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}
