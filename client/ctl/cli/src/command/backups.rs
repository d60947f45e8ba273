//! Commands for backups, archives, restores, standbys and clones.

pub(crate) mod archive;
pub(crate) mod backup;
pub(crate) mod clone;
mod configuration;
mod encryption;
mod orders;
mod past;
pub(crate) mod restore;
pub(crate) mod standby;
