//! Lets the process of a clone follow the users of its original (P8).
//!
//! The process reads the policy that its parent has saved, before it serves and then periodically. The
//! parent runs for as long as its child does, so this needs neither the network nor the clone's
//! placement. The file `FIRST_POLICY` holds the first policy that the process had from its own cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tinykv_access::{Change, Inheritance, Policy, Refusal};
use tinykv_env::Env;

use super::{Guard, POLICY_POLL_INTERVAL, saved_policy};
use crate::failure::Failure;
use crate::identity::{MetadataFiles, read_checked};

const FIRST_POLICY: &str = "FIRST_POLICY";

/// A clone's link to the process that it was made from.
#[derive(Debug)]
pub(super) struct Original {
    /// The data directory of that process.
    dir: PathBuf,
    /// The files of this process.
    files: Arc<MetadataFiles>,
    /// The lock is held until the result of a change is enforced, which keeps changes in order.
    policies: Mutex<Policies>,
}

/// The policies from which the enforced one is computed.
#[derive(Debug)]
struct Policies {
    /// The policy that the clone has stored. Its revision never decreases.
    own: Arc<Policy>,
    /// The first value of `own`, or `None` until the clone's placement has sent one.
    inherited: Option<Arc<Policy>>,
    /// The policy that the parent enforces.
    original: Policy,
}

impl Policies {
    fn inheritance(&self) -> Inheritance<'_> {
        Inheritance {
            inherited: self.inherited.as_ref().unwrap_or(&self.own),
            original: &self.original,
        }
    }

    fn enforced(&self) -> Policy {
        self.inheritance().enforced(&self.own)
    }
}

impl Original {
    /// Reads the parent's policy. Returns `None` if this process is not part of a clone. `own` is its
    /// saved policy.
    pub(super) fn open(
        files: &Arc<MetadataFiles>,
        own: Option<&Policy>,
    ) -> Result<Option<Original>, Failure> {
        let Some(dir) = parent_data_dir(files.dir()) else {
            return Ok(None);
        };
        let env = files.env().as_ref();
        // If the file is missing, all users count as inherited, which errs towards removing them.
        let inherited = read(env, files.dir(), FIRST_POLICY)?.or_else(|| own.cloned());
        let policies = Policies {
            own: Arc::new(own.cloned().unwrap_or_default()),
            inherited: inherited.map(Arc::new),
            original: read_enforced(env, dir)?,
        };
        let original = Original {
            dir: dir.to_owned(),
            files: Arc::clone(files),
            policies: Mutex::new(policies),
        };
        original.save_inherited();
        Ok(Some(original))
    }

    pub(super) fn enforced(&self) -> Policy {
        self.policies.lock().enforced()
    }

    /// Enforces a policy of the clone's placement, unless a newer one is known.
    pub(super) fn adopt(&self, own: &Arc<Policy>, guard: &Guard) {
        let mut policies = self.policies.lock();
        if policies.inherited.is_none() || own.revision > policies.own.revision {
            policies.inherited.get_or_insert_with(|| Arc::clone(own));
            policies.own = Arc::clone(own);
            guard.enforce(policies.enforced());
        }
    }

    /// Writes the file `FIRST_POLICY`, unless it is up to date. Blocks on disk I/O.
    pub(super) fn save_inherited(&self) {
        let Some(inherited) = self.policies.lock().inherited.clone() else {
            return;
        };
        let text = String::from_utf8(inherited.encode()).expect("JSON is text");
        if let Err(error) = self.files.write(FIRST_POLICY, &text) {
            tracing::debug!("cannot save the inherited policy yet: {error}");
        }
    }

    /// Enforces the changes of the parent's policy. Blocks on disk I/O.
    fn refresh(&self, guard: &Guard) -> Result<(), Failure> {
        let original = read_enforced(self.files.env().as_ref(), &self.dir)?;
        let mut policies = self.policies.lock();
        if policies.original != original {
            policies.original = original;
            guard.enforce(policies.enforced());
        }
        Ok(())
    }
}

impl Guard {
    /// In a clone, keeps enforcing the removals of its original. Never returns.
    pub async fn follow_original(self: Arc<Guard>) {
        let mut has_failed = false;
        while self.original.is_some() {
            tokio::time::sleep(POLICY_POLL_INTERVAL).await;
            let guard = Arc::clone(&self);
            let refresh = move || guard.original.iter().try_for_each(|it| it.refresh(&guard));
            let refreshed = tokio::task::spawn_blocking(refresh).await;
            if let (Ok(Err(failure)), false) = (&refreshed, has_failed) {
                tracing::warn!("cannot follow the users of the original: {failure}");
            }
            has_failed = !matches!(refreshed, Ok(Ok(())));
        }
        std::future::pending().await
    }

    /// Returns the revision that placement stores after changing `stored`.
    ///
    /// # Errors
    /// The change is invalid, or this is a clone whose original would override it.
    pub fn revise_policy(&self, stored: &Policy, steps: &[Change]) -> Result<Policy, Refusal> {
        match &self.original {
            Some(original) => original
                .policies
                .lock()
                .inheritance()
                .with_changes(stored, steps),
            None => stored.with_changes(steps),
        }
    }

    /// Returns the policy that this process would enforce if placement stored `stored`.
    pub fn enforced_policy(&self, stored: &Policy) -> Policy {
        match &self.original {
            Some(original) => original.policies.lock().inheritance().enforced(stored),
            None => stored.clone(),
        }
    }

    fn enforce(&self, policy: Policy) {
        self.policy.store(Arc::new(policy));
        self.policy_changes.send_replace(());
    }
}

/// Returns the data directory of the parent, if `data_dir` is that of a clone's process. The module
/// `clones` describes the layout.
fn parent_data_dir(data_dir: &Path) -> Option<&Path> {
    let dir = data_dir.parent()?;
    let clones = dir.parent()?;
    let is_clone =
        data_dir.ends_with("data") && clones.ends_with("clones") && dir.join("FLAGS").exists();
    clones.parent().filter(|_| is_clone)
}

/// Returns the policy that the process in `dir` enforces. That process may be part of a clone too.
fn read_enforced(env: &dyn Env, dir: &Path) -> Result<Policy, Failure> {
    let own = read(env, dir, saved_policy::FILE)?
        .ok_or_else(|| Failure::storage(format!("{} has no saved policy yet", dir.display())))?;
    let Some(parent) = parent_data_dir(dir) else {
        return Ok(own);
    };
    let inherited = read(env, dir, FIRST_POLICY)?;
    let inheritance = Inheritance {
        inherited: inherited.as_ref().unwrap_or(&own),
        original: &read_enforced(env, parent)?,
    };
    Ok(inheritance.enforced(&own))
}

fn read(env: &dyn Env, dir: &Path, name: &str) -> Result<Option<Policy>, Failure> {
    let text = read_checked(env, dir, name).map_err(Failure::storage)?;
    text.map(|text| saved_policy::decode(&text, &dir.join(name)))
        .transpose()
}
