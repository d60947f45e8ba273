//! The persistent records of stores and members, and their encodings.

use std::collections::BTreeMap;

use tinykv_process::identity::Start;
use tinykv_raft::PeerId;
use tinykv_replica::{Decoder, Encoder, FormatError, StoreId};

use super::Refusal;

/// The persistent record of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreRecord {
    /// The id allocated by `AllocID`. It is never 0 and never reused.
    pub id: StoreId,
    /// The address for clients, as `host:port`. A store that is down may share it with another.
    pub address: String,
    /// The address for other stores. If empty, `address` is used.
    pub peer_address: String,
    /// The address of the status pages. If empty, `address` is used.
    pub status_address: String,
    /// The version of the store's binary, for display.
    pub version: String,
    /// Labels such as `zone` or `host`.
    pub labels: BTreeMap<String, String>,
    /// The random number chosen when the data directory was created. It never changes for an id; a
    /// different number means that another directory claims the id (D9).
    pub incarnation: u64,
    /// Number of times the data directory was started. It never decreases; a lower number means an
    /// old copy of the directory that has lost acknowledged state (D9).
    pub start_number: u64,
    /// The random number of the process that runs on the directory, or 0 if unknown. It
    /// distinguishes two copies of the directory (D9).
    pub process: u64,
    /// The store's lifecycle state.
    pub life: StoreLifecycle,
}

/// A store's intended lifecycle state. Its health is tracked separately, from heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreLifecycle {
    /// The store holds regions.
    Serving,
    /// The store is being drained.
    Leaving,
    /// The store has left permanently. Its id and address cannot return under this record.
    Tombstone,
}

/// The record of a placement member, as it registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRecord {
    /// The member's peer id in the group.
    pub id: PeerId,
    /// The member's name, for display.
    pub name: String,
    /// The URL for clients and members, as `http://host:port`.
    pub url: String,
    /// The random number chosen when the data directory was created (D9), or 0 until the member has
    /// registered.
    pub incarnation: u64,
    /// Number of times the data directory was started (D9).
    pub start_number: u64,
    /// The random number of the process that runs on the directory, or 0 if unknown (D9).
    pub process: u64,
}

#[cfg(test)]
impl StoreRecord {
    /// Returns the record of a serving store.
    pub(crate) fn serving(id: u64) -> StoreRecord {
        StoreRecord {
            id: StoreId(id),
            address: format!("a:{id}"),
            peer_address: String::new(),
            status_address: String::new(),
            version: String::new(),
            labels: BTreeMap::new(),
            incarnation: 1,
            start_number: 1,
            process: 0,
            life: StoreLifecycle::Serving,
        }
    }
}

impl StoreRecord {
    /// Returns the refusal for a process that runs on a copy of this store's data directory.
    pub fn copy_refusal(&self) -> Refusal {
        Refusal::CopiedDirectory {
            who: format!("store {}", self.id),
            address: self.address.clone(),
        }
    }

    /// Returns the most recently admitted start.
    pub fn last_start(&self) -> Start {
        Start {
            number: self.start_number,
            process: self.process,
        }
    }

    /// Encodes all fields except `process`, which the first cluster version does not support.
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.u64(self.id.0);
        out.bytes(&self.address);
        out.bytes(&self.peer_address);
        out.bytes(&self.status_address);
        out.bytes(&self.version);
        encode_labels(&self.labels, out);
        out.u64(self.incarnation);
        out.u64(self.start_number);
        out.u8(self.life.number());
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<StoreRecord, FormatError> {
        Ok(StoreRecord {
            id: StoreId(from.u64()?),
            address: from.text()?,
            peer_address: from.text()?,
            status_address: from.text()?,
            version: from.text()?,
            labels: decode_labels(from)?,
            incarnation: from.u64()?,
            start_number: from.u64()?,
            process: 0,
            life: StoreLifecycle::decode(from)?,
        })
    }
}

impl StoreLifecycle {
    pub(crate) fn number(self) -> u8 {
        match self {
            StoreLifecycle::Serving => 0,
            StoreLifecycle::Leaving => 1,
            StoreLifecycle::Tombstone => 2,
        }
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<StoreLifecycle, FormatError> {
        match from.u8()? {
            0 => Ok(StoreLifecycle::Serving),
            1 => Ok(StoreLifecycle::Leaving),
            2 => Ok(StoreLifecycle::Tombstone),
            _ => Err(from.error("unknown store state")),
        }
    }
}

impl MemberRecord {
    /// Returns the record of a member whose process has yet to register.
    pub(crate) fn invited(id: PeerId, name: String, url: String) -> MemberRecord {
        MemberRecord {
            id,
            name,
            url,
            incarnation: 0,
            start_number: 0,
            process: 0,
        }
    }

    /// Returns whether the member's process has yet to register.
    pub fn is_invited(&self) -> bool {
        self.incarnation == 0
    }

    /// Returns the refusal for a process that runs on a copy of this member's data directory.
    pub fn copy_refusal(&self) -> Refusal {
        Refusal::CopiedDirectory {
            who: format!("member {}", self.name),
            address: self.url.trim_start_matches("http://").to_owned(),
        }
    }

    /// Returns the most recently admitted start.
    pub fn last_start(&self) -> Start {
        Start {
            number: self.start_number,
            process: self.process,
        }
    }

    /// Encodes all fields except `process`, which the first cluster version does not support.
    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.u64(self.id.0);
        out.bytes(&self.name);
        out.bytes(&self.url);
        out.u64(self.incarnation);
        out.u64(self.start_number);
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<MemberRecord, FormatError> {
        Ok(MemberRecord {
            id: PeerId(from.u64()?),
            name: from.text()?,
            url: from.text()?,
            incarnation: from.u64()?,
            start_number: from.u64()?,
            process: 0,
        })
    }
}

pub(crate) fn encode_labels(labels: &BTreeMap<String, String>, out: &mut Encoder) {
    out.list(labels, |out, (key, value)| {
        out.bytes(key);
        out.bytes(value);
    });
}

pub(crate) fn decode_labels(
    from: &mut Decoder<'_>,
) -> Result<BTreeMap<String, String>, FormatError> {
    from.list(|from| Ok((from.text()?, from.text()?)))
}
