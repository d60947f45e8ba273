//! A member's permanent record of the other members' data directories (D9).
//!
//! A member whose directory was wiped has lost its votes and its log. If it participated again, it
//! and a lagging member could elect a leader that lacks acknowledged entries. A member therefore
//! participates only after it has contacted all the others and persisted the incarnation of each. A
//! process that later presents a known name with a different incarnation is rejected, on every
//! connection and in both directions. As a result, the founding members must all be up at the same
//! time once.
//!
//! A member that joins later (`crate::membership`) learns all the others from the join response.
//! They learn about it from the replicated state.
//!
//! More members may be added after that response. If one of them became leader, the joining member
//! could not reply to it. Every registration response therefore lists all members. That list is not
//! persisted, because a member registers at each start and whenever it cannot find its leader. If
//! all the members it knows are gone, it uses the addresses that incoming connections announce
//! (`super::resolver`).
//!
//! The file `MEMBERS` in the data directory stores the known members and whether this member has
//! participated in the group. A member that has participated and lost its log refuses to start.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tinykv_process::failure::Failure;
use tinykv_process::identity::{FileError, MetadataFiles, lost_part};
use tinykv_proto::placement;
use tinykv_raft::PeerId;

use crate::config::{InitialCluster, InitialMember};

const FILE: &str = "MEMBERS";

/// The version of the file format. Files with a higher version are rejected.
const FORMAT: u32 = 2;

/// Limit on the member list, far above any group's size. At the limit, members that introduce
/// themselves are not recorded.
const LISTED_MAX: usize = 64;

/// The other members known to this one. Writes are serialized, and become visible only once they
/// are durable.
pub struct KnownMembers {
    files: Arc<MetadataFiles>,
    known: Mutex<MembersFile>,
    listed: Mutex<BTreeMap<PeerId, ListedMember>>,
}

/// A member as listed by the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListedMember {
    /// The member's advertised URL.
    pub(crate) url: String,
    /// The number that identifies the member's data directory.
    pub(crate) incarnation: u64,
}

/// The contents of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MembersFile {
    format: u32,
    /// Whether this member has applied an entry of the group.
    took_part: bool,
    /// The incarnations of the other members, by id. Empty until all of them have been contacted.
    incarnations: BTreeMap<u64, u64>,
    /// The group from the join response. Absent for a founding member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    joined: Option<JoinRecord>,
}

/// The stored form of the group that a member joined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct JoinRecord {
    group: u64,
    own: (u64, String, String),
    members: Vec<(u64, String, String)>,
}

/// The group that a member joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedGroup {
    /// The group's fingerprint.
    pub(crate) group: u64,
    /// The member that joined.
    pub(crate) own: InitialMember,
    /// The members present at the time of the join.
    pub(crate) members: Vec<InitialMember>,
}

impl MembersFile {
    fn set_incarnations(&mut self, incarnations: BTreeMap<PeerId, u64>) {
        let incarnations = incarnations.into_iter();
        self.incarnations = incarnations.map(|(id, number)| (id.0, number)).collect();
    }
}

impl JoinRecord {
    fn of(joined: &JoinedGroup) -> JoinRecord {
        let told = |it: &InitialMember| (it.id.0, it.name.clone(), it.address.clone());
        JoinRecord {
            group: joined.group,
            own: told(&joined.own),
            members: joined.members.iter().map(told).collect(),
        }
    }

    fn to_group(&self) -> JoinedGroup {
        let member = |(id, name, address): &(u64, String, String)| InitialMember {
            id: PeerId(*id),
            name: name.clone(),
            address: address.clone(),
        };
        JoinedGroup {
            group: self.group,
            own: member(&self.own),
            members: self.members.iter().map(member).collect(),
        }
    }
}

impl KnownMembers {
    /// Reads the file, if there is one.
    ///
    /// # Errors
    /// [`Failure::Storage`] when it cannot be read or is damaged.
    pub fn open(files: &Arc<MetadataFiles>) -> Result<KnownMembers, Failure> {
        let known = read(files)?.unwrap_or(MembersFile {
            format: FORMAT,
            took_part: false,
            incarnations: BTreeMap::new(),
            joined: None,
        });
        Ok(KnownMembers {
            files: Arc::clone(files),
            known: Mutex::new(known),
            listed: Mutex::default(),
        })
    }

