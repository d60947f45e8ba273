//! Measures what a command will cost each replica, before it is proposed.
//!
//! The leader looks up the records that the command will load. Commands that are in flight meanwhile may
//! enlarge them, but admission counts what those produce.

use tinykv_command::Operation;
use tinykv_lsm::Cached;
use tinykv_machine::cost;

use super::{Calls, ServeError};

/// Maximum number of look-ups on a thread that serves connections.
const INLINE_LOOKUPS_MAX: usize = 256;

/// The measurement must continue on a thread that may block.
struct NeedsPool;

impl Calls {
    /// Returns the bytes that applying an operation takes beyond its entry, and refuses it above the limit.
    pub(crate) async fn measure(&self, operation: &Operation) -> Result<usize, ServeError> {
        let (snapshot, mut lookups) = (self.shared.platform.lsm().snapshot(), 0);
        let in_memory = cost::applied_bytes(operation, |key| {
            lookups += 1;
            match snapshot.try_get(key) {
                _ if lookups > INLINE_LOOKUPS_MAX => Err(NeedsPool),
                Ok(Cached::Found(record)) => Ok(Some(record)),
                Ok(Cached::Missing) => Ok(None),
                Ok(Cached::NeedsRead) | Err(_) => Err(NeedsPool),
            }
        });
        let bytes = match in_memory {
            Ok(bytes) => bytes,
            Err(NeedsPool) => {
                let operation = operation.clone();
                // A failed read is reported when the command is applied.
                let stored = move |key: &[u8]| Ok(snapshot.get(key).ok().flatten());
                self.on_pool(move || cost::applied_bytes(&operation, stored))
                    .await?
            }
        };
        cost::check(bytes)?;
        Ok(bytes)
    }
}
