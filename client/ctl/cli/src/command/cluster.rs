//! Commands that show and change regions, stores, members and settings.

pub(crate) mod config;
pub(crate) mod drain;
pub(crate) mod evict;
mod give_up;
pub(crate) mod keep;
mod key_file;
pub(crate) mod label;
pub(crate) mod log_level;
pub(crate) mod member;
pub(crate) mod membership;
pub(crate) mod operate;
pub(crate) mod operator;
mod pins;
mod rebuild;
pub(crate) mod recover;
pub(crate) mod region;
pub(crate) mod rule;
pub(crate) mod scatter;
pub(crate) mod simulate;
mod split;
pub(crate) mod store;
pub(crate) mod wait;
