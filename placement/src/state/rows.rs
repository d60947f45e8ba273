//! The encoding of the state as rows in the engine, and its restoration from them.
//!
//! | key | value |
//! | --- | --- |
//! | `a` | users, roles and grants; no row: none |
//! | `b` | the schedule of backups and their latest results; no row: none |
//! | `c` | cluster id, next id, timestamp bound, bootstrapped |
//! | `d` + store id | the id of a store that is drained because it was replaced |
//! | `e` + store id | the id of a store whose leaders are evicted |
//! | `f` + store id | the id of a forgotten store |
//! | `g` | settings |
//! | `h` | the safe point and the holds; no row: all history is readable |
//! | `i` | the latest leaderships; no row: none |
//! | `j` | the record of the archive or standby; no row: none |
//! | `k` | the prefixes whose keys stay in one region; no row: none |
//! | `l` | the lag of placement's time behind the wall clock; no row: 0 |
//! | `m` + member id | a member |
//! | `n` | the revision of the stores' copy; no row: 0 |
//! | `p` | placement rules; no row: none |
//! | `q` | on a standby, its primary's users and settings; no row: none |
//! | `r` + region id | a region |
//! | `s` + store id | a store |
//! | `t` + bound | a pin |
//! | `v` | the active cluster version; no row: 1 |
//! | `x` + member id | the last record of a removed member |
//!
//! Ids are big-endian, so rows of one kind are sorted by id. Every value has a format version.
//!
//! Stores keep a copy of all rows except the regions and the pins, which are too many for a heartbeat.
//! A new kind of row is therefore copied, and survives a rebuild, without any further code.

use std::sync::Arc;

use bytes::Bytes;
use thiserror::Error;
use tinykv_access::Policy;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Decoder, Encoder, FormatError, Region, StoreId};

use super::access::decode_policy;
use super::history::History;
use super::kept_prefixes::KeptPrefixes;
use super::lineage::Lineage;
use super::records::{MemberRecord, StoreRecord};
use super::settings::Settings;
use super::{ArchiveRow, Backups, FIRST_ID, Pin, PlacementRule, PlacementRules, State};

const VERSION: u8 = 1;

const ACCESS: u8 = b'a';
const BACKUPS: u8 = b'b';
const CLUSTER: u8 = b'c';
const REPLACED: u8 = b'd';
const EVICTED: u8 = b'e';
const FORGOTTEN: u8 = b'f';
const SETTINGS: u8 = b'g';
const HISTORY: u8 = b'h';
const LINEAGE: u8 = b'i';
const ARCHIVE: u8 = b'j';
const KEPT_PREFIXES: u8 = b'k';
const CLOCK_LAG: u8 = b'l';
const MEMBER: u8 = b'm';
const REVISION: u8 = b'n';
const PLACEMENT_RULES: u8 = b'p';
const PRIMARY_CONFIGURATION: u8 = b'q';
const REGION: u8 = b'r';
const STORE: u8 = b's';
const PIN: u8 = b't';
const CLUSTER_VERSION: u8 = b'v';
const REMOVED_MEMBER: u8 = b'x';

/// One stored row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The key, unique within the group.
    pub key: Bytes,
    /// The value, which starts with a format version.
    pub value: Bytes,
}

/// A change of one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowChange {
    /// Inserts or replaces the row.
    Put(Row),
    /// Deletes the row.
    Delete {
        /// The row's key.
        key: Bytes,
    },
}

/// An error in decoding a command or a row.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The bytes are truncated or in a newer format.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// This release does not support a setting or its value.
    #[error("{what}")]
    Setting {
        /// One sentence that names the setting.
        what: String,
    },
}

/// An error in restoring the state from rows. The data is damaged or from a newer release, and the
/// process stops.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("row {key:02x?} of the placement state cannot be read: {cause}")]
pub struct RestoreError {
    /// The row's key.
    pub key: Bytes,
    /// The error in decoding the row's value.
    pub cause: DecodeError,
}

impl RowChange {
    pub(super) fn put_settings(settings: &Settings) -> RowChange {
        put(SETTINGS, None, |out| settings.encode(out))
    }

    pub(super) fn put_kept_prefixes(kept: &KeptPrefixes) -> RowChange {
        put(KEPT_PREFIXES, None, |out| kept.encode(out))
    }

    pub(super) fn put_placement_rules(rules: &PlacementRules) -> RowChange {
        put(PLACEMENT_RULES, None, |out| {
            out.list(rules.declared().values(), |out, it| it.encode(out))
        })
    }

    /// Returns the change that stores or releases the pin of a bound.
    pub(super) fn set_pin(bound: &[u8], pin: Option<&Pin>) -> RowChange {
        let key = Bytes::from([&[PIN], bound].concat());
        match pin {
            Some(pin) => RowChange::Put(Row {
                key,
                value: value(PIN, |out| pin.encode(out)),
            }),
            None => RowChange::Delete { key },
        }
    }

