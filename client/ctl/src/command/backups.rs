//! Commands for backups, restores and clones.

pub(crate) mod backup;
pub(crate) mod clone;
pub(crate) mod restore;
