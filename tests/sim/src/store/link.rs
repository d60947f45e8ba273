//! A store's connection to placement.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tinykv_proto::pdpb;
use tinykv_replica::StoreId;
use tinykv_store::context::platform::Orders;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::super::placement::Contacts;

/// The interval between requests for placement's member list.
const CONTACTS_INTERVAL: Duration = Duration::from_secs(1);

/// A store's connection state. It survives restarts, because a real process finds the members in
/// its settings.
pub(super) struct Link(Mutex<State>);

struct State {
    contacts: Contacts,
    /// The time of the next request for the member list.
    contacts_due: Duration,
    /// The region heartbeat stream: the member at its other end, and the channel for incoming
    /// orders.
    stream: Option<(
        StoreId,
        mpsc::UnboundedSender<Result<pdpb::RegionHeartbeatResponse, Status>>,
    )>,
}

impl State {
    /// Closes the stream unless it is connected to the presumed leader.
    fn close_stale_stream(&mut self) {
        let believed = self.contacts.presumed_leader();
        self.stream.take_if(|(member, _)| Some(*member) != believed);
    }
}

impl Link {
    pub(super) fn new(contacts: Contacts) -> Link {
        Link(Mutex::new(State {
            contacts,
            contacts_due: Duration::ZERO,
            stream: None,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the cluster has no placement group.
    pub(super) fn is_empty(&self) -> bool {
        self.lock().contacts.is_empty()
    }

    /// Returns the presumed leader.
    pub(super) fn member(&self) -> Option<StoreId> {
        self.lock().contacts.presumed_leader()
    }

    /// Returns whether the member list is due for a refresh, and if so schedules the next one.
    pub(super) fn is_outdated(&self, now: Duration) -> bool {
        let mut state = self.lock();
        let is_due = state.contacts_due <= now;
        if is_due {
            state.contacts_due = now + CONTACTS_INTERVAL;
        }
        is_due
    }

    pub(super) fn set_members(&self, members: Vec<StoreId>) {
        let mut state = self.lock();
        state.contacts.set_members(members);
        state.close_stale_stream();
    }

    /// Updates the members and the leader from a member's response.
    pub(super) fn on_response(&self, members: &pdpb::GetMembersResponse) {
        let mut state = self.lock();
        state.contacts.on_response(members);
        state.close_stale_stream();
    }

    /// Switches to the next member, because `member` is unresponsive or not the leader.
    pub(super) fn skip_member(&self, member: StoreId) {
        let mut state = self.lock();
        if state.contacts.presumed_leader() == Some(member) {
            state.contacts.switch_to(None);
            state.contacts_due = Duration::ZERO;
        }
        state.close_stale_stream();
    }

    /// Opens the stream of region heartbeats.
    pub(super) fn open(&self, member: StoreId) -> Orders {
        let (orders, stream) = mpsc::unbounded_channel();
        self.lock().stream = Some((member, orders));
        Box::pin(UnboundedReceiverStream::new(stream))
    }

    pub(super) fn on_order(&self, by: StoreId, order: pdpb::RegionHeartbeatResponse) {
        if let Some((member, orders)) = &self.lock().stream
            && *member == by
        {
            let _process_is_gone = orders.send(Ok(order));
        }
    }
}
