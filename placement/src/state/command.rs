//! The commands in the group's log, and their encoding.
//!
//! A command's outcome is determined at apply time from the state alone, so that all members agree
//! on it. External inputs, such as a random cluster id or the current time, are part of the
//! command.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_access::Policy;
use tinykv_process::identity::{Start, StartHistory};
use tinykv_process::version::CLUSTER_VERSION_FIRST;
use tinykv_raft::PeerId;
use tinykv_replica::{Decoder, Encoder, FormatError, Region, StoreId};

use super::access::decode_policy;
use super::archive::ArchiveRow;
use super::backups::Backups;
use super::pins::{self, PinChanges};
use super::placement_rules::PlacementRule;
use super::records::{MemberRecord, StoreLifecycle, StoreRecord, decode_labels, encode_labels};
use super::rows::DecodeError;
use super::settings::Settings;

/// The format version of commands. Any other version is rejected.
const VERSION: u8 = 1;

/// One entry of the group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Sets the cluster id. Every leader proposes this, and only the first takes effect.
    InitCluster {
        /// A random nonzero id.
        cluster_id: u64,
        /// The initial cluster version.
        version: u32,
    },
    /// Raises the cluster version. The proposer has ensured that no process without the new version
    /// can take part any more.
    RaiseClusterVersion {
        /// The new version. A version below the active one has no effect.
        version: u32,
        /// The members that have prepared for the version.
        members: Vec<PeerId>,
        /// The stores that have prepared for the version, or that the automatic raise has considered.
        stores: Vec<StoreId>,
    },
    /// Registers a member's identity at its start. Only old logs hold it.
    RegisterMember(MemberRecord),
    /// Invites a member by name and address, under a newly allocated id.
    InviteMember(MemberRecord),
    /// Removes a member permanently.
    RemoveMember {
        /// The member to remove.
        member: PeerId,
    },
    /// Reserves a range of ids for the proposer. They remain its own even if it loses leadership.
    ReserveIds {
        /// Number of ids, at least 1.
        count: u32,
    },
    /// Raises the exclusive upper bound on all served timestamps.
    RaiseTimestampBound {
        /// The bound in milliseconds since the Unix epoch. A value below the current bound has no
        /// effect.
        bound_ms: u64,
    },
    /// Records a new leadership, and raises the timestamp bound.
    BeginLeadership {
        /// A random number that identifies the leadership.
        number: u64,
        /// The new bound, in milliseconds since the Unix epoch.
        bound_ms: u64,
    },
    /// Records how far placement's time is behind the leader's wall clock.
    RecordClockLag {
        /// The difference in milliseconds.
        lag_ms: u64,
        /// Placement's time at the measurement; the timestamp bound is raised to it.
        time_ms: u64,
    },
    /// Registers the first store and the first regions. Only one store succeeds.
    Bootstrap {
        /// The store that holds all the first regions.
        store: StoreRecord,
        /// The first regions, which cover the whole key space in key order.
        regions: Vec<Region>,
    },
    /// Registers a new or restarted store. Only old logs hold it.
    PutStore(StoreRecord),
    /// Registers a store and detects copies of its data directory.
    StartStore {
        /// The store's record.
        store: StoreRecord,
        /// The process starts recorded in its data directory.
        starts: StartHistory,
    },
    /// Registers a member like [`Command::RegisterMember`], and detects copies of its data
    /// directory.
    StartMember {
        /// The member's record.
        member: MemberRecord,
        /// The process starts recorded in its data directory.
        starts: StartHistory,
    },
    /// Changes a store's lifecycle state: starts a drain, cancels it, or marks the store as a
    /// tombstone.
    SetStoreLife {
        /// The store to change.
        store: StoreId,
        /// The new state.
        life: StoreLifecycle,
    },
    /// Deletes the record of a tombstone store. Only its id is kept, so that the store cannot
    /// rejoin.
    ForgetStore {
        /// The store to forget.
        store: StoreId,
    },
    /// Forbids leaders on a store.
    EvictLeaders {
        /// The store to evict leaders from.
        store: StoreId,
    },
    /// Allows leaders on a store again.
    AdmitLeaders {
        /// The store whose eviction ends.
        store: StoreId,
    },
    /// Sets a store's location labels.
    SetLabels {
        /// The store to label.
        store: StoreId,
        /// The value for each level. An empty value removes the label. Unlisted levels keep their
        /// values.
        labels: BTreeMap<String, String>,
    },
    /// Updates the routes with regions reported by their leaders. Updates none if one is stale. The
    /// parts of a split arrive in one command, so no gap between them is visible.
    UpdateRegions {
        /// The reported regions, at least one.
        regions: Vec<Region>,
    },
    /// Keeps splits from dividing the keys with this prefix.
    KeepPrefix {
        /// A prefix of raw keys.
        prefix: Bytes,
    },
    /// Allows splits to divide the keys with this prefix again.
    ReleasePrefix {
        /// A prefix of raw keys.
        prefix: Bytes,
    },
    /// Adds a placement rule, or replaces the one with its prefix.
    SetRule(PlacementRule),
    /// Removes a placement rule.
    RemoveRule {
        /// The rule's prefix.
        prefix: Bytes,
    },
    /// Sets and releases pins, all or none. Needs cluster version 10.
    ChangePins(PinChanges),
    /// Raises the safe point, below which transactional keys cannot be read. Needs cluster
    /// version 4.
    RaiseSafePoint {
        /// The new safe point.
        safe_point: u64,
        /// The current time. Holds that have expired by then are ignored.
        now_ms: u64,
    },
    /// Records that no transaction that started before a timestamp holds a lock. Needs cluster
    /// version 4.
    ClearHistory {
        /// The timestamp below which all transactions are resolved.
        upto: u64,
    },
    /// Holds the history of transactional keys under a name.
    HoldHistory {
        /// The name of the holder.
        name: String,
        /// The earliest timestamp to retain.
        at: u64,
        /// The hold's expiry. A value that is not after `now_ms` releases the hold.
        until_ms: u64,
        /// The current time.
        now_ms: u64,
    },
    /// Replaces users, roles and grants with their next revision.
    SetPolicy(Arc<Policy>),
    /// Replaces the backup schedule and results.
    SetBackups(Backups),
    /// Replaces the record of the archive, if this is its next revision.
    SetArchive(ArchiveRow),
    /// Stores the users and settings of a standby's primary.
    SetPrimaryConfiguration {
        /// The revision that the record of the archive must have.
        revision: u64,
        /// An encoded `tinykv.placement.Configuration`.
        encoded: Bytes,
    },
    /// Replaces the settings.
    ChangeSettings(Settings),
    /// Changes one setting.
    ChangeSetting {
        /// One of [`Settings::NAMES`].
        name: String,
        /// The new value, in its displayed form.
        value: String,
    },
}

