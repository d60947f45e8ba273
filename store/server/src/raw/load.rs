//! Writes a large, sorted batch of puts as one table, which the replicas store unchanged.

use tinykv_command::{Operation, Reply};
use tinykv_lsm::TableImage;
use tinykv_machine::raw::plan;

use super::RawService;
use crate::context::background::published_state;
use crate::serve::ServeError;
use crate::serve::call::Destination;

/// The batches of ordinary clients stay below one of these sizes.
const TABLE_BYTES_MIN: usize = 5 << 18;
const TABLE_KEYS_MIN: usize = 16;

impl RawService {
    /// Executes a batch of puts. It becomes a table if that is cheaper and has the same effect.
    pub(super) async fn execute_batch_put(
        &self,
        to: &Destination,
        operation: Operation,
    ) -> Result<Reply, ServeError> {
        if let Some(ingest) = self.build_table(to, &operation).await
            && Box::pin(self.execute_write(to, ingest)).await? == Reply::Stored(true)
        {
            return Ok(Reply::Done);
        }
        self.execute_write(to, operation).await
    }

    async fn build_table(&self, to: &Destination, operation: &Operation) -> Option<Operation> {
        let Operation::BatchPut(writes) = operation else {
            return None;
        };
        let is_suitable = writes.len() >= TABLE_KEYS_MIN
            && writes
                .iter()
                .map(|it| it.key.len() + it.stored.len())
                .sum::<usize>()
                >= TABLE_BYTES_MIN
            && writes.iter().all(|it| it.ttl_ms == 0);
        let entry = is_suitable.then(|| self.check_local_leader(&to.target).ok())??;
        let (state, platform) = (published_state(&entry), &self.shared.platform);
        if state.has_journal() || state.may_have_locks() {
            return None;
        }
        let (options, salt) = (
            platform.lsm().options().clone(),
            platform.env().random_u64(),
        );
        let pairs = Vec::from_iter(writes.iter().map(|it| (it.key.clone(), it.stored.clone())));
        // This fails unless the keys ascend.
        let table = platform
            .on_pool(move || TableImage::build(&options, salt, pairs))
            .await
            .ok()?
            .ok()?;
        plan::check_size(Operation::Ingest(vec![table.bytes().clone()])).ok()
    }
}
