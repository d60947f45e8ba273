//! Commands: what an entry of the group's log says, and their encoding.
//!
//! A command is decided when it is applied, from the state alone, so that every member decides the
//! same. What it needs from the outside (a random cluster id, a clock for timestamps) is in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_access::Policy;
use tinykv_node::identity::{Start, Starts};
use tinykv_node::version::CLUSTER_VERSION_MIN;
use tinykv_raft::PeerId;
use tinykv_replica::{Decoder, Encoder, FormatError, Region, StoreId};

use super::access::decode_policy;
use super::backups::Backups;
use super::records::{MemberRecord, StoreLife, StoreRecord, decode_labels, encode_labels};
use super::rows::DecodeError;
use super::settings::Settings;

/// The format version of commands. Another one is refused, never guessed at.
const VERSION: u8 = 1;

/// One entry of the group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Gives the cluster its id, once; every leader proposes one and the first one stays.
    Found {
        /// Random, not 0.
        cluster_id: u64,
        /// The cluster version it begins with: all founding members know it.
        version: u32,
    },
    /// Raises the cluster version, once all processes know the new one and made their data
    /// directories refuse programs that do not.
    RaiseClusterVersion {
        /// The new one; a lower one than in force changes nothing.
        version: u32,
        /// The members that did so.
        members: Vec<PeerId>,
        /// The stores that did so.
        stores: Vec<StoreId>,
    },
    /// A member says who it is at its start.
    RegisterMember(MemberRecord),
    /// A member may join: by name, address and an id that nobody had.
    InviteMember(MemberRecord),
    /// A member is to leave, for good.
    RemoveMember {
        /// Which.
        member: PeerId,
    },
    /// Hands out a run of ids to whoever proposed this, for ever, leader or not.
    ReserveIds {
        /// How many, at least 1.
        count: u32,
    },
    /// Promises that no timestamp at or above this bound has been served.
    RaiseTimestampBound {
        /// Milliseconds since the Unix epoch; a lower one than known changes nothing.
        bound_ms: u64,
    },
    /// Records how far placement's time is behind the leader's wall clock. Needs cluster version 6.
    RecordClockLag {
        /// The difference in milliseconds.
        lag_ms: u64,
        /// Placement's time at the measurement; the timestamp bound is raised to it.
        time_ms: u64,
    },
    /// The first store brings the first regions. Only one store wins.
    Bootstrap {
        /// The store that holds them all.
        store: StoreRecord,
        /// They tile the whole key space, in key order.
        regions: Vec<Region>,
    },
    /// A store joins or comes back.
    PutStore(StoreRecord),
    /// The same from cluster version 2 on, when copies of a data directory are told apart.
    StartStore {
        /// The store.
        store: StoreRecord,
        /// What its data directory has seen.
        starts: Starts,
    },
    /// A member says who it is, as [`Command::RegisterMember`], from cluster version 2 on.
    StartMember {
        /// The member.
        member: MemberRecord,
        /// What its data directory has seen.
        starts: Starts,
    },
    /// A store changes its life: leave, stay after all, be gone.
    SetStoreLife {
        /// Which.
        store: StoreId,
        /// To what.
        life: StoreLife,
    },
    /// A tombstone is forgotten; only its id is kept, so that the store never returns.
    ForgetStore {
        /// Which.
        store: StoreId,
    },
    /// A store is to lead nothing from now on.
    EvictLeaders {
        /// Which.
        store: StoreId,
    },
    /// A store may lead again.
    AdmitLeaders {
        /// Which.
        store: StoreId,
    },
    /// Where a store stands.
    SetLabels {
        /// Which.
        store: StoreId,
        /// Value by level; an empty one takes the label away. Levels not named keep theirs.
        labels: BTreeMap<String, String>,
    },
    /// Regions as their leaders reported them. All or, if one is outdated, none: the parts of a
    /// split arrive in one command and no gap shows between them.
    UpdateRegions {
        /// At least one.
        regions: Vec<Region>,
    },
    /// No split parts the keys of this prefix from now on; from cluster version 3 on.
    KeepPrefix {
        /// Of raw keys.
        prefix: Bytes,
    },
    /// Splits may part them again; from cluster version 3 on.
    ReleasePrefix {
        /// Of raw keys.
        prefix: Bytes,
    },
    /// Nobody reads transactional keys below this timestamp any more; from cluster version 4 on.
    RaiseSafePoint {
        /// The timestamp.
        safe_point: u64,
        /// Holds that have ended by now do not count.
        now_ms: u64,
    },
    /// No transaction that began before this timestamp has a lock; from cluster version 4 on.
    ClearHistory {
        /// The timestamp.
        upto: u64,
    },
    /// The history of transactional keys is held for somebody; from cluster version 4 on.
    HoldHistory {
        /// For whom.
        name: String,
        /// From this timestamp on.
        at: u64,
        /// Until then; the present: it is let go.
        until_ms: u64,
        /// The present.
        now_ms: u64,
    },
    /// Replaces users, roles and grants by their next revision; from cluster version 4 on.
    SetPolicy(Arc<Policy>),
    /// Replaces the schedule and the results of backups; from cluster version 4 on.
    SetBackups(Backups),
    /// Replaces the settings.
    ChangeSettings(Settings),
    /// Changes one setting.
    ChangeSetting {
        /// One of [`Settings::NAMES`].
        name: String,
        /// As it is shown.
        value: String,
    },
}

