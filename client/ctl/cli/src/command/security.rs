//! Commands for certificates, users, roles and saved identities.

pub(crate) mod auth;
pub(crate) mod cert;
pub(crate) mod grant;
pub(crate) mod profile;
pub(crate) mod role;
pub(crate) mod user;
