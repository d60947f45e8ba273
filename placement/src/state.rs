//! The replicated state of the placement group. It is deterministic and uses no clock or I/O.
//!
//! [`State::apply`] turns one [`Command`] into a [`Reply`] and the changed rows. The rows are
//! written to the engine in the same batch as the applied index. [`State::restore`] therefore
//! always yields the state as of that index, after a restart or a snapshot.
//!
//! Invariants:
//!
//! - An id is allocated only once (M9).
//! - The timestamp bound never decreases (M9).
//! - A store's incarnation never changes, its start number never decreases, and only one of two
//!   copies of its directory is admitted (D9).
//! - Routes do not overlap, and an epoch never decreases (M1, M8).

mod access;
mod adoption;
mod archive;
mod backups;
mod command;
mod configuration;
mod generation;
mod history;
mod hosts;
mod kept_prefixes;
mod labels;
mod levels;
mod lineage;
mod members;
mod pins;
mod placement_rules;
mod records;
mod replacement;
mod replay;
mod reply;
mod routes;
mod rows;
mod selector;
mod settings;
mod stores;
#[cfg(test)]
mod tests;
mod version;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tinykv_access::Policy;
use tinykv_mutants::{Mutant, planted};
use tinykv_process::identity::StartHistory;
use tinykv_process::version::CLUSTER_VERSION_FIRST;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{PeerRole, Region, StoreId};

pub(crate) use adoption::{Adoption, Caller};
pub use archive::ArchiveRow;
pub use backups::Backups;
pub use command::Command;
pub(crate) use configuration::Restoration;
pub(crate) use generation::Successor;
pub use history::History;
pub(crate) use hosts::HOST_LEVEL;
pub use kept_prefixes::KeptPrefixes;
pub use levels::{LEVELS_MAX, Level, Levels};
pub use lineage::Obsolescence;
pub use members::MEMBERS_MAX;
pub use pins::{Pin, PinChanges, Pins};
pub use placement_rules::{PlacementRule, PlacementRules};
pub use records::{MemberRecord, StoreLifecycle, StoreRecord};
pub use reply::{Refusal, Reply};
pub use routes::{InsertOutcome, Routes};
pub use rows::{DecodeError, RestoreError, Row, RowChange};
pub use selector::Selector;
pub use settings::{STORE_HEARTBEAT_INTERVAL_MS, Settings};

/// The lowest id that is allocated. Smaller ids are reserved for members of the placement group.
pub const FIRST_ID: u64 = 1_000;

/// Maximum number of ids that one command reserves.
pub const IDS_PER_COMMAND_MAX: u32 = 100_000;

/// The replicated state, which is identical on all members that have applied the same entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// A random id chosen by the first leader, or 0 until then.
    cluster_id: u64,
    /// The first unallocated id. It never decreases.
    next_id: u64,
    /// An exclusive upper bound on all served timestamps, in milliseconds since the Unix epoch. It
    /// never decreases.
    timestamp_bound_ms: u64,
    /// The lag of placement's time behind the leader's wall clock.
    clock_lag_ms: u64,
    /// Whether the first regions have been registered.
    bootstrapped: bool,
    /// The active cluster version (see `tinykv_process::version`). It never decreases.
    cluster_version: u32,
    settings: Settings,
    stores: BTreeMap<StoreId, StoreRecord>,
    /// The ids of tombstone stores whose records an administrator has removed. They are rejected
    /// permanently, because their data directories may still exist (D9). The set only grows, by a
    /// few bytes per store.
    forgotten: BTreeSet<StoreId>,
    /// Stores that must not have leaders until their eviction is cancelled.
    evicted: BTreeSet<StoreId>,
    /// Stores that are being drained only because another has taken their address.
    replaced: BTreeSet<StoreId>,
    /// Prefixes whose keys stay in one region.
    kept_prefixes: KeptPrefixes,
    placement_rules: Arc<PlacementRules>,
    /// The bounds, replicas and leaders that an administrator has placed.
    pins: Arc<Pins>,
    /// The safe point and the holds for transactional keys.
    history: History,
    /// Users, roles and grants.
    policy: Arc<Policy>,
    backups: Backups,
    archive: ArchiveRow,
    /// On a standby, its primary's encoded users and settings. Empty otherwise.
    primary_configuration: Bytes,
    /// The members of the placement group, including invited ones.
    members: BTreeMap<PeerId, MemberRecord>,
    /// Removed members, whose ids can never rejoin (D9). Their records are kept because they must
    /// stay reachable until their peers are gone.
    removed_members: BTreeMap<PeerId, MemberRecord>,
    routes: Routes,
    /// All stored rows except the routes and the pins. Stores keep a copy of them.
    rows: BTreeMap<Bytes, Bytes>,
    /// The revision of that copy. It is 0 below cluster version 7, and never decreases.
    revision: u64,
    lineage: lineage::Lineage,
}

