//! Reads the collections and paged strings of a stopped store.

use bytes::Bytes;
use tinykv_command::effects::PageId;
use tinykv_command::locking::{Intent, Lock};
use tinykv_command::paged::PagedString;
use tinykv_command::value::{StoredValue, ValueError};
use tinykv_keys::engine;
use tinykv_types::portable::{self, Chunk};

use crate::{OfflineError, StoppedStore, unreadable_error};

impl StoppedStore {
    /// Returns the chunk at `offset` of the collection with this head, or `None` if a page is lost.
    ///
    /// # Errors
    /// [`OfflineError::Unreadable`] if reading fails for another reason than damage.
    pub fn read_chunk(
        &self,
        key: &[u8],
        head: &StoredValue,
        offset: u64,
    ) -> Result<Option<Chunk>, OfflineError> {
        let chunk = portable::read(head, offset, |id: PageId| self.get(&id.engine_key(key)));
        chunk.map_err(|cause| unreadable_error(&self.dir, &cause))
    }

    /// Returns the paged string with this head, or `None` if a page is lost.
    ///
    /// # Errors
    /// [`OfflineError::Unreadable`] if reading fails for another reason than damage.
    pub fn read_string(
        &self,
        key: &[u8],
        head: PagedString,
    ) -> Result<Option<Bytes>, OfflineError> {
        let pages: Result<Vec<_>, _> = head
            .pages()
            .map(|id| self.get(&id.engine_key(key)))
            .collect();
        let mut pages = pages
            .map_err(|cause| unreadable_error(&self.dir, &cause))?
            .into_iter();
        Ok(head
            .assemble(|_| Ok::<_, ValueError>(pages.next().flatten()))
            .ok())
    }

    /// Returns whether a transaction was about to change a key's pages, or had changed some of them.
    ///
    /// # Errors
    /// [`OfflineError::Unreadable`] if reading fails for another reason than damage.
    pub fn is_changing(&self, key: &[u8]) -> Result<bool, OfflineError> {
        let lock = self.get(&engine::raw_lock(key));
        let lock = lock.map_err(|cause| unreadable_error(&self.dir, &cause))?;
        let intent = |lock: Bytes| Some(Lock::decode(&lock).ok()?.intent);
        Ok(matches!(lock.and_then(intent), Some(Intent::Change { .. })))
    }
}
