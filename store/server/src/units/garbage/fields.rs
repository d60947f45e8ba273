//! [Purges](tinykv_types::purge) the expired fields of hashes.

use bytes::Bytes;
use tinykv_command::Operation;
use tinykv_command::effects::PageId;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_keys::engine;
use tinykv_lsm::Snapshot;
use tinykv_replica::Region;
use tinykv_types::purge;
use tinykv_types::source::{Source, Unavailable, ValuePart};

use crate::context::StoreContext;
use crate::context::background::{propose, read_region};
use crate::context::task_failures::Task;

/// Size of the log entries after which a round purges no further field.
pub(super) const ROUND_BYTES_MAX: usize = 16 << 20;

/// The least that an entry counts for, which limits the entries of a round.
const ENTRY_BYTES_MIN: usize = 16 << 10;

/// The records of a local replica at its region's time. A locked key is unavailable.
pub(super) struct Records<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(super) time: PlacementTime,
}

/// Removes the fields that have expired at the region's `time`. Returns `None` if it stops early.
pub(super) async fn purge(
    context: &StoreContext,
    region: &Region,
    keys: Vec<Bytes>,
    time: PlacementTime,
    bytes_left: &mut usize,
) -> Option<()> {
    let platform = &context.platform;
    for key in keys {
        let mut checked = Vec::new();
        loop {
            // A purge writes more than it frees until a compaction has run.
            let lsm = platform.lsm();
            let is_full = platform.disk_is_low() && lsm.spare_bytes() < lsm.step_bytes() / 2;
            if *bytes_left == 0 || is_full || context.stop.is_requested() {
                return None;
            }
            let (key, seed) = (key.clone(), platform.env().random_u64());
            let step = read_region(context, Task::FieldPurge, region, move |lsm, _| {
                let snapshot = &lsm.snapshot();
                Ok::<_, !>(purge::step(
                    &mut Records { snapshot, time },
                    &key,
                    time,
                    seed,
                ))
            });
            // An unchanged head shows that the last step was refused, as happens once the key has expired.
            let Some(effects) = step.await?.filter(|it| it.checks != checked) else {
                break;
            };
            checked.clone_from(&effects.checks);
            *bytes_left = bytes_left.saturating_sub(effects.encoded_len().max(ENTRY_BYTES_MIN));
            let operation = Operation::Effects(Box::new(effects));
            propose(context, Task::FieldPurge, region, operation)
                .await
                .then_some(())?;
        }
    }
    Some(())
}

impl Records<'_> {
    fn get(&self, engine_key: &[u8]) -> Result<Option<Bytes>, Unavailable> {
        self.snapshot.get(engine_key).map_err(|_| Unavailable)
    }
}

impl Source for Records<'_> {
    fn value(&mut self, key: &Bytes, _: ValuePart) -> Result<Option<StoredValue>, Unavailable> {
        if self.get(&engine::raw_lock(key))?.is_some() {
            return Err(Unavailable);
        }
        let stored = self.get(&engine::raw(key))?;
        let value = stored.as_ref().map(StoredValue::decode).transpose();
        Ok(value
            .map_err(|_| Unavailable)?
            .filter(|it| !it.expired_at(self.time)))
    }

    fn page(&mut self, key: &Bytes, id: PageId) -> Result<Option<Bytes>, Unavailable> {
        self.get(&id.engine_key(key))
    }
}