    pub(super) fn put_history(history: &History) -> RowChange {
        put(HISTORY, None, |out| history.encode(out))
    }

    pub(super) fn put_lineage(lineage: &Lineage) -> RowChange {
        put(LINEAGE, None, |out| lineage.encode(out))
    }

    pub(super) fn put_policy(policy: &Policy) -> RowChange {
        put(ACCESS, None, |out| out.bytes(policy.encode()))
    }

    pub(super) fn put_primary_configuration(encoded: &Bytes) -> RowChange {
        put(PRIMARY_CONFIGURATION, None, |out| out.bytes(encoded))
    }

    pub(super) fn put_archive(row: &ArchiveRow) -> RowChange {
        put(ARCHIVE, None, |out| row.encode(out))
    }

    pub(super) fn put_backups(backups: &Backups) -> RowChange {
        put(BACKUPS, None, |out| backups.encode(out))
    }

    pub(super) fn put_version(version: u32) -> RowChange {
        put(CLUSTER_VERSION, None, |out| out.u32(version))
    }

    pub(super) fn put_clock_lag(lag_ms: u64) -> RowChange {
        put(CLOCK_LAG, None, |out| out.u64(lag_ms))
    }

    pub(super) fn put_member(member: &MemberRecord) -> RowChange {
        put(MEMBER, Some(member.id.0), |out| {
            member.encode(out);
            put_process(member.process, out);
        })
    }

    pub(super) fn delete_member(id: PeerId) -> RowChange {
        RowChange::Delete {
            key: key(MEMBER, Some(id.0)),
        }
    }

    pub(super) fn put_removed_member(member: &MemberRecord) -> RowChange {
        put(REMOVED_MEMBER, Some(member.id.0), |out| {
            member.encode(out);
            put_process(member.process, out);
        })
    }

    pub(super) fn put_region(region: &Region) -> RowChange {
        put(REGION, Some(region.id.0), |out| out.region(region))
    }

    pub(super) fn put_store(store: &StoreRecord) -> RowChange {
        put(STORE, Some(store.id.0), |out| {
            store.encode(out);
            put_process(store.process, out);
        })
    }

    pub(super) fn put_forgotten(id: StoreId) -> RowChange {
        put(FORGOTTEN, Some(id.0), |out| out.u64(id.0))
    }

    pub(super) fn delete_region(id: GroupId) -> RowChange {
        RowChange::Delete {
            key: key(REGION, Some(id.0)),
        }
    }

    pub(super) fn put_evicted(id: StoreId) -> RowChange {
        put(EVICTED, Some(id.0), |out| out.u64(id.0))
    }

    pub(super) fn delete_evicted(id: StoreId) -> RowChange {
        RowChange::Delete {
            key: key(EVICTED, Some(id.0)),
        }
    }

    pub(super) fn put_replaced(id: StoreId) -> RowChange {
        put(REPLACED, Some(id.0), |out| out.u64(id.0))
    }

    pub(super) fn delete_replaced(id: StoreId) -> RowChange {
        RowChange::Delete {
            key: key(REPLACED, Some(id.0)),
        }
    }

    pub(super) fn delete_store(id: StoreId) -> RowChange {
        RowChange::Delete {
            key: key(STORE, Some(id.0)),
        }
    }
}

impl State {
    pub(super) fn cluster_row(&self) -> RowChange {
        put(CLUSTER, None, |out| {
            out.u64(self.cluster_id);
            out.u64(self.next_id);
            out.u64(self.timestamp_bound_ms);
            out.u8(u8::from(self.bootstrapped));
        })
    }

    /// Returns the revision of [`State::copied_rows`], or 0 if stores keep no copy yet.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the rows of which stores keep a copy, in key order.
    pub fn copied_rows(&self) -> impl Iterator<Item = Row> {
        self.rows.iter().map(|(key, value)| Row {
            key: key.clone(),
            value: value.clone(),
        })
    }

    /// Returns all rows, as changes to an empty state.
    pub(crate) fn all_rows(&self) -> impl Iterator<Item = RowChange> {
        let regions = self.routes.regions().map(RowChange::put_region);
        let pins = (self.pins.iter()).map(|(bound, pin)| RowChange::set_pin(bound, Some(pin)));
        let copied = self.copied_rows().map(RowChange::Put);
        copied.chain(regions).chain(pins)
    }

    /// Applies changes to the copied rows. Returns the row of the next revision, if they need one.
    pub(super) fn track_rows(&mut self, changes: &[RowChange]) -> Option<RowChange> {
        let mut is_revised = false;
        for change in changes {
            is_revised |= self.track_row(change);
        }
        (is_revised && self.counts_revisions()).then(|| {
            self.revision += 1;
            let row = put(REVISION, None, |out| out.u64(self.revision));
            self.track_row(&row);
            row
        })
    }

