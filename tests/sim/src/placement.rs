//! The placement group of a simulated cluster: the production core of each member on a
//! [`Host`](super::host::Host). Its tasks are polled when something happens, and what they want of the
//! world becomes events. What travels is in [`message`].

mod answers;
mod checks;
mod contacts;
mod member;
mod message;
mod platform;

use tinykv_raft::GroupId;

pub(super) use contacts::Contacts;
pub(super) use member::{Member, url_of};
pub(super) use message::{Question, Reply, located, request};

/// The one group of the members.
pub(super) const GROUP: GroupId = GroupId(1);
