//! The keys and pages of a workspace, with the undo logs of the current command and unit.
//!
//! Each change carries the serial number of its command. A record is logged only at its first change in
//! a command, and the unit keeps only the versions from before it. The logs therefore grow with the
//! number of records, and not with the number of commands.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::effects::{Generation, KeyChange, PageChange, PageId};
use tinykv_command::paged::PagedString;
use tinykv_command::value::{PlacementTime, StoredValue};

use crate::random::Random;
use crate::sort;
use crate::tree::{Node, Tree};
use crate::workspace::{Changes, StringForm};

/// An upper bound for the bytes that a change needs besides its key and its contents.
const RECORD_OVERHEAD_BYTES: usize = 48;

/// The encoded size at which the cache of unchanged nodes is emptied.
const CACHE_BYTES_MAX: usize = 2 << 20;

/// Maximum length of an unchanged string that is kept for later units.
const KEPT_PAYLOAD_BYTES_MAX: usize = 4 << 10;

/// Number of accessed keys from which a unit keeps only what it cannot read again. A turn has fewer.
const KEPT_KEYS_MAX: usize = 32 << 10;

/// The memory that the workspace needs for a key, besides its bytes and its value.
pub(crate) const KEY_OVERHEAD_BYTES: usize = 400;

/// The size of a record of an undo log.
pub(crate) const UNDO_BYTES: usize = size_of::<Undo>();

/// Identifies a raw key within one workspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key(usize);

/// The value of a key.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    /// The source has not been asked yet.
    Unread,
    Missing,
    String {
        /// `None` if the string is unchanged, and no command has needed its bytes.
        payload: Option<Bytes>,
        expires_at: Option<PlacementTime>,
    },
    PagedString {
        head: PagedString,
        expires_at: Option<PlacementTime>,
    },
    Collection(Box<Tree>),
}

/// The new contents of a page.
#[derive(Clone, Debug)]
pub(crate) enum Page {
    Node(Arc<Node>),
    /// A long name or value of a collection, or a page of a string.
    LongPart(Bytes),
    Removed,
}

/// Everything that outlives a unit.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) now: PlacementTime,
    /// Whether the current unit's result depends on `now` being the present, and not just a lower bound.
    pub(crate) has_read_clock: Cell<bool>,
    pub(crate) page_bytes: usize,
    pub(crate) string_form: StringForm,
    pub(crate) random: Random,
    /// An upper bound for the encoded size of all changes.
    pub(crate) written_bytes: usize,
    /// The keys, indexed by [`Key`].
    slots: Vec<Slot>,
    keys: BTreeMap<Bytes, Key>,
    /// The keys that the current unit has accessed.
    touched: Vec<Key>,
    /// The number of those that [`State::forget_unneeded`] has examined.
    examined: usize,
    /// The slots that the current unit has added and no longer needs.
    free_slots: Vec<Key>,
    /// The number of slots before the current unit.
    earlier_slots: usize,
    /// The keys that the current command has changed, in the order of their first change.
    changed: Vec<Key>,
    /// See [`State::name_events`].
    named_events: BTreeMap<Key, &'static str>,
    /// Nodes as the source has them. A key has only one stored generation, so the number suffices.
    cache: BTreeMap<(Key, u64), Arc<Node>>,
    cache_bytes: usize,
    /// See [`Changes::valid_from`] and [`Changes::valid_until`].
    pub(crate) validity: (Option<PlacementTime>, Option<PlacementTime>),
    /// Fingerprints of the field expiries that this workspace has set. They do not limit its validity.
    own_expiries: BTreeSet<(Key, u64)>,
    /// The serial number of the current command; at least 1.
    serial: u64,
    /// The serial number of the current unit's first command.
    unit_serial: u64,
    command_log: Vec<Undo>,
    unit_log: Vec<Undo>,
}

/// The state that a stopped unit restores besides its undo log.
pub(crate) struct Savepoint {
    random: Random,
    validity: (Option<PlacementTime>, Option<PlacementTime>),
}