impl Default for State {
    fn default() -> State {
        State {
            cluster_id: 0,
            next_id: FIRST_ID,
            timestamp_bound_ms: 0,
            clock_lag_ms: 0,
            bootstrapped: false,
            cluster_version: CLUSTER_VERSION_FIRST,
            settings: Settings::default(),
            stores: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            evicted: BTreeSet::new(),
            replaced: BTreeSet::new(),
            kept_prefixes: KeptPrefixes::default(),
            placement_rules: Arc::default(),
            pins: Arc::default(),
            history: History::default(),
            policy: Arc::default(),
            backups: Backups::default(),
            archive: ArchiveRow::default(),
            primary_configuration: Bytes::new(),
            members: BTreeMap::new(),
            removed_members: BTreeMap::new(),
            routes: Routes::default(),
            rows: BTreeMap::new(),
            revision: 0,
            lineage: lineage::Lineage::default(),
        }
    }
}

impl State {
    /// Returns the cluster id, or `None` until the first leader has chosen it.
    pub fn cluster_id(&self) -> Option<u64> {
        (self.cluster_id != 0).then_some(self.cluster_id)
    }

    /// Returns the first unallocated id.
    pub fn next_id(&self) -> u64 {
        self.next_id
    }

    /// Returns an exclusive upper bound on all served timestamps, in milliseconds since the Unix
    /// epoch.
    pub fn timestamp_bound_ms(&self) -> u64 {
        self.timestamp_bound_ms
    }

    /// Returns how far placement's time was behind the leader's wall clock when that was last recorded.
    pub fn clock_lag_ms(&self) -> u64 {
        self.clock_lag_ms
    }

    /// Returns whether the first regions have been registered.
    pub fn is_bootstrapped(&self) -> bool {
        self.bootstrapped
    }

    /// Returns the active cluster version, which determines the encodings that may be used.
    pub fn cluster_version(&self) -> u32 {
        self.cluster_version
    }

    /// Returns the cluster settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns all stores that ever joined, except those that were forgotten.
    pub fn stores(&self) -> &BTreeMap<StoreId, StoreRecord> {
        &self.stores
    }

    /// Returns the stores that must not have leaders.
    pub fn evicted_stores(&self) -> &BTreeSet<StoreId> {
        &self.evicted
    }

    /// Returns whether the store has permanently left the cluster.
    pub fn has_left(&self, store: StoreId) -> bool {
        let life = self.stores.get(&store).map(|record| record.life);
        life == Some(StoreLifecycle::Tombstone) || self.forgotten.contains(&store)
    }

    /// Returns the registered and invited members of the group.
    pub fn members(&self) -> &BTreeMap<PeerId, MemberRecord> {
        &self.members
    }

    /// Returns the mapping from keys to regions.
    pub fn routes(&self) -> &Routes {
        &self.routes
    }

    /// Returns whether a store cannot leave because too few others would remain for the replicas.
    pub fn is_needed(&self, id: StoreId) -> bool {
        self.stores
            .get(&id)
            .is_some_and(|it| it.life == StoreLifecycle::Serving)
            && self
                .serving_stores()
                .nth(self.replicas_wanted() as usize)
                .is_none()
    }

