//! The requests on a lock's key. Each write has a condition, so a late one cannot affect a later holder
//! (K12).

use std::time::Duration;

use bytes::Bytes;
use tinykv_command::steps::{Change, NextExpiry, Step, StepOutcome, When};
use tinykv_command::value::StoredValue;
use tinykv_mutants::{Mutant, planted};

use super::LockError;
use super::record::Record;
use crate::raw::read_step;
use crate::retry::Access;
use crate::{Error, RawClient};

/// The longest interval between two reads of a waiter. A watch would start a journal, which doubles the
/// writes of the whole region.
pub(super) const POLL_INTERVAL: Duration = crate::retry::BACKOFF_MAX;

/// The key of a lock.
#[derive(Clone, Debug)]
pub(super) struct LockKey {
    pub(super) client: RawClient,
    pub(super) name: Bytes,
}

/// The state of a key that exists.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) record: Record,
    pub(super) stored: StoredValue,
    pub(super) expires_in: Duration,
}

impl LockKey {
    pub(super) async fn read(&self) -> Result<Option<Entry>, LockError> {
        tinykv_keys::check_key(&self.name).map_err(Error::from)?;
        let [read] = self
            .client
            .execute_all(
                [read_step(self.name.clone())],
                Access::Read,
                self.client.deadline(),
            )
            .await?;
        self.entry(read)
    }

    /// Stores a value for `ttl` if the condition holds. Returns whether it did, and the resulting state.
    pub(super) async fn put(
        &self,
        when: When,
        payload: Bytes,
        ttl: Duration,
        access: Access,
        deadline: Duration,
    ) -> Result<(bool, Option<Entry>), LockError> {
        let expiry = NextExpiry::After(ttl.as_millis() as u64);
        let steps = [
            self.step(when, Change::Put { payload, expiry }),
            read_step(self.name.clone()),
        ];
        let [put, read] = self.client.execute_all(steps, access, deadline).await?;
        Ok((put.done, self.entry(read)?))
    }

    /// Removes the key if it has this value. That is safe to repeat.
    pub(super) async fn remove(&self, value: Bytes, deadline: Duration) -> Result<(), Error> {
        let when = if planted(Mutant::ReleaseUnconditional) {
            When::Always
        } else {
            When::IfIs(value)
        };
        let (driver, step) = (&self.client.driver, self.step(when, Change::Remove));
        loop {
            match self
                .client
                .execute_all([step.clone()], Access::Write, deadline)
                .await
            {
                Err(error)
                    if error.is_undetermined() && driver.now() + POLL_INTERVAL < deadline => {}
                result => return result.map(drop),
            }
            driver
                .sleep_until(driver.now() + driver.backoff().next_wait())
                .await;
        }
    }

    fn step(&self, when: When, change: Change) -> Step {
        Step {
            key: self.name.clone(),
            when,
            change,
            returns_payload: false,
        }
    }

    fn entry(&self, read: StepOutcome) -> Result<Option<Entry>, LockError> {
        let Some(stored) = read.previous else {
            return Ok(None);
        };
        let record = Record::decode(&stored.payload).ok_or_else(|| LockError::NotALock {
            key: self.name.clone(),
        })?;
        let expires_in = Duration::from_millis(read.number.unsigned_abs());
        Ok(Some(Entry {
            record,
            stored,
            expires_in,
        }))
    }
}