#[derive(Debug)]
struct Slot {
    raw_key: Bytes,
    value: Value,
    /// The command that last changed the value, or 0 if none has.
    serial: u64,
    /// The `unit_serial` of the last unit that accessed the key.
    touched_by: u64,
    /// The changed pages, each with the command that last changed it.
    pages: BTreeMap<PageId, (Page, u64)>,
    events: Events,
}

/// The [`KeyChange::events`] of a key so far.
#[derive(Debug, Default)]
struct Events {
    encoded: Bytes,
    /// The command that last changed them, or 0 if none has.
    serial: u64,
}

/// An earlier version of a record, with its serial number.
#[derive(Debug)]
enum Undo {
    Value(Key, Value, u64),
    Page(Key, PageId, Option<(Page, u64)>),
    OwnExpiry(Key, u64),
    Events(Key, Events),
}

impl Value {
    pub(crate) fn expires_at(&self) -> Option<PlacementTime> {
        match self {
            Value::Unread | Value::Missing => None,
            Value::String { expires_at, .. } | Value::PagedString { expires_at, .. } => *expires_at,
            Value::Collection(tree) => tree.expires_at,
        }
    }

    /// Returns the name that `TYPE` gives.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Value::Unread | Value::Missing => "none",
            Value::String { .. } | Value::PagedString { .. } => "string",
            Value::Collection(tree) => tree.collection.kind.name(),
        }
    }

    /// Returns the stored form of a value that is wholly known.
    pub(crate) fn to_stored(&self) -> Option<StoredValue> {
        match self {
            Value::Missing => None,
            Value::String {
                payload: Some(payload),
                expires_at,
            } => Some(StoredValue {
                collection: None,
                paged: None,
                expires_at: *expires_at,
                payload: payload.clone(),
            }),
            Value::PagedString { head, expires_at } => Some(StoredValue {
                collection: None,
                paged: Some(*head),
                expires_at: *expires_at,
                payload: Bytes::new(),
            }),
            Value::Collection(tree) => Some(tree.encode()),
            Value::Unread | Value::String { .. } => {
                unreachable!("the value was read or written before")
            }
        }
    }
}

impl State {
    pub(crate) fn new(now: PlacementTime, seed: u64, page_bytes: usize) -> State {
        State {
            now,
            has_read_clock: Cell::new(false),
            page_bytes,
            string_form: StringForm::Paged,
            random: Random::new(seed),
            written_bytes: 0,
            slots: Vec::new(),
            keys: BTreeMap::new(),
            touched: Vec::new(),
            examined: 0,
            free_slots: Vec::new(),
            earlier_slots: 0,
            changed: Vec::new(),
            named_events: BTreeMap::new(),
            cache: BTreeMap::new(),
            cache_bytes: 0,
            validity: (None, None),
            own_expiries: BTreeSet::new(),
            serial: 1,
            unit_serial: 1,
            command_log: Vec::new(),
            unit_log: Vec::new(),
        }
    }

    /// Notes an access to a raw key. Also returns whether it is the unit's first.
    pub(crate) fn touch(&mut self, raw_key: &Bytes) -> (Key, bool) {
        let key = *self.keys.entry(raw_key.clone()).or_insert_with(|| {
            let free = self.free_slots.pop();
            free.inspect(|key| self.slots[key.0].raw_key = raw_key.clone())
                .unwrap_or(Key(self.slots.len()))
        });
        if key.0 == self.slots.len() {
            self.slots.push(Slot {
                raw_key: raw_key.clone(),
                value: Value::Unread,
                serial: 0,
                touched_by: 0,
                pages: BTreeMap::new(),
                events: Events::default(),
            });
        }
        let is_first = std::mem::replace(&mut self.slots[key.0].touched_by, self.unit_serial)
            != self.unit_serial;
        if is_first {
            self.touched.push(key);
        }
        (key, is_first)
    }

    pub(crate) fn raw_key(&self, key: Key) -> &Bytes {
        &self.slots[key.0].raw_key
    }

    pub(crate) fn value(&self, key: Key) -> &Value {
        &self.slots[key.0].value
    }