    /// Checks that the log and this file fit together. `is_empty` says whether the log is.
    ///
    /// # Errors
    /// [`Failure::Storage`] if the directory may not participate again.
    pub fn check_log(&self, is_empty: bool, cluster: &InitialCluster) -> Result<(), Failure> {
        let known = self.known.lock();
        let dir = self.files.dir().display();
        let listed = cluster.changed_list().unwrap_or(cluster);
        let lost = match is_empty {
            true if known.took_part => "log",
            // Its peer can only be created from the list of all founders.
            true if cluster.has_changed_list() => {
                return Err(Failure::storage(format!(
                    "the data directory {dir} has begun to found a group with other members or \
                     addresses: give the --initial-cluster and --addr of its first start"
                )));
            }
            // A member records the others before it creates its peer.
            false
                if listed.members().len() > 1
                    && !known.took_part
                    && known.incarnations.is_empty() =>
            {
                "file MEMBERS"
            }
            _ => return Ok(()),
        };
        Err(lost_part(&format_args!(
            "the data directory {dir} has lost its {lost}"
        )))
    }

    /// Returns the incarnation of another member, or `None` until all members have been contacted.
    pub(crate) fn incarnation(&self, member: PeerId) -> Option<u64> {
        self.known.lock().incarnations.get(&member.0).copied()
    }

    /// Records the members listed in a registration response.
    pub(crate) fn on_member_list(&self, members: Vec<placement::KnownMember>) {
        let named = members.into_iter().map(|it| {
            let (url, incarnation) = (it.url, it.incarnation);
            (PeerId(it.member_id), ListedMember { url, incarnation })
        });
        self.listed.lock().extend(named);
    }

    /// Records a member that introduced itself, unless it is already listed.
    pub(crate) fn on_introduction(&self, member: PeerId, named: ListedMember) {
        let mut told = self.listed.lock();
        if told.len() < LISTED_MAX {
            told.entry(member).or_insert(named);
        }
    }

    /// Returns a member that was listed or introduced itself since this process started.
    pub(crate) fn listed_member(&self, member: PeerId) -> Option<ListedMember> {
        self.listed.lock().get(&member).cloned()
    }

    /// Returns the ids of all members recorded since this process started.
    pub(crate) fn listed_ids(&self) -> Vec<PeerId> {
        self.listed.lock().keys().copied().collect()
    }

    /// Returns whether this member has ever applied an entry of the group, even before a restart.
    pub(crate) fn has_participated(&self) -> bool {
        self.known.lock().took_part
    }

    /// Returns the group that this member joined, or `None` for a founding member.
    pub fn joined(&self) -> Option<JoinedGroup> {
        self.known.lock().joined.as_ref().map(JoinRecord::to_group)
    }

    /// Persists the group that this member joins and the incarnations of its members.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn persist_join(
        &self,
        joined: &JoinedGroup,
        incarnations: BTreeMap<PeerId, u64>,
    ) -> io::Result<()> {
        self.change(|known| {
            known.joined = Some(JoinRecord::of(joined));
            known.set_incarnations(incarnations);
        })
    }

    /// Persists the incarnations of all other members.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn persist_incarnations(
        &self,
        incarnations: BTreeMap<PeerId, u64>,
    ) -> io::Result<()> {
        self.change(|known| known.set_incarnations(incarnations))
    }

    /// Persists that this member has applied an entry of the group.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(crate) fn persist_participation(&self) -> io::Result<()> {
        self.change(|known| known.took_part = true)
    }

    /// Applies `edit` durably.
    fn change(&self, edit: impl FnOnce(&mut MembersFile)) -> io::Result<()> {
        let mut known = self.known.lock();
        let mut changed = known.clone();
        edit(&mut changed);
        changed.format = FORMAT;
        let body = serde_json::to_string(&changed)?;
        self.files.write(FILE, &body)?;
        *known = changed;
        Ok(())
    }
}

fn read(files: &MetadataFiles) -> Result<Option<MembersFile>, Failure> {
    let Some(body) = files.read(FILE)? else {
        return Ok(None);
    };
    let path = files.dir().join(FILE);
    match serde_json::from_str::<MembersFile>(&body) {
        Ok(known) if known.format <= FORMAT => Ok(Some(known)),
        Ok(known) => Err(Failure::storage(format!(
            "the file {} was written by a newer version (format {}, this program knows up to \
             {FORMAT})",
            path.display(),
            known.format
        ))),
        Err(_) => Err(FileError::Damaged(path).into()),
    }
}

#[cfg(test)]
mod tests;
