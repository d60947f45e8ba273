//! Records in memory, for tests and models.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_command::effects::PageId;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_keys::Database;

use crate::glob;
use crate::reply::Reply;
use crate::script::{Host, Interpreter, Invocation};
use crate::source::{Source, Unavailable, ValuePart};
use crate::unit::{Budget, Search, Stop, Unit, UnitResult};
use crate::workspace::{Changes, Environment, Workspace};

/// A [`Source`] to which [`Changes`] can be applied.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    /// The time by which values expire.
    pub now: PlacementTime,
    /// The strings and heads by raw key, including expired ones.
    pub values: BTreeMap<Bytes, StoredValue>,
    /// The pages, including garbage until [`Memory::sweep`].
    pub pages: BTreeMap<(Bytes, PageId), Bytes>,
    /// The number of records that were read.
    pub reads: u64,
    /// The number of records that were written or removed.
    pub writes: u64,
}

/// An interpreter that knows no script.
#[derive(Clone, Copy, Debug)]
pub struct NoScripts;

impl Memory {
    /// Runs a unit without limits in a workspace of its own, and applies its changes.
    pub fn run(
        &mut self,
        unit: &Unit,
        interpreter: &dyn Interpreter,
        page_bytes: usize,
    ) -> Result<UnitResult, Stop> {
        let mut workspace = Workspace::new(self.now, self.reads + self.writes, page_bytes);
        let environment = Environment {
            source: self,
            interpreter,
            grants: None,
            budget: Budget::UNLIMITED,
        };
        let run = workspace.run(unit, environment);
        self.apply(workspace.finish());
        run.result
    }

    /// Applies changes without any check.
    ///
    /// # Panics
    /// A value is not in its stored form.
    pub fn apply(&mut self, changes: Changes) {
        for (key, change) in changes.keys {
            self.writes += 1 + change.pages.len() as u64;
            for page in change.pages {
                match page.contents {
                    Some(contents) => self.pages.insert((key.clone(), page.id), contents),
                    None => self.pages.remove(&(key.clone(), page.id)),
                };
            }
            match change.stored.as_ref().map(StoredValue::decode) {
                Some(value) => self
                    .values
                    .insert(key, value.expect("changes hold stored values")),
                None => self.values.remove(&key),
            };
        }
    }

    /// Removes expired values, and the pages of generations without a head.
    pub fn sweep(&mut self) {
        self.values.retain(|_, value| !value.expired_at(self.now));
        self.pages.retain(|(key, id), _| {
            self.values.get(key).and_then(StoredValue::generation) == Some(id.generation)
        });
    }

    /// Returns the result of a search, for [`Unit::listings`].
    pub fn list(&self, search: &Search) -> Vec<Bytes> {
        let found = self.values.iter().filter_map(|(raw_key, value)| {
            let (database, key) = Database::of(raw_key)?;
            let is_wanted = database == search.database && glob::matches(&search.pattern, key);
            (is_wanted && !value.expired_at(self.now)).then(|| raw_key.slice_ref(key))
        });
        found.collect()
    }
}

impl Source for Memory {
    fn value(&mut self, key: &Bytes, need: ValuePart) -> Result<Option<StoredValue>, Unavailable> {
        self.reads += 1;
        let mut value = self
            .values
            .get(key)
            .filter(|value| !value.expired_at(self.now))
            .cloned();
        if let Some(value) = &mut value
            && need == ValuePart::Metadata
            && value.collection.is_none()
        {
            value.payload.clear();
        }
        Ok(value)
    }

    fn page(&mut self, key: &Bytes, id: PageId) -> Result<Option<Bytes>, Unavailable> {
        self.reads += 1;
        Ok(self.pages.get(&(key.clone(), id)).cloned())
    }
}

impl Interpreter for NoScripts {
    fn run(&self, invocation: Invocation<'_>, _: &mut dyn Host) -> Result<Reply, Stop> {
        Err(Stop::NeedsScript(invocation.id))
    }
}
