//! Rust programs that replace all other clients in some seeds. They run the shipped client on the bank's
//! machine, and take `locks`, run serializable transactions on `tables`, or cause a `full_disk`.

mod full_disk;
mod lock_host;
mod locks;
mod tables;

use std::sync::Arc;

use crate::transactions::Net;

/// The workload of a seed's programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Program {
    FullDisk,
    Locks,
    Tables { is_serializable: bool },
}

impl Program {
    /// Runs until the faults are healed and the final state is checked. It uses keys near both `ends` of
    /// the key space.
    ///
    /// # Panics
    /// A guarantee is violated.
    pub(super) async fn run(self, net: Arc<Net>, ends: [String; 2]) {
        match self {
            Program::FullDisk => Box::pin(full_disk::run(net, ends)).await,
            Program::Locks => Box::pin(locks::run(net, ends)).await,
            Program::Tables { is_serializable } => tables::run(net, ends, is_serializable).await,
        }
    }
}
