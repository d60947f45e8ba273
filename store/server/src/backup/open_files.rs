//! Keeps a backup file in memory while a restore passes it through many small regions.
//!
//! A file can only be verified as a whole, and each region takes its own call. Without this cache, a
//! file that spans 400 regions would be downloaded 400 times.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_backup::{Location, file};
use tinykv_process::memory::Reservation;
use tinykv_proto::backup::File;

use super::BackupService;
use crate::serve::ServeError;

/// Time for which a file is kept after its last call.
const KEEP_TIME: Duration = Duration::from_secs(2);

/// The kept files, by their locations and names.
#[derive(Debug, Default)]
pub(super) struct OpenFiles {
    all: Mutex<BTreeMap<(String, String), OpenFile>>,
}

#[derive(Debug)]
struct OpenFile {
    blocks: Vec<Bytes>,
    expires_at: Duration,
    _memory: Reservation,
}

impl BackupService {
    /// Returns the verified blocks of a file, and removes it from the cache.
    pub(super) async fn open_file(
        &self,
        place: &Location,
        described: &File,
    ) -> Result<Vec<Bytes>, ServeError> {
        let kept = self.files.all.lock().remove(&name(place, described));
        if let Some(kept) = kept {
            return Ok(kept.blocks);
        }
        let contents = place.read_file(described).await?;
        let (same, keys) = (described.clone(), place.keys().clone());
        let blocks = self.on_pool(move || Ok(file::verified_blocks(&same, contents, &keys)?));
        match blocks.await? {
            Some(blocks) => Ok(blocks),
            None => Err(place.mark_damaged(described).await.into()),
        }
    }

    /// Keeps a file for the call of its next region, if half of the memory pool stays free.
    pub(super) fn keep_file(&self, place: &Location, described: &File, blocks: Vec<Bytes>) {
        let (pool, platform) = (self.shared.admission.pool(), &self.shared.platform);
        let bytes = blocks.iter().map(Bytes::len).sum();
        if pool.used() + bytes > pool.capacity() / 2 {
            return;
        }
        let kept = OpenFile {
            blocks,
            expires_at: platform.now() + KEEP_TIME,
            _memory: pool.charge(bytes),
        };
        self.files.all.lock().insert(name(place, described), kept);

        let (files, clock) = (self.files.clone(), platform.clone());
        let expire = async move {
            clock.sleep(KEEP_TIME).await;
            let now = clock.now();
            files.all.lock().retain(|_, it| it.expires_at > now);
        };
        platform.spawn("expiry of a backup file", Box::pin(expire));
    }
}

fn name(place: &Location, described: &File) -> (String, String) {
    (place.url().to_owned(), described.sha256.clone())
}
