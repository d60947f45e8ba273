//! The state of each local region that threads other than its shard may read.
//!
//! The [`directory`] finds a region by id or key. Each entry has the region's [`lease`], [`read_cell`] and
//! [`traffic`]. The [`timeline`] keeps recent events, and [`checksum`] the results of consistency checks.

pub mod checksum;
pub mod directory;
pub mod lease;
pub mod read_cell;
pub mod timeline;
pub mod traffic;
