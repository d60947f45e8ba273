//! Who is connected, and what it may do: the same for every port of a process.
//!
//! A [`Guard`] makes the handshakes and holds this process's copy of the policy. Each connection gets a
//! [`Session`], which knows a name and no rights: those are looked up at each request, so a revocation reaches
//! open connections, too. `rules` has the need of every RPC and page; keys are checked by their services.
//!
//! | | without an identity | user | process of the cluster |
//! | --- | --- | --- | --- |
//! | TLS not required, authentication disabled | everything | everything | everything |
//! | TLS required, authentication disabled | `/health` | all but the calls of processes | everything |
//! | authentication enabled | `/health` | as granted | everything |

mod args;
mod audit;
mod denial;
mod handshake;
mod logins;
mod report;
pub(crate) mod rules;
pub(crate) mod saved_policy;
mod session;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tinykv_access::Policy;
use tinykv_env::Env;
use tinykv_tls::{Credentials, Tls};

use crate::failure::Failure;
use audit::Audit;
use handshake::Addresses;
use logins::Logins;
use saved_policy::SavedPolicy;

pub use args::{SecurityArgs, TlsMode};
pub use denial::Denial;
pub use handshake::Accepted;
pub use session::Session;

/// A connection that needs an identity is closed if it has none after this time.
pub const STRANGER_TIME_MAX: Duration = Duration::from_secs(5);

/// Bytes that are read from it until then. A request of HTTP/2 takes a few bytes and holds kilobytes.
pub const STRANGER_BYTES_MAX: usize = 8 << 10;

/// How often a process with certificates looks for a newer policy.
pub const FOLLOW_INTERVAL: Duration = Duration::from_millis(400);

/// The security of one process. The default allows everything and writes nothing.
#[derive(Debug, Default)]
pub struct Guard {
    args: SecurityArgs,
    tls: Option<Tls>,
    /// An address beyond loopback on which the process listens.
    exposed: Option<SocketAddr>,
    /// Its revision only grows.
    policy: ArcSwap<Policy>,
    saved: Option<SavedPolicy>,
    logins: Logins,
    addresses: Addresses,
    handshake_turn: tokio::sync::Mutex<()>,
    audit: Audit,
}

impl Guard {
    /// The guard of a process that listens on these addresses, with the policy that it knew last.
    ///
    /// # Errors
    /// The saved policy cannot be read or needs certificates, or the audit log cannot be written.
    pub fn open(
        args: &SecurityArgs,
        credentials: &Credentials,
        (env, data_dir): (&Arc<dyn Env>, &Path),
        addresses: impl IntoIterator<Item = SocketAddr>,
    ) -> Result<Arc<Guard>, Failure> {
        let tls = credentials.tls().cloned();
        let (saved, policy) = SavedPolicy::open(Arc::clone(env), data_dir)?;
        if policy.is_enabled && tls.is_none() {
            return Err(Failure::configuration(
                "authentication is enabled in this cluster: give --tls-ca, --tls-cert and --tls-key",
            ));
        }
        let beside = tls.as_ref().map(|_| data_dir.join("audit.log"));
        Ok(Arc::new(Guard {
            audit: Audit::open(args.audit_log.clone().or(beside))?,
            args: args.clone(),
            tls,
            exposed: addresses.into_iter().find(|it| !it.ip().is_loopback()),
            policy: ArcSwap::from_pointee(policy),
            saved: Some(saved),
            ..Guard::default()
        }))
    }

    /// Whether the process has certificates. Without them it has no use for the policy.
    pub fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether everything is allowed without an identity.
    pub fn is_open(&self) -> bool {
        !self.args.requires_tls() && !self.policy.load().is_enabled
    }

    /// The revision of the policy in force.
    pub(crate) fn revision(&self) -> u64 {
        self.policy.load().revision
    }

    /// The revision of the policy in the data directory, if there is one.
    pub fn saved_revision(&self) -> Option<u64> {
        self.saved.as_ref()?.revision()
    }

    /// Enforces a policy unless a newer one is known, and saves it for the next start. A full disk delays the
    /// saving until the next call, but no revocation.
    pub async fn adopt(self: &Arc<Guard>, policy: Arc<Policy>) {
        self.policy.rcu(|known| {
            Arc::clone(if policy.revision > known.revision {
                &policy
            } else {
                known
            })
        });
        if self.saved_revision() < Some(policy.revision) {
            let guard = Arc::clone(self);
            let save = move || guard.saved.iter().for_each(|saved| saved.write(&policy));
            let _runtime_ends = tokio::task::spawn_blocking(save).await;
        }
    }
}
