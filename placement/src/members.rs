//! How the members of the placement group find and identify each other.
//!
//! `known` stores the identities of the other members. A process chooses its way to `start`. An empty
//! one learns by `discovery` whether its group exists, enters it by `joining`, and takes part after its
//! `registration`. `resolver` gives the transport the members' addresses, and `clients` calls them
//! outside of Raft.

pub(crate) mod clients;
pub(crate) mod discovery;
pub(crate) mod joining;
pub(crate) mod known;
pub(crate) mod registration;
pub(crate) mod resolver;
pub(crate) mod search;
pub(crate) mod start;