    /// Returns whether any command of the workspace has written a key.
    pub(crate) fn is_changed(&self, key: Key) -> bool {
        self.slots[key.0].serial != 0
    }

    /// Returns all raw keys that were accessed, with their values.
    pub(crate) fn values(&self) -> impl Iterator<Item = (&Bytes, &Value)> {
        self.slots.iter().map(|slot| (&slot.raw_key, &slot.value))
    }

    /// Records what the source has for an unchanged key.
    pub(crate) fn load(&mut self, key: Key, value: Value) {
        assert_eq!(
            self.slots[key.0].serial, 0,
            "a changed key is never read again"
        );
        self.slots[key.0].value = value;
    }

    pub(crate) fn change_value(&mut self, key: Key, value: Value) {
        let (old, serial) = self.swap_value(key, value, self.serial);
        if serial != self.serial {
            self.command_log.push(Undo::Value(key, old, serial));
            self.changed.push(key);
        }
    }

    /// Drops a value that the current unit wrote, so that its buffer can be reused. From then on the
    /// command can be rolled back only together with its unit.
    pub(crate) fn maybe_release(&mut self, key: Key) {
        if self.slots[key.0].serial >= self.unit_serial {
            let (_, serial) = self.swap_value(key, Value::Missing, self.serial);
            if serial != self.serial {
                self.changed.push(key);
            }
        }
    }

    /// Returns the raw keys that the current unit has changed, with their values before and after it.
    pub(crate) fn unit_changes(&self) -> impl Iterator<Item = (&Bytes, &Value, &Value)> {
        self.unit_log.iter().filter_map(|undo| match undo {
            Undo::Value(key, before, _) => Some((self.raw_key(*key), before, self.value(*key))),
            _ => None,
        })
    }

    pub(crate) fn changed_keys(&self) -> &[Key] {
        &self.changed
    }

    /// Sets the keyspace events that the current command has if it changes the key.
    pub(crate) fn name_events(&mut self, key: Key, events: &'static str) {
        self.named_events.insert(key, events);
    }

