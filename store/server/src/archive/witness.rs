//! Notes cuts on the store's disk, by which the archive recognizes an older copy of it (B12).
//!
//! The file `CUTS` has one timestamp a line. It is written after the log entries of those cuts, so a
//! snapshot of the volume that has a cut also has its entries.

use std::sync::Arc;

use parking_lot::Mutex;
use tinykv_archive::Witnessed;
use tinykv_process::identity::MetadataFiles;
use tinykv_proto::archive::{ArchiveResponse, NoteCut};

use super::{ArchiveService, busy};
use crate::serve::ServeError;

const FILE: &str = "CUTS";

/// The noted cuts in memory.
#[derive(Debug, Default)]
pub(super) struct WitnessFile {
    /// `None` if the file was unreadable, which proves nothing about the disk's age.
    cuts: Mutex<Option<Witnessed>>,
    /// Held while the file is written.
    write_lock: Mutex<()>,
}

impl WitnessFile {
    pub(super) fn open(files: &MetadataFiles) -> WitnessFile {
        let cuts = files.read(FILE).map(|text| {
            let text = text.unwrap_or_default();
            Witnessed(text.lines().filter_map(|it| it.parse().ok()).collect())
        });
        WitnessFile {
            cuts: Mutex::new(cuts.ok()),
            write_lock: Mutex::default(),
        }
    }

    /// Returns whether the disk lacks the cut that a batch names for this store.
    pub(super) fn lacks(&self, named: u64) -> bool {
        self.cuts.lock().as_ref().is_some_and(|it| it.lacks(named))
    }

    /// Adds a cut. Blocks on disk I/O.
    fn note(&self, files: &MetadataFiles, note: NoteCut) -> Result<(), ServeError> {
        let _one_at_a_time = self.write_lock.lock();
        let known = self.cuts.lock().clone();
        let mut cuts = known.unwrap_or_else(|| Witnessed(vec![note.witnessed]));
        if cuts.lacks(note.witnessed) {
            return Err(busy("the store has gone back in time"));
        }
        cuts.note(note.timestamp, note.witnessed);
        let lines = Vec::from_iter(cuts.0.iter().map(|it| format!("{it}\n")));
        files
            .write(FILE, &lines.concat())
            .map_err(|_| busy("the cut cannot be written"))?;
        *self.cuts.lock() = Some(cuts);
        Ok(())
    }
}

impl ArchiveService {
    pub(super) async fn note_cut(&self, note: NoteCut) -> Result<ArchiveResponse, ServeError> {
        let (witness, cluster) = (Arc::clone(&self.witness), Arc::clone(&self.shared.cluster));
        self.on_pool(move || witness.note(cluster.files(), note))
            .await?;
        Ok(ArchiveResponse::default())
    }
}
