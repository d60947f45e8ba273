//! Resolves the addresses and expected identities of the other members for the transport.

use std::sync::Arc;

use futures::future::BoxFuture;
use tinykv_node::transport::{Destination, Resolver};
use tinykv_raft::PeerId;
use tinykv_replica::StoreId;
use tinykv_tls::Credentials;

use super::known::{KnownMembers, ListedMember};
use crate::config::InitialCluster;
use crate::machine::SharedState;

/// Resolves the other members. Addresses come from the configuration or from `member add`. Removed
/// members are included while they have a peer that must learn of the removal. Identities come from
/// the first contact and from registration. The transport neither accepts messages from nor sends
/// them to any other identity (D9, M12).
///
/// A member that was down while others joined may be contacted only by members unknown to it. An
/// unknown member's self-introduction is therefore trusted until a better source is available. Such
/// a member must belong to the group, or it would not have this member's address.
pub struct MemberResolver {
    /// The members known at startup.
    pub cluster: InitialCluster,
    /// The members that this one has contacted or learned about.
    pub known_members: Arc<KnownMembers>,
    /// The replicated state as applied on this member.
    pub state: SharedState,
    /// The certificates of this member.
    pub credentials: Credentials,
}

impl MemberResolver {
    /// Returns a member's address and expected identity, if they are known.
    pub fn destination(&self, id: PeerId) -> Option<Destination> {
        let state = self.state.read();
        let registered = state.registered_member(id);
        let start_number = registered.map(|record| record.start_number);
        let process = registered.map_or(0, |record| record.process);
        let mut members = self.cluster.members().iter();
        if let Some(member) = members.find(|member| member.id == id) {
            return Some(Destination {
                address: member.address.clone(),
                incarnation: self.known_members.incarnation(id),
                start_number,
                process,
            });
        }
        let of_state = registered.map(|record| {
            let listed = self.cluster.listed_address(id, &record.name);
            (listed.unwrap_or(&record.url).to_owned(), record.incarnation)
        });
        let told = || self.known_members.listed_member(id);
        let (url, incarnation) = of_state.or_else(|| {
            let named = told()?;
            Some((named.url, named.incarnation))
        })?;
        Some(Destination {
            address: url.trim_start_matches("http://").to_owned(),
            incarnation: Some(incarnation),
            start_number,
            process,
        })
    }
}

impl Resolver for MemberResolver {
    fn resolve(&self, store: StoreId) -> BoxFuture<'_, Option<Destination>> {
        Box::pin(std::future::ready(self.destination(PeerId(store.0))))
    }

    fn credentials(&self) -> Credentials {
        self.credentials.clone()
    }

    fn own_address(&self) -> String {
        self.cluster.own_member().address.clone()
    }

    fn on_address_announced(&self, store: StoreId, destination: Destination) {
        let is_unknown = self.destination(PeerId(store.0)).is_none();
        let Some(incarnation) = destination.incarnation.filter(|_| is_unknown) else {
            return;
        };
        let url = format!("http://{}", destination.address);
        tracing::info!("member {store} introduces itself: it is reached at {url}");
        let named = ListedMember { url, incarnation };
        self.known_members.on_introduction(PeerId(store.0), named);
    }
}
