//! Commands that check a cluster and explain its decisions.

pub(crate) mod check;
pub(crate) mod doctor;
pub(crate) mod explain;
pub(crate) mod status;
pub(crate) mod timeline;
pub(crate) mod verify;
