//! The connections of a store to placement.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tinykv_proto::pdpb;
use tinykv_replica::StoreId;
use tinykv_store::context::platform::Orders;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::super::placement::Contacts;

/// Time between questions who the members of placement are.
const CONTACTS_INTERVAL: Duration = Duration::from_secs(1);

/// Outlives the process, which finds the members in its settings.
pub(super) struct Link(Mutex<State>);

struct State {
    contacts: Contacts,
    /// When a member is asked next who they are.
    contacts_due: Duration,
    /// The stream of region heartbeats: to whom it leads, and where orders go.
    stream: Option<(
        StoreId,
        mpsc::UnboundedSender<Result<pdpb::RegionHeartbeatResponse, Status>>,
    )>,
}

impl State {
    /// The stream breaks unless it leads to the member that is believed to lead.
    fn follow(&mut self) {
        let believed = self.contacts.believed();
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

    /// Whether there is no placement.
    pub(super) fn is_empty(&self) -> bool {
        self.lock().contacts.is_empty()
    }

    /// The member that is believed to lead.
    pub(super) fn member(&self) -> Option<StoreId> {
        self.lock().contacts.believed()
    }

    /// Whether it is time to ask who the members are.
    pub(super) fn is_outdated(&self, now: Duration) -> bool {
        let mut state = self.lock();
        let is_due = state.contacts_due <= now;
        if is_due {
            state.contacts_due = now + CONTACTS_INTERVAL;
        }
        is_due
    }

    pub(super) fn learn(&self, members: Vec<StoreId>) {
        let mut state = self.lock();
        state.contacts.learn(members);
        state.follow();
    }

    /// A member says who all of them are.
    pub(super) fn hear(&self, members: &pdpb::GetMembersResponse) {
        let mut state = self.lock();
        state.contacts.hear(members);
        state.follow();
    }

    /// This member does not answer, or does not lead: the next one is asked.
    pub(super) fn turn_away(&self, member: StoreId) {
        let mut state = self.lock();
        if state.contacts.believed() == Some(member) {
            state.contacts.turn_to(None);
            state.contacts_due = Duration::ZERO;
        }
        state.follow();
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