    /// Returns the stores that are neither draining nor tombstones.
    fn serving_stores(&self) -> impl Iterator<Item = &StoreRecord> {
        let stores = self.stores.values();
        stores.filter(|store| store.life == StoreLifecycle::Serving)
    }

    /// Returns a region with a peer on the store, if there is one.
    pub fn region_on(&self, store: StoreId) -> Option<&Region> {
        let mut regions = self.routes.regions();
        regions.find(|region| region.peer_on(store).is_some())
    }

    /// Returns the number of voters of a region without a rule: the configured count, or fewer
    /// if there are not enough serving stores.
    pub fn replicas_wanted(&self) -> u32 {
        let serving = self
            .serving_stores()
            .take(self.settings.replica_count as usize);
        serving.count().max(1) as u32
    }

    /// Returns the command that must be replicated before these region descriptions are accepted.
    /// Returns `None` if they are already known, and a refusal if they are stale.
    pub fn route_update(&self, regions: &[Region]) -> Result<Option<Command>, Refusal> {
        let mut known = true;
        for region in regions {
            self.routes.check(region)?;
            known &= self.routes.region(region.id) == Some(region);
        }
        Ok((!known).then(|| Command::UpdateRegions {
            regions: regions.to_vec(),
        }))
    }

    /// Checks that a region may be split: it must be known, and its leader's description must not
    /// be stale.
    pub fn check_split(&self, region: &Region) -> Result<(), Refusal> {
        if self.routes.region(region.id).is_none() {
            return Err(Refusal::UnknownRegion { region: region.id });
        }
        self.routes.check(region)
    }

    /// Applies one command and appends the changed rows to `changes`.
    pub fn apply(&mut self, command: Command, changes: &mut Vec<RowChange>) -> Reply {
        let first = changes.len();
        let reply = self.execute(command, changes);
        let revision = self.track_rows(&changes[first..]);
        changes.extend(revision);
        reply
    }

    fn execute(&mut self, command: Command, changes: &mut Vec<RowChange>) -> Reply {
        let result = match command {
            Command::InitCluster {
                cluster_id,
                version,
            } => Ok(self.init_cluster(cluster_id, version, changes)),
            Command::RaiseClusterVersion {
                version,
                members,
                stores,
            } => self.raise_cluster_version(version, &members, &stores, changes),
            Command::RegisterMember(member) => {
                self.register_member(member, &StartHistory::default(), changes)
            }
            Command::StartMember { member, starts } => {
                self.register_member(member, &starts, changes)
            }
            Command::InviteMember(member) => self.invite_member(member, changes),
            Command::RemoveMember { member } => self.remove_member(member, changes),
            Command::ReserveIds { count } => self.reserve_ids(count, changes),
            Command::RaiseTimestampBound { bound_ms } => {
                Ok(self.raise_timestamp_bound(bound_ms, changes))
            }
            Command::BeginLeadership { number, bound_ms } => {
                Ok(self.begin_leadership(number, bound_ms, changes))
            }
            Command::RecordClockLag { lag_ms, time_ms } => {
                self.clock_lag_ms = lag_ms;
                changes.push(RowChange::put_clock_lag(lag_ms));
                Ok(self.raise_timestamp_bound(time_ms, changes))
            }
            Command::Bootstrap { store, regions } => self.bootstrap(store, regions, changes),
            Command::PutStore(store) => self.put_store(store, &StartHistory::default(), changes),
            Command::StartStore { store, starts } => self.put_store(store, &starts, changes),
            Command::SetStoreLife { store, life } => self.set_store_life(store, life, changes),
            Command::EvictLeaders { store } => self.evict_leaders(store, changes),
            Command::AdmitLeaders { store } => self.admit_leaders(store, changes),
            Command::SetLabels { store, labels } => self.set_labels(store, &labels, changes),
            Command::ForgetStore { store } => self.forget_store(store, changes),
            Command::KeepPrefix { prefix } => self.keep_prefix(prefix, changes),
            Command::ReleasePrefix { prefix } => Ok(self.release_prefix(&prefix, changes)),
            Command::SetRule(rule) => self.set_rule(rule, changes),
            Command::RemoveRule { prefix } => Ok(self.remove_rule(&prefix, changes)),
            Command::ChangePins(pins) => self.change_pins(pins, changes),
            Command::RaiseSafePoint { safe_point, now_ms } => {
                Ok(self.raise_safe_point(safe_point, now_ms, changes))
            }
            Command::ClearHistory { upto } => Ok(self.clear_history(upto, changes)),
            Command::HoldHistory {
                name,
                at,
                until_ms,
                now_ms,
            } => self.hold_history(name, at, until_ms, now_ms, changes),
            Command::SetArchive(row) => Ok(self.set_archive(row, changes)),
            Command::SetPrimaryConfiguration { revision, encoded } => {
                Ok(self.set_primary_configuration(revision, encoded, changes))
            }
            Command::SetBackups(backups) => Ok(self.set_backups(backups, changes)),
            Command::SetPolicy(policy) => self.set_policy(policy, changes),
            Command::UpdateRegions { regions } => self.update_regions(regions, changes),
            Command::ChangeSettings(settings) => self.change_settings(settings, changes),
            Command::ChangeSetting { name, value } => {
                let changed = self.settings.with_setting(&name, &value);
                changed
                    .map_err(|what| Refusal::BadSettings { what })
                    .and_then(|settings| self.change_settings(settings, changes))
            }
        };
        result.unwrap_or_else(Reply::Refused)
    }

