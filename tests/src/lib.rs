//! How TinyKV is proved: the simulator, the linearizability checker, clusters of real processes.

#[cfg(feature = "mutants")]
pub mod bank;
pub mod chaos;
pub use tinykv_checker as checker;
pub mod cluster;
#[cfg(feature = "compare")]
pub mod compare;
pub mod instructions;
mod isolation;
pub mod ledger;
pub mod program;
pub mod sim;

/// For the ledger: a program may be older than what is checked out where it runs.
const BUILT_FROM: Option<&str> = Some(tinykv_node::settings::COMMIT);
