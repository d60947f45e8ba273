//! The store's knowledge of whether its cluster is the primary, and of the fence that would stop it.
//!
//! Placement sends the role with each heartbeat response. The file `ROLE` holds it as a hexadecimal
//! `ClusterRole`, so that a store finds its fence, and stays behind it, without placement (B11). A damaged
//! file counts as missing.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tinykv_process::identity::MetadataFiles;
use tinykv_proto::pdpb::ClusterRole;
use tokio::sync::watch;

const FILE: &str = "ROLE";

/// The role in memory, and its file.
#[derive(Debug)]
pub(crate) struct RoleFile {
    files: Arc<MetadataFiles>,
    role: watch::Sender<ClusterRole>,
    /// Copies of the role's flags, which each request reads.
    is_closed: AtomicBool,
    is_fenced: AtomicBool,
}

impl RoleFile {
    pub(crate) fn open(files: &Arc<MetadataFiles>) -> RoleFile {
        let role: ClusterRole = files.read_message(FILE).unwrap_or_else(|failure| {
            tracing::warn!("cannot read the role of the cluster: {failure}");
            ClusterRole::default()
        });
        RoleFile {
            files: Arc::clone(files),
            is_closed: AtomicBool::new(role.is_closed),
            is_fenced: AtomicBool::new(role.is_fenced),
            role: watch::Sender::new(role),
        }
    }

    /// Returns a receiver of the role and its changes.
    pub(crate) fn subscribe(&self) -> watch::Receiver<ClusterRole> {
        self.role.subscribe()
    }

    /// Returns whether the cluster is not a primary. Its regions decide about each request themselves.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Waits until the cluster is closed, or until it is open.
    pub(crate) async fn await_closed(&self, is_closed: bool) {
        let mut role = self.subscribe();
        let _the_sender_is_here = role.wait_for(|it| it.is_closed == is_closed).await.is_ok();
    }

    /// Returns whether this store must refuse clients, whatever the state of its regions.
    pub(crate) fn is_fenced(&self) -> bool {
        self.is_fenced.load(Ordering::Relaxed)
    }

    /// Returns the secret of the fence that has stopped this store, or nothing.
    pub(crate) fn raised_fence(&self) -> bytes::Bytes {
        let role = self.role.borrow();
        if role.is_fenced {
            role.fence_secret.clone()
        } else {
            bytes::Bytes::new()
        }
    }

    /// Adopts placement's role. A fence stays in force until placement has dropped its secret.
    pub(crate) fn on_response(&self, next: ClusterRole) {
        self.change(|own| {
            let is_same_fence =
                !own.fence_secret.is_empty() && own.fence_secret == next.fence_secret;
            if !(own.is_fenced && is_same_fence) {
                *own = next;
            }
        });
    }

    /// Stops the store, if the secret is still that of its fence.
    pub(crate) fn on_fence_raised(&self, secret: &[u8]) {
        self.change(|own| {
            if own.fence_secret == secret {
                (own.is_closed, own.is_fenced) = (true, true);
            }
        });
    }

    /// Writes the file. Blocks on disk I/O.
    pub(crate) fn save(&self) -> io::Result<()> {
        let role = self.role.borrow().clone();
        self.files.write_message(FILE, &role)
    }

    fn change(&self, change: impl FnOnce(&mut ClusterRole)) {
        self.role.send_if_modified(|own| {
            let before = own.clone();
            change(own);
            self.is_closed.store(own.is_closed, Ordering::Relaxed);
            self.is_fenced.store(own.is_fenced, Ordering::Relaxed);
            *own != before
        });
    }
}