    fn init_cluster(
        &mut self,
        cluster_id: u64,
        version: u32,
        changes: &mut Vec<RowChange>,
    ) -> Reply {
        if self.cluster_id == 0 && cluster_id != 0 {
            self.cluster_id = cluster_id;
            changes.push(self.cluster_row());
            self.adopt_version(version, changes);
        }
        Reply::Cluster {
            id: self.cluster_id,
        }
    }

    fn reserve_ids(&mut self, count: u32, changes: &mut Vec<RowChange>) -> Result<Reply, Refusal> {
        if count == 0 || count > IDS_PER_COMMAND_MAX {
            return Err(Refusal::OutOfRange {
                what: format!(
                    "1 to {IDS_PER_COMMAND_MAX} ids can be allocated at once, not {count}"
                ),
            });
        }
        let first = self.next_id;
        self.next_id = first
            .checked_add(u64::from(count) - u64::from(planted(Mutant::IdsUnpersisted)))
            .filter(|next| generation::of_id(*next) == self.generation())
            .ok_or(Refusal::OutOfRange {
                what: "there are no ids left".into(),
            })?;
        changes.push(self.cluster_row());
        self.begin_revision(changes);
        Ok(Reply::Ids { first, count })
    }

    fn raise_timestamp_bound(&mut self, bound_ms: u64, changes: &mut Vec<RowChange>) -> Reply {
        if bound_ms > self.timestamp_bound_ms && !planted(Mutant::TimestampBoundUnpersisted) {
            self.timestamp_bound_ms = bound_ms;
            changes.push(self.cluster_row());
        }
        Reply::TimestampBound {
            bound_ms: self.timestamp_bound_ms,
        }
    }

    fn bootstrap(
        &mut self,
        mut store: StoreRecord,
        regions: Vec<Region>,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        if self.bootstrapped {
            // The winner may retry after a lost response. The store that presents exactly these
            // regions is the winner, even if they have grown since.
            let same = self
                .stores
                .get(&store.id)
                .is_some_and(|known| known.incarnation == store.incarnation)
                && regions
                    .iter()
                    .all(|region| self.routes.region(region.id).is_some());
            return if same {
                Ok(Reply::Done)
            } else {
                Err(Refusal::AlreadyBootstrapped)
            };
        }
        check_first_regions(&store, &regions)?;
        self.check_store(&store, &StartHistory::default())?;
        self.merge_labels(&mut store)?;
        self.check_ids(&regions)?;
        self.bootstrapped = true;
        changes.push(self.cluster_row());
        changes.push(RowChange::put_store(&store));
        self.stores.insert(store.id, store);
        for region in regions {
            changes.push(RowChange::put_region(&region));
            self.routes.insert(region);
        }
        Ok(Reply::Done)
    }

