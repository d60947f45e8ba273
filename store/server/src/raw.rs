//! Raw keys: values without versions, as TiKV's raw API and Redis use them.
//!
//! `keys` reads and writes the keys of one region, for `tikv_calls` and `tinykv_calls`. `steps` applies
//! several operations to one region atomically. A raw `transaction` does the same across regions, with
//! `locks`, for which a `range_delete` waits. `contention` decides which of two transactions gets a key.
//! A read across regions validates its `stamps` instead of locking. [`expiry`] removes expired values from
//! the disk.

mod contention;
pub mod expiry;
pub(crate) mod keys;
mod load;
pub(crate) mod locks;
mod range_delete;
mod stamps;
mod steps;
mod tikv_calls;
mod tinykv_calls;
mod transaction;

use std::ops::Deref;
use std::sync::Arc;

use tinykv_process::security::Session;

use crate::serve::Calls;
use crate::serve::call::Service;

/// Executes calls on raw keys.
#[derive(Clone)]
pub struct RawService {
    calls: Calls,
    pub(crate) coordinated: locks::ActiveTransactions,
    contention: Arc<contention::Contention>,
    range_deletes: Arc<range_delete::RangeDeletes>,
}

impl RawService {
    pub(crate) fn new(calls: Calls) -> RawService {
        RawService {
            calls,
            coordinated: Arc::default(),
            contention: Arc::default(),
            range_deletes: Arc::default(),
        }
    }
}

impl Service for RawService {
    fn calls(&self) -> &Calls {
        &self.calls
    }

    fn on_behalf_of(&self, session: Option<Session>) -> RawService {
        RawService {
            calls: self.calls.on_behalf_of(session),
            coordinated: Arc::clone(&self.coordinated),
            contention: Arc::clone(&self.contention),
            range_deletes: Arc::clone(&self.range_deletes),
        }
    }
}

impl Deref for RawService {
    type Target = Calls;

    fn deref(&self) -> &Calls {
        &self.calls
    }
}
