//! Parses a connection's bytes into commands, with size limits and no I/O. Replies are encoded by
//! [`tinykv_types::reply`].

mod inline;
pub(crate) mod parser;
