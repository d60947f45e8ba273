//! Sums and orders the survey's findings, so that their readers do not visit every table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use tinykv_sync::Mutex;

use super::State;
use crate::LsmOptions;
use crate::version::TableFile;

/// The current tables that have dead entries. Its lock is a leaf lock.
#[derive(Debug, Default)]
pub(crate) struct Ledger(Mutex<Tables>);

#[derive(Debug, Default)]
struct Tables {
    by_number: BTreeMap<u64, Finding>,
    /// The percentage of garbage and the number of each table.
    by_garbage: BTreeSet<(u8, u64)>,
    due: BTreeSet<u64>,
    dead_bytes: u64,
    deleted_bytes: u64,
}

#[derive(Debug)]
struct Finding {
    file: Weak<TableFile>,
    garbage_percent: u8,
    dead_bytes: u64,
    deleted_bytes: u64,
}

impl Ledger {
    /// Records the state of a table's samples, or forgets an obsolete table.
    pub(crate) fn record(&self, file: &Arc<TableFile>, options: &LsmOptions) {
        let new = Finding {
            file: Arc::downgrade(file),
            garbage_percent: percent(file.share_in(&[State::Garbage], options)),
            dead_bytes: file.bytes_in(&State::DEAD),
            deleted_bytes: file.bytes_in(&[State::Deleted]),
        };
        let (number, is_due) = (file.meta().number, file.samples.share(&[State::Due]) > 0.0);
        let mut tables = self.0.lock();
        if let Some(old) = tables.by_number.remove(&number) {
            tables.by_garbage.remove(&(old.garbage_percent, number));
            tables.due.remove(&number);
            tables.dead_bytes -= old.dead_bytes;
            tables.deleted_bytes -= old.deleted_bytes;
        }
        if new.dead_bytes > 0 && !file.is_obsolete() {
            tables.by_garbage.insert((new.garbage_percent, number));
            tables.due.extend(is_due.then_some(number));
            tables.dead_bytes += new.dead_bytes;
            tables.deleted_bytes += new.deleted_bytes;
            tables.by_number.insert(number, new);
        }
    }

    /// Returns the size of the entries that are not live.
    pub(super) fn dead_bytes(&self) -> u64 {
        self.0.lock().dead_bytes
    }

    /// Returns the size of the entries that are [`State::Deleted`].
    pub(crate) fn deleted_bytes(&self) -> u64 {
        self.0.lock().deleted_bytes
    }

    /// Returns the tables with at least about this share of garbage.
    pub(crate) fn with_garbage(&self, share: f64) -> Vec<Arc<TableFile>> {
        let tables = self.0.lock();
        let numbers = tables.by_garbage.range((percent(share), 0)..);
        numbers
            .filter_map(|(_, it)| tables.by_number[it].file.upgrade())
            .collect()
    }

    /// Returns the tables with entries that are [`State::Due`].
    pub(super) fn with_due_entries(&self) -> Vec<Arc<TableFile>> {
        let tables = self.0.lock();
        tables
            .due
            .iter()
            .filter_map(|it| tables.by_number[it].file.upgrade())
            .collect()
    }
}

fn percent(share: f64) -> u8 {
    (share * 100.0) as u8
}
