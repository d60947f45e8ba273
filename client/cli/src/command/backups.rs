//! Commands for backups, restores and clones.

pub(crate) mod backup;
pub(crate) mod clone;
mod configuration;
pub(crate) mod restore;
