//! The storage behind an open table.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_env::{Env, FileHandle};

use super::{OpenFiles, TableSource};

/// A file or an in-memory buffer from which a table is read.
#[derive(Debug)]
pub(crate) enum TableStorage {
    /// A file, which may be closed between two reads.
    Disk(Arc<dyn Env>),
    Memory(Bytes),
}

impl TableStorage {
    pub(super) fn len(&self, source: &TableSource, files: &OpenFiles) -> io::Result<u64> {
        match self {
            TableStorage::Disk(env) => open(&**env, source, files)?.len(),
            TableStorage::Memory(bytes) => Ok(bytes.len() as u64),
        }
    }

    /// Like [`TableStorage::read`], but returns `false` instead of waiting for a disk or failing. It does
    /// not open a closed file, because that may wait too.
    pub(super) fn try_read(
        &self,
        source: &TableSource,
        files: &OpenFiles,
        into: &mut [u8],
        offset: u64,
    ) -> bool {
        match self {
            TableStorage::Disk(_) => files
                .get_if_open(source.number)
                .is_some_and(|file| file.try_read_exact_at(into, offset)),
            TableStorage::Memory(_) => self.read(source, files, into, offset).is_ok(),
        }
    }

    pub(super) fn read(
        &self,
        source: &TableSource,
        files: &OpenFiles,
        into: &mut [u8],
        offset: u64,
    ) -> io::Result<()> {
        match self {
            TableStorage::Disk(env) => open(&**env, source, files)?.read_exact_at(into, offset),
            TableStorage::Memory(bytes) => {
                io::Read::read_exact(&mut bytes.get(offset as usize..).unwrap_or_default(), into)
            }
        }
    }
}

/// Returns a table's file, which is opened if necessary.
fn open(env: &dyn Env, source: &TableSource, files: &OpenFiles) -> io::Result<FileHandle> {
    files.get(source.number, || {
        let file = env.open(&source.path)?;
        // Iterators read ahead themselves. The kernel's read-ahead would triple the bytes of a short scan.
        file.advise_random_reads();
        Ok(file)
    })
}