    /// Returns whether stores need a new copy. They need none for the next id and the timestamp
    /// bound, which change often and which a rebuild derives.
    fn track_row(&mut self, change: &RowChange) -> bool {
        let (RowChange::Put(Row { key, .. }) | RowChange::Delete { key }) = change;
        match change {
            _ if matches!(key.first(), Some(&(REGION | PIN))) => return false,
            RowChange::Put(row) => self.rows.insert(key.clone(), row.value.clone()),
            RowChange::Delete { .. } => self.rows.remove(key),
        };
        !key.starts_with(&[CLUSTER])
    }

    /// Restores the state from all its rows, in any order.
    pub fn restore(rows: impl IntoIterator<Item = Row>) -> Result<State, RestoreError> {
        let mut state = State::default();
        for row in rows {
            state.restore_row(&row).map_err(|cause| RestoreError {
                key: row.key.clone(),
                cause,
            })?;
            state.track_row(&RowChange::Put(row));
        }
        Ok(state)
    }

    fn restore_row(&mut self, row: &Row) -> Result<(), DecodeError> {
        let mut from = Decoder::new(&row.value, VERSION, "row")?;
        let kind = from.u8()?;
        if row.key.first() != Some(&kind) {
            return Err(from.error("the key belongs to another kind of row").into());
        }
        match kind {
            CLUSTER => {
                self.cluster_id = from.u64()?;
                self.next_id = from.u64()?.max(FIRST_ID);
                self.timestamp_bound_ms = from.u64()?;
                self.bootstrapped = from.u8()? != 0;
            }
            EVICTED => {
                self.evicted.insert(StoreId(from.u64()?));
            }
            REPLACED => {
                self.replaced.insert(StoreId(from.u64()?));
            }
            FORGOTTEN => {
                self.forgotten.insert(StoreId(from.u64()?));
            }
            CLUSTER_VERSION => self.cluster_version = from.u32()?,
            REVISION => self.revision = from.u64()?,
            CLOCK_LAG => self.clock_lag_ms = from.u64()?,
            ACCESS => self.policy = decode_policy(&mut from)?,
            ARCHIVE => self.archive = ArchiveRow::decode(&mut from)?,
            PRIMARY_CONFIGURATION => self.primary_configuration = from.bytes()?,
            BACKUPS => self.backups = Backups::decode(&mut from)?,
            SETTINGS => self.settings = Settings::decode(&mut from)?,
            HISTORY => self.history = History::decode(&mut from)?,
            LINEAGE => self.lineage = Lineage::decode(&mut from)?,
            PLACEMENT_RULES => self.placement_rules = Arc::new(from.list(PlacementRule::decode)?),
            KEPT_PREFIXES => self.kept_prefixes = KeptPrefixes::decode(&mut from)?,
            MEMBER => {
                let mut member = MemberRecord::decode(&mut from)?;
                member.process = decode_process(&mut from)?;
                self.members.insert(member.id, member);
            }
            REMOVED_MEMBER => {
                let mut member = MemberRecord::decode(&mut from)?;
                member.process = decode_process(&mut from)?;
                self.removed_members.insert(member.id, member);
            }
            REGION => {
                self.routes.insert(from.region()?);
            }
            PIN => {
                let pin = Pin::decode(&mut from)?;
                Arc::make_mut(&mut self.pins).set(&row.key[1..], Some(pin));
            }
            STORE => {
                let mut store = StoreRecord::decode(&mut from)?;
                store.process = decode_process(&mut from)?;
                self.stores.insert(store.id, store);
            }
            _ => return Err(from.error("unknown kind of row").into()),
        }
        Ok(from.end()?)
    }
}

/// Appends the process number to a store's or member's record, if it is known. It is known only
/// from cluster version 2.
fn put_process(process: u64, out: &mut Encoder) {
    if process != 0 {
        out.u64(process);
    }
}

fn decode_process(from: &mut Decoder<'_>) -> Result<u64, FormatError> {
    if from.is_at_end() { Ok(0) } else { from.u64() }
}

fn key(kind: u8, id: Option<u64>) -> Bytes {
    let mut key = vec![kind];
    if let Some(id) = id {
        key.extend_from_slice(&id.to_be_bytes());
    }
    Bytes::from(key)
}

fn put(kind: u8, id: Option<u64>, encode: impl FnOnce(&mut Encoder)) -> RowChange {
    RowChange::Put(Row {
        key: key(kind, id),
        value: value(kind, encode),
    })
}

fn value(kind: u8, encode: impl FnOnce(&mut Encoder)) -> Bytes {
    let mut out = Encoder::new(VERSION);
    out.u8(kind);
    encode(&mut out);
    out.finish()
}
