//! Decides how a member starts, from its flags and its data directory. This module is pure.
//!
//! A directory with an identity fixes the member's id and group. No list changes them.

use std::path::Path;

use tinykv_process::failure::Failure;
use tinykv_process::identity::{Identity, lost_part};
use tinykv_raft::PeerId;

use super::joining::cluster_of;
use super::known::JoinedGroup;
use crate::config::{InitialCluster, InitialMember};
use crate::state::FIRST_ID;

/// The way in which a member finds its group.
#[derive(Debug)]
pub enum StartMode {
    /// The directory belongs to this group.
    Resume(InitialCluster),
    /// The directory is empty. The member founds the listed group or joins one.
    Discover(InitialCluster),
    /// The directory is empty. The member asks the contacts of `--join`.
    Join,
}

/// Chooses the way to start. `listed` is the group of the flags, or `None` if they give none with this
/// member. `name` and `address` are this member's, and `identity` and `joined` come from the directory `dir`.
///
/// # Errors
/// [`Failure::Storage`] if the directory is another founder's, or has lost its file `MEMBERS`.
pub fn choose_start(
    listed: Option<InitialCluster>,
    name: &str,
    address: &str,
    identity: Option<Identity>,
    joined: Option<JoinedGroup>,
    dir: &Path,
) -> Result<StartMode, Failure> {
    let dir = dir.display();
    let Some(identity) = identity else {
        return Ok(listed.map_or(StartMode::Join, StartMode::Discover));
    };
    if let Some(mut joined) = joined {
        // The address may have changed since the member joined.
        joined.own.address = address.to_owned();
        if joined.own.id.0 != identity.member_id {
            return Err(lost_part(&format_args!(
                "the data directory {dir} has another member's file MEMBERS"
            )));
        }
        return Ok(StartMode::Resume(cluster_of(joined)));
    }
    if identity.member_id >= FIRST_ID {
        return Err(lost_part(&format_args!(
            "the data directory {dir} has lost its file MEMBERS"
        )));
    }
    let (id, group) = (PeerId(identity.member_id), identity.cluster_id);
    let Some(founders) = listed.as_ref().and_then(|it| it.founders(group)) else {
        // The registration compares the name with the one in the replicated state.
        let own = InitialMember {
            id,
            name: name.to_owned(),
            address: address.to_owned(),
        };
        let cluster = InitialCluster::with_changed_list(group, own, listed);
        return Ok(StartMode::Resume(cluster));
    };
    match founders.members().iter().find(|it| it.id == id) {
        Some(owner) if owner.name == name => Ok(StartMode::Resume(founders)),
        owner => Err(Failure::storage(format!(
            "the data directory {dir} is refused: {}",
            other_owner(owner.map_or("another member", |it| &it.name), name)
        ))),
    }
}

/// Returns the reason to refuse the directory of `owner` to a process that was started as `name`.
pub(super) fn other_owner(owner: &str, name: &str) -> String {
    format!("it belongs to {owner}, not to {name}; correct --name or --data-dir")
}

#[cfg(test)]
mod tests;
