//! The changes that only the logs of cluster versions below 6 contain.
//!
//! Nothing builds them any more. A killed cluster has entries that no table holds yet, so they are
//! applied again after an upgrade, and must have the same results as on the replicas that applied them before.

use bytes::Bytes;
use tinykv_command::decimal::{self, DecimalError};
use tinykv_command::steps::StepError;
use tinykv_command::value::PlacementTime;

use super::{WorkingSet, overwrite_at};

impl WorkingSet {
    /// Applies `Change::AddDecimal`, and returns the sum.
    pub(super) fn add_decimal(&mut self, key: Bytes, delta: &[u8]) -> Result<Bytes, StepError> {
        let (payload, expires_at) = self.payload_and_expiry(&key);
        let number = payload.unwrap_or(Bytes::from_static(b"0"));
        let sum = decimal::add(&number, delta).map_err(|error| match error {
            DecimalError::Malformed => StepError::NotADecimal,
            DecimalError::TooLarge => StepError::DecimalOverflow,
        })?;
        let sum = Bytes::from(sum);
        self.put(key, sum.clone(), expires_at);
        Ok(sum)
    }

    /// Applies `Change::Overwrite`, and returns the value's new length.
    pub(super) fn overwrite(
        &mut self,
        key: Bytes,
        offset: u64,
        bytes: &Bytes,
    ) -> Result<usize, StepError> {
        let (payload, expires_at) = self.payload_and_expiry(&key);
        let payload = payload.unwrap_or_default();
        if bytes.is_empty() {
            return Ok(payload.len());
        }
        let payload = overwrite_at(&payload, offset, bytes)?;
        let len = payload.len();
        self.put(key, payload, expires_at);
        Ok(len)
    }

    /// Applies `Change::Copy`, and returns whether the value was copied.
    pub(super) fn copy(
        &mut self,
        key: Bytes,
        to: Bytes,
        replaces: bool,
        moves: bool,
    ) -> Result<bool, StepError> {
        let (payload, expires_at) = self.payload_and_expiry(&key);
        let payload = payload.ok_or(StepError::NotFound)?;
        if !replaces && self.values.contains_key(&to) {
            return Ok(false);
        }
        if moves {
            self.remove(key);
        }
        self.put(to, payload, expires_at);
        Ok(true)
    }

    fn payload_and_expiry(&self, key: &Bytes) -> (Option<Bytes>, Option<PlacementTime>) {
        let value = self.values.get(key);
        (
            value.map(|it| it.payload.clone()),
            value.and_then(|it| it.expires_at),
        )
    }
}