impl Command {
    /// The bytes of the entry.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new(VERSION);
        out.u8(self.tag());
        match self {
            Command::Found {
                cluster_id,
                version,
            } => {
                out.u64(*cluster_id);
                if *version != CLUSTER_VERSION_MIN {
                    out.u32(*version);
                }
            }
            Command::RaiseClusterVersion {
                version,
                members,
                stores,
            } => {
                out.u32(*version);
                out.list(members, |out, member| out.u64(member.0));
                out.list(stores, |out, store| out.u64(store.0));
            }
            Command::RegisterMember(member) | Command::InviteMember(member) => {
                member.encode(&mut out);
            }
            Command::RemoveMember { member } => out.u64(member.0),
            Command::ReserveIds { count } => out.u32(*count),
            Command::RaiseTimestampBound { bound_ms } => out.u64(*bound_ms),
            Command::RecordClockLag { lag_ms, time_ms } => {
                out.u64(*lag_ms);
                out.u64(*time_ms);
            }
            Command::Bootstrap { store, regions } => {
                store.encode(&mut out);
                out.list(regions, Encoder::region);
            }
            Command::PutStore(store) => store.encode(&mut out),
            Command::StartStore { store, starts } => {
                store.encode(&mut out);
                encode_starts(starts, &mut out);
            }
            Command::StartMember { member, starts } => {
                member.encode(&mut out);
                encode_starts(starts, &mut out);
            }
            Command::SetStoreLife { store, life } => {
                out.u64(store.0);
                out.u8(life.number());
            }
            Command::ForgetStore { store }
            | Command::EvictLeaders { store }
            | Command::AdmitLeaders { store } => out.u64(store.0),
            Command::SetLabels { store, labels } => {
                out.u64(store.0);
                encode_labels(labels, &mut out);
            }
            Command::UpdateRegions { regions } => out.list(regions, Encoder::region),
            Command::KeepPrefix { prefix } | Command::ReleasePrefix { prefix } => {
                out.bytes(prefix);
            }
            Command::RaiseSafePoint { safe_point, now_ms } => {
                out.u64(*safe_point);
                out.u64(*now_ms);
            }
            Command::ClearHistory { upto } => out.u64(*upto),
            Command::HoldHistory {
                name,
                at,
                until_ms,
                now_ms,
            } => {
                out.bytes(name);
                for number in [at, until_ms, now_ms] {
                    out.u64(*number);
                }
            }
            Command::SetBackups(backups) => backups.encode(&mut out),
            Command::SetPolicy(policy) => out.bytes(policy.encode()),
            Command::ChangeSettings(settings) => settings.encode(&mut out),
            Command::ChangeSetting { name, value } => {
                out.bytes(name);
                out.bytes(value);
            }
        }
        out.finish()
    }

    /// Reads an entry. Total: any bytes give a command or an error.
    pub fn decode(bytes: &[u8]) -> Result<Command, DecodeError> {
        let mut from = Decoder::new(bytes, VERSION, "command")?;
        let command = match from.u8()? {
            1 => Command::Found {
                cluster_id: from.u64()?,
                version: CLUSTER_VERSION_MIN,
            },
            2 => Command::RegisterMember(MemberRecord::decode(&mut from)?),
            3 => Command::ReserveIds { count: from.u32()? },
            4 => Command::RaiseTimestampBound {
                bound_ms: from.u64()?,
            },
            5 => Command::Bootstrap {
                store: StoreRecord::decode(&mut from)?,
                regions: from.list(Decoder::region)?,
            },
            6 => Command::PutStore(StoreRecord::decode(&mut from)?),
            7 => Command::SetStoreLife {
                store: StoreId(from.u64()?),
                life: StoreLife::decode(&mut from)?,
            },
            8 => Command::UpdateRegions {
                regions: from.list(Decoder::region)?,
            },
            9 => Command::ChangeSettings(Settings::decode(&mut from)?),
            10 => Command::ChangeSetting {
                name: from.text()?,
                value: from.text()?,
            },
            11 => Command::ForgetStore {
                store: StoreId(from.u64()?),
            },
            12 => Command::EvictLeaders {
                store: StoreId(from.u64()?),
            },
            13 => Command::AdmitLeaders {
                store: StoreId(from.u64()?),
            },
            14 => Command::SetLabels {
                store: StoreId(from.u64()?),
                labels: decode_labels(&mut from)?,
            },
            15 => Command::InviteMember(MemberRecord::decode(&mut from)?),
            16 => Command::RemoveMember {
                member: PeerId(from.u64()?),
            },
            17 => Command::Found {
                cluster_id: from.u64()?,
                version: from.u32()?,
            },
            18 => Command::RaiseClusterVersion {
                version: from.u32()?,
                members: from.list(|from| from.u64().map(PeerId))?,
                stores: from.list(|from| from.u64().map(StoreId))?,
            },
            19 => Command::StartStore {
                store: StoreRecord::decode(&mut from)?,
                starts: decode_starts(&mut from)?,
            },
            20 => Command::StartMember {
                member: MemberRecord::decode(&mut from)?,
                starts: decode_starts(&mut from)?,
            },
            21 => Command::KeepPrefix {
                prefix: from.bytes()?,
            },
            22 => Command::ReleasePrefix {
                prefix: from.bytes()?,
            },
            23 => Command::RaiseSafePoint {
                safe_point: from.u64()?,
                now_ms: from.u64()?,
            },
            24 => Command::ClearHistory { upto: from.u64()? },
            25 => Command::HoldHistory {
                name: from.text()?,
                at: from.u64()?,
                until_ms: from.u64()?,
                now_ms: from.u64()?,
            },
            26 => Command::SetPolicy(decode_policy(&mut from)?),
            27 => Command::SetBackups(Backups::decode(&mut from)?),
            28 => Command::RecordClockLag {
                lag_ms: from.u64()?,
                time_ms: from.u64()?,
            },
            _ => return Err(from.error("unknown kind of command").into()),
        };
        from.end()?;
        Ok(command)
    }

    fn tag(&self) -> u8 {
        match self {
            Command::Found {
                version: CLUSTER_VERSION_MIN,
                ..
            } => 1,
            Command::RegisterMember(_) => 2,
            Command::ReserveIds { .. } => 3,
            Command::RaiseTimestampBound { .. } => 4,
            Command::Bootstrap { .. } => 5,
            Command::PutStore(_) => 6,
            Command::SetStoreLife { .. } => 7,
            Command::UpdateRegions { .. } => 8,
            Command::ChangeSettings(_) => 9,
            Command::ChangeSetting { .. } => 10,
            Command::ForgetStore { .. } => 11,
            Command::EvictLeaders { .. } => 12,
            Command::AdmitLeaders { .. } => 13,
            Command::SetLabels { .. } => 14,
            Command::InviteMember(_) => 15,
            Command::RemoveMember { .. } => 16,
            Command::Found { .. } => 17,
            Command::RaiseClusterVersion { .. } => 18,
            Command::StartStore { .. } => 19,
            Command::StartMember { .. } => 20,
            Command::KeepPrefix { .. } => 21,
            Command::ReleasePrefix { .. } => 22,
            Command::RaiseSafePoint { .. } => 23,
            Command::ClearHistory { .. } => 24,
            Command::HoldHistory { .. } => 25,
            Command::SetPolicy(_) => 26,
            Command::SetBackups(_) => 27,
            Command::RecordClockLag { .. } => 28,
        }
    }
}

fn encode_starts(starts: &Starts, out: &mut Encoder) {
    out.list(starts.iter(), |out, start| {
        out.u64(start.number);
        out.u64(start.process);
    });
}

fn decode_starts(from: &mut Decoder<'_>) -> Result<Starts, FormatError> {
    from.list(|from| {
        Ok(Start {
            number: from.u64()?,
            process: from.u64()?,
        })
    })
}
