//! A running unit's access to keys and pages, within its grants and its budget.

pub(crate) mod session;
mod strings;
mod values;

use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::effects::{Check, PageId};
use tinykv_command::stamp::Stamp;
use tinykv_command::value::PlacementTime;

use crate::failure::{Failure, Outcome};
use crate::glob;
use crate::meter::{Meter, NODE_WORK, READ_WORK};
use crate::source::{Source, ValuePart};
use crate::state::{KEY_OVERHEAD_BYTES, Key, Page, State, UNDO_BYTES, Value};
use crate::tree::{Node, Tree};
use crate::unit::{Budget, Limit, Stop};
use session::{Access, Session};

/// Everything that a command can use.
pub(crate) struct Context<'a> {
    pub(crate) state: &'a mut State,
    pub(crate) meter: Meter<'a>,
    pub(crate) session: Session<'a>,
    source: &'a mut dyn Source,
    /// The size of the changes before the unit.
    written_bytes_before: usize,
}

impl<'a> Context<'a> {
    /// Creates a context for an unrestricted caller in database 0.
    pub(crate) fn new(
        state: &'a mut State,
        source: &'a mut dyn Source,
        budget: Budget,
    ) -> Context<'a> {
        Context {
            written_bytes_before: state.written_bytes,
            state,
            meter: Meter::new(budget),
            session: Session::default(),
            source,
        }
    }

    /// Resolves a key of the selected database.
    pub(crate) fn key(&mut self, word: &Bytes) -> Outcome<Key> {
        self.raw_key(&session::raw_key(self.session.database, word)?)
    }

    /// Resolves a valid raw key, if the caller may read it.
    pub(crate) fn raw_key(&mut self, raw_key: &Bytes) -> Outcome<Key> {
        self.session.check(Access::Read, raw_key)?;
        let (key, is_first) = self.state.touch(raw_key);
        if is_first {
            self.meter
                .charge_for_unit(KEY_OVERHEAD_BYTES + raw_key.len())?
        } else {
            self.meter.charge_pass(raw_key.len())?
        }
        Ok(key)
    }

    /// Returns a key's value, and reads it from the source if needed.
    pub(crate) fn value(&mut self, key: Key, need: ValuePart) -> Outcome<&Value> {
        if let (Value::Unread, _) | (Value::String { payload: None, .. }, ValuePart::Payload) =
            (self.state.value(key), need)
        {
            let value = self.read_value(key, need)?;
            self.state.load(key, value);
        }
        Ok(self.state.value(key))
    }

    /// Returns a key with the digest of its current value.
    pub(crate) fn observe(&mut self, key: Key) -> Outcome<Check> {
        let stored = self.value(key, ValuePart::Payload)?.to_stored();
        self.meter
            .charge_pass(stored.as_ref().map_or(0, |stored| stored.payload.len()))?;
        Ok(Check {
            key: self.state.raw_key(key).clone(),
            digest: stored.map(|stored| stored.digest()),
        })
    }

    /// Returns whether the source may have had a write to a key since the read with this stamp.
    pub(crate) fn has_changed(&mut self, raw_key: &Bytes, stamp: Stamp) -> Outcome<bool> {
        let has_changed = self.source.has_changed(raw_key, stamp);
        has_changed.map_err(|_| Stop::Unavailable.into())
    }

    /// Reads a page that holds a node.
    pub(crate) fn node(&mut self, key: Key, id: PageId) -> Outcome<Arc<Node>> {
        self.meter.spend(NODE_WORK)?;
        match self.state.changed_page(key, id) {
            Some(Page::Node(node)) => return Ok(Arc::clone(node)),
            Some(_) => return Err(self.damage_failure(key)),
            None => {}
        }
        if let Some(node) = self.state.cached_node(key, id) {
            return Ok(node);
        }
        let stored = self.read_page(key, id)?;
        self.meter.spend(stored.len() as u64)?;
        let node = Arc::new(Node::decode(&stored).ok_or_else(|| self.damage_failure(key))?);
        self.state.cache_node(key, id, Arc::clone(&node));
        Ok(node)
    }

    /// Reads a page that holds a long name or value.
    pub(crate) fn long_part(&mut self, key: Key, id: PageId) -> Outcome<Bytes> {
        let bytes = match self.state.changed_page(key, id) {
            Some(Page::LongPart(bytes)) => bytes.clone(),
            Some(_) => return Err(self.damage_failure(key)),
            None => self.read_page(key, id)?,
        };
        self.meter.charge_pass(bytes.len())?;
        Ok(bytes)
    }

    /// Sets the change of a page, or withdraws it.
    pub(crate) fn change_page(&mut self, key: Key, id: PageId, page: Option<Page>) -> Outcome<()> {
        if self.state.change_page(key, id, page) {
            self.meter.charge_for_unit(UNDO_BYTES)?;
        }
        self.meter.spend(NODE_WORK)?;
        self.check_written()
    }

    /// Returns the failure for a key with a missing or malformed record.
    #[cold]
    pub(crate) fn damage_failure(&self, key: Key) -> Box<Failure> {
        Stop::Damaged(self.state.raw_key(key).clone()).into()
    }

    /// Returns the unit's time, for a result that is wrong unless it is the present.
    pub(crate) fn now(&self) -> PlacementTime {
        self.state.has_read_clock.set(true);
        self.state.now
    }

    /// Returns the unit's time in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> i64 {
        self.unix_ms(self.now())
    }

    /// Converts a time to milliseconds since 1970.
    pub(crate) fn unix_ms(&self, time: PlacementTime) -> i64 {
        i64::try_from(self.session.times.to_unix_ms(time)).unwrap_or(i64::MAX)
    }

    /// Matches a glob pattern, and charges the steps.
    pub(crate) fn matches(&mut self, pattern: &[u8], text: &[u8]) -> Outcome<bool> {
        const STEP_WORK: u64 = 3;
        let allowed = self.meter.budget.work.saturating_sub(self.meter.work) / STEP_WORK;
        let mut left = allowed;
        let verdict = glob::matches_within(pattern, text, &mut left);
        self.meter.spend((allowed - left) * STEP_WORK)?;
        Ok(verdict.ok_or(Stop::Exceeded(Limit::Work))?)
    }

    fn read_value(&mut self, key: Key, need: ValuePart) -> Outcome<Value> {
        self.meter.spend(READ_WORK)?;
        let stored = self.source.value(self.state.raw_key(key), need);
        let Some(stored) = stored.map_err(|_| Stop::Unavailable)? else {
            return Ok(Value::Missing);
        };
        if stored.collection.is_some() {
            self.meter.charge_for_unit(stored.payload.len())?;
            let tree = Tree::decode(key, &stored).ok_or_else(|| self.damage_failure(key))?;
            return Ok(Value::Collection(Box::new(tree)));
        }
        if let Some(head) = stored.paged {
            let expires_at = stored.expires_at;
            return Ok(Value::PagedString { head, expires_at });
        }
        let payload = (need == ValuePart::Payload).then_some(stored.payload);
        self.meter
            .charge_for_unit(payload.as_ref().map_or(0, Bytes::len))?;
        Ok(Value::String {
            payload,
            expires_at: stored.expires_at,
        })
    }

    fn read_page(&mut self, key: Key, id: PageId) -> Outcome<Bytes> {
        self.meter.spend(READ_WORK)?;
        let page = self.source.page(self.state.raw_key(key), id);
        page.map_err(|_| Stop::Unavailable)?
            .ok_or_else(|| self.damage_failure(key))
    }

    /// Stops the unit if its changes exceed its budget.
    pub(crate) fn check_written(&mut self) -> Outcome<()> {
        self.meter.check_written(
            self.state
                .written_bytes
                .saturating_sub(self.written_bytes_before),
        )
    }
}