    pub(crate) fn named_events(&self, key: Key) -> Option<&'static str> {
        self.named_events.get(&key).copied()
    }

    pub(crate) fn events(&self, key: Key) -> &Bytes {
        &self.slots[key.0].events.encoded
    }

    /// Replaces the events of a key. The current command must have succeeded.
    pub(crate) fn change_events(&mut self, key: Key, events: Bytes) {
        let new = Events {
            encoded: events,
            serial: self.serial,
        };
        let old = self.swap_events(key, new);
        if old.serial < self.unit_serial {
            self.unit_log.push(Undo::Events(key, old));
        }
    }

    pub(crate) fn changed_page(&self, key: Key, id: PageId) -> Option<&Page> {
        self.slots[key.0].pages.get(&id).map(|(page, _)| page)
    }

    /// Returns the numbers of a generation's changed pages.
    pub(crate) fn changed_pages(&self, key: Key, generation: Generation) -> Vec<u64> {
        let id = |number| PageId { generation, number };
        self.slots[key.0]
            .pages
            .range(id(0)..id(u64::MAX))
            .map(|(id, _)| id.number)
            .collect()
    }

    /// Sets the change of a page, or withdraws it. Returns whether the page had no change before.
    pub(crate) fn change_page(&mut self, key: Key, id: PageId, page: Option<Page>) -> bool {
        let old = self.swap_page(key, id, page.map(|page| (page, self.serial)));
        let is_first = old.is_none();
        if old
            .as_ref()
            .is_none_or(|(_, serial)| *serial != self.serial)
        {
            self.command_log.push(Undo::Page(key, id, old));
        }
        is_first
    }

    pub(crate) fn cached_node(&self, key: Key, id: PageId) -> Option<Arc<Node>> {
        self.cache.get(&(key, id.number)).cloned()
    }

    pub(crate) fn cache_node(&mut self, key: Key, id: PageId, node: Arc<Node>) {
        if self.cache_bytes >= CACHE_BYTES_MAX {
            self.clear_cache();
        }
        self.cache_bytes += node.encoded_len() + size_of::<Node>();
        self.cache.insert((key, id.number), node);
    }

    /// Notes that this workspace has set the field expiry with this fingerprint.
    pub(crate) fn add_own_expiry(&mut self, key: Key, fingerprint: u64) {
        if self.own_expiries.insert((key, fingerprint)) {
            self.command_log.push(Undo::OwnExpiry(key, fingerprint));
        }
    }

    pub(crate) fn is_own_expiry(&self, key: Key, fingerprint: u64) -> bool {
        self.own_expiries.contains(&(key, fingerprint))
    }

    /// Notes that a result depends on whether this time has passed.
    pub(crate) fn record_time_dependency(&mut self, time: PlacementTime) {
        let (from, until) = &mut self.validity;
        if time <= self.now {
            *from = Some(time).max(*from);
        } else {
            *until = Some(until.map_or(time, |until| until.min(time)));
        }
    }

    /// In a unit with very many keys, drops the missing keys and the replaced collections of a command that
    /// has succeeded. Returns the bytes that were charged for them.
    pub(crate) fn forget_unneeded(&mut self) -> usize {
        if self.touched.len() <= KEPT_KEYS_MAX {
            return 0;
        }
        let mut freed = 0;
        for undo in &mut self.command_log {
            if let Undo::Value(_, old @ Value::Collection(_), 0) = undo {
                let head = std::mem::replace(old, Value::Unread).to_stored();
                freed += head.map_or(0, |head| head.payload.len());
            }
        }
        for key in self.touched.split_off(self.examined.max(KEPT_KEYS_MAX)) {
            let slot = &mut self.slots[key.0];
            if key.0 >= self.earlier_slots
                && slot.serial == 0
                && matches!(slot.value, Value::Missing)
            {
                freed += KEY_OVERHEAD_BYTES + slot.raw_key.len();
                self.keys.remove(&std::mem::take(&mut slot.raw_key));
                (slot.value, slot.touched_by) = (Value::Unread, 0);
                self.free_slots.push(key);
            } else {
                self.touched.push(key);
            }
        }
        self.examined = self.touched.len();
        freed
    }

    pub(crate) fn commit_command(&mut self) {
        self.end_command();
        for undo in self.command_log.drain(..) {
            match undo {
                Undo::Value(_, _, serial) | Undo::Page(_, _, Some((_, serial)))
                    if serial >= self.unit_serial => {}
                _ => self.unit_log.push(undo),
            }
        }
        self.serial += 1;
    }

    pub(crate) fn roll_back_command(&mut self) {
        self.end_command();
        while let Some(undo) = self.command_log.pop() {
            match undo {
                Undo::Value(key, value, serial) => drop(self.swap_value(key, value, serial)),
                Undo::Page(key, id, page) => drop(self.swap_page(key, id, page)),
                Undo::Events(key, events) => drop(self.swap_events(key, events)),
                Undo::OwnExpiry(key, fingerprint) => {
                    self.own_expiries.remove(&(key, fingerprint));
                }
            }
        }
    }

    pub(crate) fn begin_unit(&mut self) -> Savepoint {
        self.serial += 1;
        self.unit_serial = self.serial;
        (self.examined, self.earlier_slots) = (0, self.slots.len());
        self.free_slots.clear();
        Savepoint {
            random: self.random,
            validity: self.validity,
        }
    }

    /// Returns the raw keys that the unit accessed, and drops the long strings that it only read.
    pub(crate) fn take_touched(&mut self) -> Vec<Bytes> {
        let mut raw_keys = Vec::with_capacity(self.touched.len());
        for key in self.touched.drain(..) {
            let slot = &mut self.slots[key.0];
            if let (0, Value::String { payload, .. }) = (slot.serial, &mut slot.value) {
                payload.take_if(|payload| payload.len() > KEPT_PAYLOAD_BYTES_MAX);
            }
            raw_keys.push(slot.raw_key.clone());
        }
        raw_keys
    }

    /// Keeps the unit's changes. Returns whether there are any.
    pub(crate) fn commit_unit(&mut self) -> bool {
        self.commit_command();
        self.unit_log.drain(..).len() > 0
    }

    pub(crate) fn roll_back_unit(&mut self, savepoint: Savepoint) {
        self.roll_back_command();
        std::mem::swap(&mut self.command_log, &mut self.unit_log);
        self.roll_back_command();
        self.touched.clear();
        for slot in self.slots.drain(self.earlier_slots..) {
            self.keys.remove(&slot.raw_key);
        }
        self.clear_cache();
        (self.random, self.validity) = (savepoint.random, savepoint.validity);
    }

    /// Encodes the changes.
    pub(crate) fn finish(self) -> Changes {
        let mut keys = Vec::new();
        for slot in self.slots {
            if slot.serial == 0 {
                assert!(slot.pages.is_empty(), "pages change only with their head");
                continue;
            }
            let pages = slot.pages.into_iter().map(|(id, (page, _))| PageChange {
                id,
                contents: page.into_contents(),
            });
            let stored = slot.value.to_stored().map(|value| value.encode());
            keys.push((
                slot.raw_key,
                KeyChange {
                    stored,
                    pages: pages.collect(),
                    events: slot.events.encoded,
                },
            ));
        }
        sort::by(&mut keys, |left, right| left.0.cmp(&right.0));
        let (valid_from, valid_until) = self.validity;
        Changes {
            keys,
            valid_until,
            valid_from,
        }
    }

    fn end_command(&mut self) {
        self.changed.clear();
        self.named_events.clear();
    }

    fn clear_cache(&mut self) {
        self.cache.clear();
        self.cache_bytes = 0;
    }

    fn swap_value(&mut self, key: Key, value: Value, serial: u64) -> (Value, u64) {
        let slot = &mut self.slots[key.0];
        self.written_bytes -= slot.value_bytes();
        let old = (
            std::mem::replace(&mut slot.value, value),
            std::mem::replace(&mut slot.serial, serial),
        );
        self.written_bytes += slot.value_bytes();
        old
    }

    fn swap_events(&mut self, key: Key, new: Events) -> Events {
        self.written_bytes += new.encoded.len();
        let old = std::mem::replace(&mut self.slots[key.0].events, new);
        self.written_bytes -= old.encoded.len();
        old
    }

    fn swap_page(&mut self, key: Key, id: PageId, new: Option<(Page, u64)>) -> Option<(Page, u64)> {
        let slot = &mut self.slots[key.0];
        // The engine stores the key with each page.
        let overhead = RECORD_OVERHEAD_BYTES + slot.raw_key.len();
        let bytes = |(page, _): &(Page, u64)| overhead + page.len();
        self.written_bytes += new.as_ref().map_or(0, bytes);
        let old = match new {
            Some(new) => slot.pages.insert(id, new),
            None => slot.pages.remove(&id),
        };
        self.written_bytes -= old.as_ref().map_or(0, bytes);
        old
    }
}

impl Slot {
    /// Returns the value's share of [`State::written_bytes`].
    fn value_bytes(&self) -> usize {
        let payload = match &self.value {
            _ if self.serial == 0 => return 0,
            Value::String {
                payload: Some(payload),
                ..
            } => payload.len(),
            Value::PagedString { .. } => PagedString::ENCODED_LEN,
            Value::Collection(tree) => tree.encoded_len_max(),
            _ => 0,
        };
        RECORD_OVERHEAD_BYTES + self.raw_key.len() + payload
    }
}

impl Page {
    fn len(&self) -> usize {
        match self {
            Page::Node(node) => node.encoded_len(),
            Page::LongPart(bytes) => bytes.len(),
            Page::Removed => 0,
        }
    }

    fn into_contents(self) -> Option<Bytes> {
        match self {
            Page::Node(node) => {
                let mut out = Vec::with_capacity(node.encoded_len());
                node.encode(&mut out);
                Some(out.into())
            }
            Page::LongPart(bytes) => Some(bytes),
            Page::Removed => None,
        }
    }
}