    fn update_regions(
        &mut self,
        regions: Vec<Region>,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        if !self.bootstrapped {
            return Err(Refusal::NotBootstrapped);
        }
        check_disjoint(&regions)?;
        for region in &regions {
            self.routes.check(region)?;
            for peer in &region.peers {
                // A delayed order can add a peer on a store that has left. Accept the report, so
                // that the peer gets replaced.
                if !self.stores.contains_key(&peer.store) && !self.has_left(peer.store) {
                    return Err(Refusal::UnknownStore { store: peer.store });
                }
            }
        }
        self.check_ids(&regions)?;
        let mut removed = Vec::new();
        for region in regions {
            let row = RowChange::put_region(&region);
            let replaced = self.routes.insert(region);
            changes.extend(
                replaced
                    .removed
                    .iter()
                    .copied()
                    .map(RowChange::delete_region),
            );
            removed.extend(replaced.removed);
            if replaced.changed {
                changes.push(row);
            }
        }
        Ok(Reply::Routed { removed })
    }

    /// Rejects ids that were never allocated, because they would be allocated again later (M9).
    fn check_ids(&self, regions: &[Region]) -> Result<(), Refusal> {
        for region in regions {
            let largest = region
                .peers
                .iter()
                .map(|peer| peer.id.0)
                .fold(region.id.0, u64::max);
            if largest >= self.next_id {
                return Err(Refusal::BadRegion {
                    region: region.id,
                    what: format!("id {largest} was not given out by this cluster"),
                });
            }
        }
        Ok(())
    }

    fn change_settings(
        &mut self,
        settings: Settings,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        settings
            .validate()
            .and_then(|()| settings.check_version(self.cluster_version))
            .map_err(|what| Refusal::BadSettings { what })?;
        self.check_isolation(&settings)?;
        if self.settings != settings {
            self.settings = settings;
            changes.push(RowChange::put_settings(&self.settings));
        }
        Ok(Reply::Done)
    }
}

/// Checks that the regions of one report do not conflict with each other. The other checks compare
/// each only with the previous routes.
fn check_disjoint(regions: &[Region]) -> Result<(), Refusal> {
    for (position, region) in regions.iter().enumerate() {
        let other = regions[..position]
            .iter()
            .find(|other| other.id == region.id || other.overlaps(region));
        if let Some(other) = other {
            return Err(Refusal::BadRegion {
                region: region.id,
                what: format!(
                    "it is reported together with region {}, which it overlaps",
                    other.id
                ),
            });
        }
    }
    Ok(())
}

/// Checks that the first regions cover the key space exactly, each with one voter on the
/// bootstrapping store.
fn check_first_regions(store: &StoreRecord, regions: &[Region]) -> Result<(), Refusal> {
    let bad = |what: String| Refusal::BadBootstrap { what };
    if store.life != StoreLifecycle::Serving {
        return Err(bad("the store is leaving".into()));
    }
    let mut ids: Vec<GroupId> = Vec::new();
    let mut expected_start: Option<&[u8]> = Some(&[]);
    for region in regions {
        routes::check_well_formed(region)?;
        if expected_start != Some(&region.start[..]) {
            return Err(bad(format!(
                "region {} leaves a gap or overlaps",
                region.id
            )));
        }
        let [peer] = &region.peers[..] else {
            return Err(bad(format!(
                "region {} must have exactly one peer",
                region.id
            )));
        };
        if peer.store != store.id || peer.role != PeerRole::Voter {
            return Err(bad(format!(
                "the peer of region {} is not a voter on store {}",
                region.id, store.id
            )));
        }
        if ids.contains(&region.id) {
            return Err(bad(format!("region {} is listed twice", region.id)));
        }
        ids.push(region.id);
        expected_start = (!region.end.is_empty()).then_some(&region.end[..]);
    }
    match (regions.is_empty(), expected_start) {
        (false, None) => Ok(()),
        _ => Err(bad("they do not reach the end of the key space".into())),
    }
}
