//! Runs a call that reads several regions, without locks and without a log entry.
//!
//! The store reads all keys, evaluates the units, and [validates](tinykv_command::stamp) the keys. If none has
//! changed, the units take effect between the last read and the validation.

use std::sync::Arc;
use std::time::Duration;

use tinykv_machine::limits::RequestError;
use tinykv_machine::probe;
use tinykv_types::call::Call;

use super::transaction::{Abort, Needs, Transaction};
use super::{declared_keys, patience};
use crate::raw::locks::KEYS_MAX;
use crate::serve::ServeError;
use crate::serve::admission::lanes::Lane;
use crate::serve::blocked::RESPONSE_MARGIN;
use crate::serve::call::Destination;
use crate::serve::deadline::latest_start;
use crate::units::UnitService;
use crate::units::batch::{Outcome, Step};
use crate::units::budget::BudgetClass;

/// The pauses in milliseconds after which locked keys are read again. Most transactions end within them, also
/// the connection's own last one, which replies before it releases its locks.
const PAUSES_MS: [u64; 6] = [1, 2, 4, 8, 16, 32];

impl UnitService {
    /// Makes one attempt at a call that only reads. It ends with [`Step::NeedsLocks`] if a key stays locked, or
    /// if its store gives no stamps.
    pub(in crate::units) async fn run_validated(
        &self,
        to: &Destination,
        call: &Arc<Call>,
        pace: BudgetClass,
    ) -> Result<Outcome, ServeError> {
        let (calls, is_long) = (Arc::from([Arc::clone(call)]), pace == BudgetClass::Long);
        let start_by = latest_start(self.shared.platform.now(), to.deadline);
        let _slot = if is_long {
            Some(self.acquire_slot(Lane::LongUnits, start_by).await?)
        } else {
            None
        };
        let mut refused_bytes = 0;
        loop {
            let mut transaction = Transaction::new(self.raw.clone());
            transaction.set_memory(self.call_memory(refused_bytes, start_by).await?);
            transaction.set_deadline(to.deadline.saturating_sub(RESPONSE_MARGIN));
            transaction.set_patience(patience(&calls, Duration::ZERO));
            transaction.begin_without_record();
            let step = match self.read_and_validate(&mut transaction, &calls, pace).await {
                Ok(outcome) => return Ok(outcome),
                Err(Abort::Failed(error)) => return Err(error),
                Err(Abort::NoMemory(bytes)) if is_long => {
                    refused_bytes = bytes;
                    continue;
                }
                Err(Abort::TooLarge) if is_long => return Err(RequestError::UnitTooLarge.into()),
                Err(Abort::NoMemory(_) | Abort::TooLarge) => Step::TooLong,
                Err(Abort::Refused(_)) => Step::NeedsLocks,
                Err(Abort::Silent(keys)) => {
                    let count = call.count_before(|key| keys.binary_search(key).is_ok());
                    // A key that no unit declares may be the first unit's.
                    Step::Cut(if count < call.runnable_units().len() {
                        count
                    } else {
                        0
                    })
                }
            };
            return Ok(step.into());
        }
    }

    async fn read_and_validate(
        &self,
        transaction: &mut Transaction,
        calls: &Arc<[Arc<Call>]>,
        pace: BudgetClass,
    ) -> Result<Outcome, Abort> {
        let (call, keys) = (&calls[0], declared_keys(calls));
        if keys.len() > KEYS_MAX && pace < BudgetClass::Long {
            return Err(Abort::TooLarge);
        }

        // 1. Read and evaluate, until no record is missing.
        self.read_when_free(transaction, keys).await?;
        let seed = self.shared.platform.env().random_u64();
        let mut batch = loop {
            let (batch, misses) = self.evaluate_held(transaction, calls, seed, pace).await?;
            if misses.is_empty() {
                break batch;
            }
            drop(batch);
            self.read_when_free(transaction, misses.keys).await?;
            transaction.fetch(misses.pages).await?;
        };
        let outcome = batch.outcomes.remove(0);
        if !matches!(outcome.step, Step::Answer(_)) {
            return Ok(outcome);
        }

        // 2. Validate.
        let stale = transaction.validate_reads(&batch.changes).await;
        if stale.is_empty() {
            probe::hit("read_validated_across_regions");
            return Ok(outcome);
        }
        drop(outcome);
        if call.runnable_units().len() == 1 {
            return Ok(Step::Conflict.into());
        }

        // 3. The units before the first changed key keep their replies, unless they read undeclared keys.
        let is_stale = |key: &_| stale.binary_search(key).is_ok();
        let count = call.count_before(is_stale);
        if count > 0 {
            let leading = Arc::new(Call {
                units_max: Some(count),
                ..Call::clone(call)
            });
            let (mut batch, misses) = self
                .evaluate_on_pool(transaction, &Arc::from([leading]), seed, pace)
                .await?;
            let outcome = batch.outcomes.remove(0);
            if misses.is_empty()
                && misses.unlocked.len() == 0
                && !outcome.touched.iter().any(is_stale)
            {
                return Ok(outcome);
            }
        }
        Ok(Step::Cut(0).into())
    }

    /// Reads keys, and waits briefly for those that are locked. The transaction holds no lock itself.
    async fn read_when_free(
        &self,
        transaction: &mut Transaction,
        keys: Needs,
    ) -> Result<(), Abort> {
        let (mut unread, mut pauses) = (transaction.read(keys).await?, PAUSES_MS.into_iter());
        while !unread.is_empty() {
            let Some(pause_ms) = pauses.next() else {
                return Err(Abort::Refused(unread.into_keys().collect()));
            };
            self.shared
                .platform
                .sleep(Duration::from_millis(pause_ms))
                .await;
            unread = transaction.read(unread).await?;
        }
        Ok(())
    }
}
