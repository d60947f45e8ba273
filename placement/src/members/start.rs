//! Decides how a member starts, from its flags and its data directory. This module is pure.

use std::path::Path;

use tinykv_process::failure::Failure;
use tinykv_process::identity::{Identity, lost_part};

use super::joining::cluster_of;
use super::known::JoinedGroup;
use crate::config::InitialCluster;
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

/// Chooses the way to start. `listed` is the group of the flags, or `None` with `--join`. `address` is
/// this member's, and `identity` and `joined` come from the directory `dir`.
///
/// # Errors
/// [`Failure::Storage`] if the directory does not fit the flags, or has lost its file `MEMBERS`.
pub fn choose_start(
    listed: Option<InitialCluster>,
    address: &str,
    identity: Option<Identity>,
    joined: Option<JoinedGroup>,
    dir: &Path,
) -> Result<StartMode, Failure> {
    let dir = dir.display();
    let Some(identity) = identity else {
        return Ok(listed.map_or(StartMode::Join, StartMode::Discover));
    };
    let cluster = match (joined, listed) {
        (Some(mut joined), _) => {
            // The address may have changed since the member joined.
            joined.own.address = address.to_owned();
            cluster_of(joined)
        }
        (None, _) if identity.member_id >= FIRST_ID => {
            return Err(lost_part(&format_args!(
                "the data directory {dir} has lost its file MEMBERS"
            )));
        }
        (None, Some(listed)) => listed.without_later_members(identity.cluster_id),
        (None, None) => {
            return Err(Failure::storage(format!(
                "the data directory {dir} belongs to a founding member: start it with \
                 --initial-cluster, not with --join"
            )));
        }
    };
    let own = cluster.own_member();
    if identity.member_id != own.id.0 {
        return Err(Failure::storage(format!(
            "the data directory {dir} belongs to member {} of its placement group, but {} is member \
             {} of --initial-cluster: give it the directory that it had, or an empty one",
            identity.member_id, own.name, own.id
        )));
    }
    Ok(StartMode::Resume(cluster))
}
