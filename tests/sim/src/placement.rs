//! The placement group of a simulated cluster. Each member runs the production core on a
//! [`Host`](super::host::Host). The core's tasks are polled after each event, and their syscalls
//! become new events. [`message`] defines the requests and responses.

mod answers;
mod checks;
mod contacts;
mod member;
mod message;
mod platform;
mod search;

use tinykv_raft::GroupId;

pub(super) use contacts::Contacts;
pub(super) use member::{Member, url_of};
pub(super) use message::{Question, Reply, lookup_response, request};
pub(super) use search::{Finding, Listener};

/// The id of the placement members' Raft group.
pub(super) const GROUP: GroupId = GroupId(1);
