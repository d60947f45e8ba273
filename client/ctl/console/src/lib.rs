//! The parts that all commands of `tinykv-ctl` share: flags, credentials, output and exit codes.

pub mod failure;
pub mod global;
pub mod key_kind;
pub mod output;
pub mod private;
pub mod profile;
pub mod progress;
pub mod range;
pub mod signals;
