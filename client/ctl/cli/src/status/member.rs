//! A placement member in printable form.

use serde::Serialize;
use tinykv_console::profile::address_from_url;
use tinykv_proto::pdpb;

/// A placement member.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) leader: bool,
    /// `up` or `down`, or `None` if the member was not probed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) state: Option<&'static str>,
}

pub(super) fn member_from_proto(member: &pdpb::Member, leader: u64) -> Member {
    Member {
        id: member.member_id,
        name: member.name.clone(),
        address: member
            .client_urls
            .first()
            .map_or_else(String::new, |url| address_from_url(url)),
        leader: member.member_id == leader,
        state: None,
    }
}
