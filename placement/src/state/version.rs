//! The active cluster version (`tinykv_process::version`).

use tinykv_keys::cluster_version::STARTS_FROM;
use tinykv_process::identity::StartHistory;
use tinykv_raft::PeerId;
use tinykv_replica::StoreId;

use super::rows::RowChange;
use super::{Command, MemberRecord, Refusal, Reply, State, StoreLifecycle, StoreRecord};

impl State {
    /// Returns the command that registers a store and, if the version allows, its directory's
    /// starts.
    pub fn start_store(&self, store: StoreRecord, starts: StartHistory) -> Command {
        if self.cluster_version >= STARTS_FROM {
            Command::StartStore { store, starts }
        } else {
            Command::PutStore(store)
        }
    }

    /// Returns the command that registers a member and, if the version allows, its directory's
    /// starts.
    pub fn start_member(&self, member: MemberRecord, starts: StartHistory) -> Command {
        if self.cluster_version >= STARTS_FROM {
            Command::StartMember { member, starts }
        } else {
            Command::RegisterMember(member)
        }
    }

    /// Returns the stores that must support the active cluster version: all except tombstones.
    pub fn present_stores(&self) -> impl Iterator<Item = StoreId> {
        let stores = self.stores.values();
        let present = stores.filter(|store| store.life != StoreLifecycle::Tombstone);
        present.map(|store| store.id)
    }

    /// Raises the cluster version if every process has prepared for it. A process that joined after
    /// the preparation is missing from the lists, and the command is then rejected.
    pub(super) fn raise_cluster_version(
        &mut self,
        version: u32,
        members: &[PeerId],
        stores: &[StoreId],
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        let registered = self.members.values().filter(|it| !it.is_invited());
        let new_member = registered.map(|it| it.id).find(|id| !members.contains(id));
        let new_store = self.present_stores().find(|id| !stores.contains(id));
        let who = match (new_member, new_store) {
            (Some(member), _) => format!("placement member {member}"),
            (None, Some(store)) => format!("store {store}"),
            (None, None) => {
                self.adopt_version(version, changes);
                return Ok(Reply::Done);
            }
        };
        Err(Refusal::BadSettings {
            what: format!("{who} joined while the cluster version was being raised: try again"),
        })
    }

    pub(super) fn adopt_version(&mut self, version: u32, changes: &mut Vec<RowChange>) {
        if version > self.cluster_version {
            self.cluster_version = version;
            changes.push(RowChange::put_version(version));
        }
    }
}
