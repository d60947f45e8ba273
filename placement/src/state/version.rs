//! The active cluster version (`tinykv_process::version`).

use tinykv_process::version::{CLUSTER_VERSION_FIRST, CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN};
use tinykv_raft::PeerId;
use tinykv_replica::StoreId;

use super::rows::RowChange;
use super::{Command, Refusal, Reply, State, StoreLifecycle};

impl State {
    /// Returns the stores that must support the active cluster version: all except tombstones.
    pub fn present_stores(&self) -> impl Iterator<Item = StoreId> {
        let stores = self.stores.values();
        let present = stores.filter(|store| store.life != StoreLifecycle::Tombstone);
        present.map(|store| store.id)
    }

    /// Returns the command that gives the cluster an id, unless it has one. A new cluster starts at
    /// the newest version. Otherwise the command has the form that every release decodes.
    ///
    /// The state must be complete. Before its log is replayed, an old cluster has no id either.
    pub(crate) fn init_command(&self, random: u64) -> Command {
        Command::InitCluster {
            cluster_id: random,
            version: match self.cluster_id() {
                None => CLUSTER_VERSION_MAX,
                Some(_) => CLUSTER_VERSION_FIRST,
            },
        }
    }

    /// Returns whether the cluster exists, and is at a version at which this program does not serve.
    pub(crate) fn awaits_raise(&self) -> bool {
        self.cluster_id().is_some() && self.cluster_version < CLUSTER_VERSION_MIN
    }

    /// Returns the command that raises the version for the current members and stores.
    pub(crate) fn raise_command(&self, version: u32) -> Command {
        let members = self.members.values().filter(|it| !it.is_invited());
        Command::RaiseClusterVersion {
            version,
            members: members.map(|it| it.id).collect(),
            stores: self.present_stores().collect(),
        }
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
