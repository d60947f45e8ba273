//! Where the transport finds the other members, and who they must be.

use std::sync::Arc;

use futures::future::BoxFuture;
use tinykv_node::transport::{Destination, Resolver};
use tinykv_raft::PeerId;
use tinykv_replica::StoreId;
use tinykv_tls::Credentials;

use crate::config::InitialCluster;
use crate::known_members::{KnownMembers, Named};
use crate::machine::SharedState;

/// Where the other members are: as configured, or as they were added; those that were removed, too, as
/// long as they have a peer that is to be told. Who they are: as they were met,
/// and as they registered; nobody else speaks for them, and nobody else is spoken to (D9, M12).
///
/// One that was away while others came may be met by nobody it knows. So a member that is known from
/// nowhere is taken at its word, until there is a better one: it has a place in the group, or the
/// group would not have told it where this one is.
pub struct MemberResolver {
    /// The members known from the start.
    pub cluster: InitialCluster,
    /// Those that this one met or was told of.
    pub known_members: Arc<KnownMembers>,
    /// The replicated state as applied here.
    pub state: SharedState,
    /// The certificates of this member.
    pub credentials: Credentials,
}

impl MemberResolver {
    /// Where a member is, and who it must be, if that is known.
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
        let of_state = registered.map(|record| (record.url.clone(), record.incarnation));
        let told = || self.known_members.told(id);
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
        self.cluster.own().address.clone()
    }

    fn introduced(&self, store: StoreId, destination: Destination) {
        let Some(incarnation) = destination.incarnation else {
            return;
        };
        let url = format!("http://{}", destination.address);
        tracing::info!("member {store} introduces itself: it is reached at {url}");
        let named = Named { url, incarnation };
        self.known_members.hear_of(PeerId(store.0), named);
    }
}