impl Command {
    /// Encodes the command as the payload of a log entry.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new(VERSION);
        out.u8(self.tag());
        match self {
            Command::InitCluster {
                cluster_id,
                version,
            } => {
                out.u64(*cluster_id);
                if *version != CLUSTER_VERSION_FIRST {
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
            Command::BeginLeadership { number, bound_ms } => {
                out.u64(*number);
                out.u64(*bound_ms);
            }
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
            Command::SetRule(rule) => rule.encode(&mut out),
            Command::ChangePins(changes) => pins::encode_changes(changes, &mut out),
            Command::KeepPrefix { prefix }
            | Command::RemoveRule { prefix }
            | Command::ReleasePrefix { prefix } => {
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
            Command::SetArchive(row) => row.encode(&mut out),
            Command::SetPrimaryConfiguration { revision, encoded } => {
                out.u64(*revision);
                out.bytes(encoded);
            }
            Command::SetPolicy(policy) => out.bytes(policy.encode()),
            Command::ChangeSettings(settings) => settings.encode(&mut out),
            Command::ChangeSetting { name, value } => {
                out.bytes(name);
                out.bytes(value);
            }
        }
        out.finish()
    }

    /// Decodes a log entry. Any input yields a command or an error, never a panic.
    #[expect(clippy::too_many_lines, reason = "one flat match over all commands")]
    pub fn decode(bytes: &[u8]) -> Result<Command, DecodeError> {
        let mut from = Decoder::new(bytes, VERSION, "command")?;
        let command = match from.u8()? {
            1 => Command::InitCluster {
                cluster_id: from.u64()?,
                version: CLUSTER_VERSION_FIRST,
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
                life: StoreLifecycle::decode(&mut from)?,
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
            17 => Command::InitCluster {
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
            32 => Command::SetArchive(ArchiveRow::decode(&mut from)?),
            33 => Command::SetPrimaryConfiguration {
                revision: from.u64()?,
                encoded: from.bytes()?,
            },
            28 => Command::RecordClockLag {
                lag_ms: from.u64()?,
                time_ms: from.u64()?,
            },
            29 => Command::SetRule(PlacementRule::decode(&mut from)?),
            30 => Command::RemoveRule {
                prefix: from.bytes()?,
            },
            31 => Command::BeginLeadership {
                number: from.u64()?,
                bound_ms: from.u64()?,
            },
            34 => Command::ChangePins(pins::decode_changes(&mut from)?),
            _ => return Err(from.error("unknown kind of command").into()),
        };
        from.end()?;
        Ok(command)
    }

    fn tag(&self) -> u8 {
        match self {
            Command::InitCluster {
                version: CLUSTER_VERSION_FIRST,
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
            Command::InitCluster { .. } => 17,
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
            Command::SetRule(_) => 29,
            Command::RemoveRule { .. } => 30,
            Command::BeginLeadership { .. } => 31,
            Command::SetArchive(_) => 32,
            Command::SetPrimaryConfiguration { .. } => 33,
            Command::ChangePins(_) => 34,
        }
    }
}

fn encode_starts(starts: &StartHistory, out: &mut Encoder) {
    out.list(starts.iter(), |out, start| {
        out.u64(start.number);
        out.u64(start.process);
    });
}

fn decode_starts(from: &mut Decoder<'_>) -> Result<StartHistory, FormatError> {
    from.list(|from| {
        Ok(Start {
            number: from.u64()?,
            process: from.u64()?,
        })
    })
}
