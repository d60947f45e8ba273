//! What the group remembers about stores and members, and their encodings.

use std::collections::BTreeMap;

use tinykv_node::identity::Start;
use tinykv_raft::PeerId;
use tinykv_replica::{Decoder, Encoder, FormatError, StoreId};

use super::Refusal;

/// A store as the group knows it for good.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreRecord {
    /// Given out by `AllocID`, never 0, never reused.
    pub id: StoreId,
    /// Where clients reach it, `host:port`. One store per address.
    pub address: String,
    /// Where other stores reach it; empty means `address`.
    pub peer_address: String,
    /// Where its status pages are; empty means `address`.
    pub status_address: String,
    /// The version of its binary, for people.
    pub version: String,
    /// Labels such as `zone` or `host`.
    pub labels: BTreeMap<String, String>,
    /// The random number its data directory was made with. It never changes for an id: another
    /// number is another directory under a stolen name (D9).
    pub incarnation: u64,
    /// How often that directory was started. It only grows: a lower number is an old copy of the
    /// directory that forgot what it promised (D9).
    pub start_number: u64,
    /// The random number of the process that runs on it; 0 while that is not known. It tells two
    /// copies of the directory apart (D9).
    pub process: u64,
    /// Whether it stays.
    pub life: StoreLife,
}

/// Whether a store is meant to stay in the cluster. How it *does* is seen from heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreLife {
    /// Holds regions.
    Serving,
    /// Its regions move away.
    Leaving,
    /// Gone for good; its id and address may not come back under this record.
    Tombstone,
}

/// A member of the placement group itself, as it announced itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRecord {
    /// Its peer id in the group.
    pub id: PeerId,
    /// Its name, for people.
    pub name: String,
    /// Where clients and members reach it, `http://host:port`.
    pub url: String,
    /// The random number its data directory was made with (D9); 0 until its process has registered.
    pub incarnation: u64,
    /// How often that directory was started (D9).
    pub start_number: u64,
    /// The random number of the process that runs on it; 0 while that is not known (D9).
    pub process: u64,
}

#[cfg(test)]
impl StoreRecord {
    /// Of a store that joined and serves.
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
            life: StoreLife::Serving,
        }
    }
}

impl StoreRecord {
    /// What a process is told that runs on a copy of its data directory.
    pub fn copied(&self) -> Refusal {
        Refusal::CopiedDirectory {
            who: format!("store {}", self.id),
            address: self.address.clone(),
        }
    }

    /// The start that was let in last.
    pub fn start(&self) -> Start {
        Start {
            number: self.start_number,
            process: self.process,
        }
    }

    /// All but the process, which the first cluster version does not know.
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
            life: StoreLife::decode(from)?,
        })
    }
}

impl StoreLife {
    pub(crate) fn number(self) -> u8 {
        match self {
            StoreLife::Serving => 0,
            StoreLife::Leaving => 1,
            StoreLife::Tombstone => 2,
        }
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<StoreLife, FormatError> {
        match from.u8()? {
            0 => Ok(StoreLife::Serving),
            1 => Ok(StoreLife::Leaving),
            2 => Ok(StoreLife::Tombstone),
            _ => Err(from.error("unknown life of a store")),
        }
    }
}

impl MemberRecord {
    /// Whether its process has yet to register.
    pub fn is_invited(&self) -> bool {
        self.incarnation == 0
    }

    /// What a process is told that runs on a copy of its data directory.
    pub fn copied(&self) -> Refusal {
        Refusal::CopiedDirectory {
            who: format!("member {}", self.name),
            address: self.url.trim_start_matches("http://").to_owned(),
        }
    }

    /// The start that was let in last.
    pub fn start(&self) -> Start {
        Start {
            number: self.start_number,
            process: self.process,
        }
    }

    /// All but the process, which the first cluster version does not know.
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
