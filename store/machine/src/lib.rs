//! The state machine of a region, and reads of its data.
//!
//! * [`space`] maps users' keys to engine keys, and [`limits`] bounds requests.
//! * [`raw`] turns a request on raw keys into a command, and answers raw reads from a snapshot.
//! * [`mvcc`] answers the reads of MVCC transactions from a snapshot.
//! * [`batch`] reads several keys for both, from memory and then from disk.
//! * [`journal`] reads the recorded changes of watched regions, and [`archive`] those for an archive.
//! * [`apply`] executes committed commands, under the driver of `tinykv-replica`.
//!
//! The crate is pure: it uses no file, thread, clock or randomness, and `.ci/check_workspace.py` checks
//! that. The result of a command depends only on state that all replicas share, so replicas that apply
//! the same log hold the same data.

pub mod apply;
pub mod archive;
pub mod batch;
pub mod cost;
pub mod journal;
pub mod limits;
pub mod mvcc;
pub mod probe;
pub mod raw;
pub mod space;
