//! The placement group of a simulated cluster. Each member runs the production core on a
//! [`Host`](super::host::Host). The core's tasks are polled after each event, and their syscalls
//! become new events. [`message`] defines the requests and responses.

mod answers;
mod checks;
mod contacts;
mod generations;
mod member;
mod message;
mod platform;

use tinykv_raft::GroupId;

pub(super) use contacts::Contacts;
pub(super) use generations::Generations;
pub(super) use member::{Member, name_of, url_of};
pub(super) use message::{Question, Reply, lookup_response, request};

/// The id of the placement members' Raft group.
pub(super) const GROUP: GroupId = GroupId(1);
