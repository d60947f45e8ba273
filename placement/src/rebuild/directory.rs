//! Writes the data directory of a rebuilt group's first member.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use tinykv_env::{Env, OsEnv};
use tinykv_process::failure::Failure;
use tinykv_process::identity::{DataDir, Role};
use tinykv_process::security::save_policy;

use super::Plan;
use crate::config::InitialMember;
use crate::machine::seed_rows;
use crate::members::known::{JoinedGroup, KnownMembers};

/// A locked data directory without an identity.
#[derive(Debug)]
pub struct EmptyDirectory(DataDir);

impl EmptyDirectory {
    /// Creates the directory if necessary, and locks it.
    ///
    /// # Errors
    /// The directory is in use, is not empty, or cannot be written.
    pub fn open(path: &Path) -> Result<EmptyDirectory, Failure> {
        let dir = DataDir::open(OsEnv::shared(), path, Role::Placement)?;
        match dir.identity() {
            None => Ok(EmptyDirectory(dir)),
            Some(_) => Err(Failure::storage(format!(
                "the data directory {} belongs to a member: move it away, or give an empty one",
                path.display()
            ))),
        }
    }

    /// Writes the plan. The identity comes last, so no member starts on an incomplete directory.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn fill(self, plan: &Plan) -> Result<(), Failure> {
        let EmptyDirectory(mut dir) = self;
        let env = Arc::clone(dir.env());
        let group = env.random_u64().max(1);
        save_policy(dir.files(), &plan.state.policy()).map_err(Failure::storage)?;
        plan.write_state(env, &dir.engine_dir())?;
        plan.write_group(&KnownMembers::open(dir.files())?, group)?;
        dir.record()
            .adopt_version(plan.state.cluster_version())
            .map_err(Failure::storage)?;
        dir.establish(group, plan.member.id.0).map(drop)
    }
}

impl Plan {
    /// Writes the state into a new engine directory.
    pub fn write_state(&self, env: Arc<dyn Env>, engine_dir: &Path) -> Result<(), Failure> {
        seed_rows(env, engine_dir, self.state.all_rows())
    }

    /// Records a group without other members. `group` is its fingerprint, which must be new.
    pub fn write_group(&self, known_members: &KnownMembers, group: u64) -> Result<(), Failure> {
        let own = InitialMember {
            id: self.member.id,
            name: self.member.name.clone(),
            address: self.member.url.trim_start_matches("http://").to_owned(),
        };
        let joined = JoinedGroup {
            group,
            own,
            members: Vec::new(),
        };
        known_members
            .persist_join(&joined, BTreeMap::new())
            .map_err(Failure::storage)
    }
}
