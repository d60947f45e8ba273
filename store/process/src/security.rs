//! Authentication and authorisation, shared by all ports of a process.
//!
//! A [`Guard`] performs the handshakes and holds this process's copy of the policy. Each connection
//! gets a [`Session`], which stores a name but no permissions. Permissions are looked up for each
//! request, so a revocation also affects open connections. The ports close a connection whose
//! identity is no longer valid (P7). `rules` lists the access that each RPC
//! and page requires. Access to keys is checked by the services.
//!
//! A user always has its grants and no more, a removed user nothing, and a process of the cluster
//! everything. The other callers have:
//!
//! | | without an identity | certificate that names no user |
//! | --- | --- | --- |
//! | TLS not required, authentication disabled | everything | everything |
//! | TLS required, authentication disabled | health checks | all but the calls of processes |
//! | authentication enabled | health checks | health checks |

mod args;
mod audit;
mod denial;
mod handshake;
mod logins;
mod original;
mod redis_port;
mod report;
pub(crate) mod rules;
mod saved_policy;
mod session;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tinykv_access::{Policy, SecretHash};
use tinykv_tls::{Credentials, Tls};
use tokio::sync::{SetOnce, watch};

use crate::failure::Failure;
use crate::identity::MetadataFiles;
use audit::Audit;
use handshake::AddressCounts;
use logins::Logins;
use original::Original;
use saved_policy::SavedPolicy;

pub use args::{SecurityArgs, TlsMode};
pub use audit::{AuditEntry, ChangeKind, Refusal};
pub use denial::Denial;
pub use handshake::AcceptedConnection;
pub use redis_port::RedisPortArgs;
pub use saved_policy::save_policy;
pub use session::Session;

/// A connection that must authenticate is closed if it has not done so within this time.
pub const AUTH_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of bytes read from such a connection before it authenticates. An HTTP/2 request
/// of a few bytes can occupy kilobytes of memory.
pub const UNAUTHENTICATED_BYTES_MAX: usize = 8 << 10;

/// Interval at which a process with certificates polls for a newer policy.
pub const POLICY_POLL_INTERVAL: Duration = Duration::from_millis(400);

/// The security state of one process. The default allows everything and writes no files.
#[derive(Debug, Default)]
pub struct Guard {
    args: SecurityArgs,
    tls: Option<Tls>,
    /// A non-loopback address on which the process listens, if any.
    exposed: Option<SocketAddr>,
    /// The active policy. Its revision never decreases.
    policy: ArcSwap<Policy>,
    /// Set once `policy` is the cluster's, and no longer the empty one of a new directory.
    has_policy: SetOnce<()>,
    /// Signals each change of `policy`.
    policy_changes: watch::Sender<()>,
    saved: Option<SavedPolicy>,
    /// Set in a clone with certificates, whose active policy differs from the saved one.
    original: Option<Original>,
    /// The password of the Redis port. Only a process without certificates has one.
    redis_password: Option<SecretHash>,
    logins: Logins,
    addresses: AddressCounts,
    handshake_lock: tokio::sync::Mutex<()>,
    audit: Audit,
}

impl Guard {
    /// Creates the guard of a process that listens on `addresses`, using the last saved policy.
    ///
    /// # Errors
    /// The saved policy cannot be read or needs certificates, or the audit log cannot be written.
    pub fn open(
        args: &SecurityArgs,
        credentials: &Credentials,
        files: &Arc<MetadataFiles>,
        addresses: impl IntoIterator<Item = SocketAddr>,
    ) -> Result<Arc<Guard>, Failure> {
        let tls = credentials.tls().cloned();
        let (saved, policy) = SavedPolicy::open(files)?;
        if policy.is_enabled && tls.is_none() {
            return Err(Failure::configuration(
                "authentication is enabled in this cluster: give --tls-ca, --tls-cert and --tls-key",
            ));
        }
        let original = match tls {
            Some(_) => Original::open(files, saved.revision().map(|_| &policy))?,
            None => None,
        };
        let policy = original.as_ref().map_or(policy, Original::enforced);
        let beside = tls.as_ref().map(|_| files.dir().join("audit.log"));
        Ok(Arc::new(Guard {
            audit: Audit::open(args.audit_log.clone().or(beside))?,
            redis_password: redis_port::load_password(args, files.env().as_ref())?,
            args: args.clone(),
            tls,
            exposed: addresses.into_iter().find(|it| !it.ip().is_loopback()),
            policy: ArcSwap::from_pointee(policy),
            has_policy: SetOnce::new_with(saved.revision().map(drop)),
            saved: Some(saved),
            original,
            ..Guard::default()
        }))
    }

    /// Returns whether the process has certificates. Without them it does not use the policy.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns whether a caller without an identity has full access. Users still have only their
    /// grants, and the Redis port may need its password.
    pub fn is_open(&self) -> bool {
        !self.args.requires_tls() && !self.policy.load().is_enabled
    }

    /// Returns the active policy, which includes the hashes of secrets.
    pub fn policy(&self) -> Arc<Policy> {
        self.policy.load_full()
    }

    /// Returns whether the process needs the cluster's policy, and has never had it.
    pub fn lacks_policy(&self) -> bool {
        self.has_tls() && !self.has_policy.initialized()
    }

    /// Waits while the process [lacks the policy](Guard::lacks_policy).
    pub(crate) async fn await_policy(&self) {
        if self.lacks_policy() {
            self.has_policy.wait().await;
        }
    }

    /// Returns a receiver that is notified after each later change of the policy.
    pub fn policy_changes(&self) -> watch::Receiver<()> {
        self.policy_changes.subscribe()
    }

    /// Records a denial for which only the user's name is known, because another store has the
    /// connection.
    pub fn record_forwarded_denial(&self, user: &str, action: &str, denial: &Denial) {
        self.audit.record_refusal(None, Some(user), action, denial);
    }

    /// Returns the latest refusals on all ports, newest first.
    pub fn recent_refusals(&self) -> Vec<Refusal> {
        self.audit.recent.lock().iter().cloned().collect()
    }

    /// Empties [`Guard::recent_refusals`]. The audit log keeps them.
    pub fn forget_refusals(&self) {
        self.audit.recent.lock().clear();
    }

    /// Returns the revision of the active policy.
    pub(crate) fn revision(&self) -> u64 {
        self.policy.load().revision
    }

    /// Returns the revision of the policy saved in the data directory, if there is one.
    pub fn saved_revision(&self) -> Option<u64> {
        self.saved.as_ref()?.revision()
    }

    /// Enforces a policy unless a newer one is known, and saves it for the next start. A full disk
    /// postpones saving until the next call, but never delays a revocation.
    pub async fn adopt_policy(self: &Arc<Guard>, policy: Arc<Policy>) {
        match &self.original {
            Some(original) => original.adopt(&policy, self),
            None => self.enforce_if_newer(&policy),
        }
        let _is_set_already = self.has_policy.set(());
        if self.saved_revision() < Some(policy.revision) {
            let guard = Arc::clone(self);
            let save = move || {
                guard.original.iter().for_each(Original::save_inherited);
                guard.saved.iter().for_each(|saved| saved.write(&policy));
            };
            let _runtime_ends = tokio::task::spawn_blocking(save).await;
        }
    }

    fn enforce_if_newer(&self, policy: &Arc<Policy>) {
        let former = self.policy.rcu(|known| {
            Arc::clone(if policy.revision > known.revision {
                policy
            } else {
                known
            })
        });
        if policy.revision > former.revision {
            self.policy_changes.send_replace(());
        }
    }
}
