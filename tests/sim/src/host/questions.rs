//! Carries the questions and answers that confirm reads, as the transport does.

use std::sync::Arc;

use tinykv_node::regions::directory::Directory;
use tinykv_replica::{ReadMessage, StateMachine, StoreId};

use super::Host;
use crate::event::Context;

/// The processes that have `lease-reads = "on"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leases {
    Off,
    /// Every other store and member, as while the setting changes.
    Mixed,
    On,
}

impl Leases {
    /// Returns an empty directory with the setting of this process.
    pub(super) fn directory<S: StateMachine>(self, process: StoreId) -> Arc<Directory> {
        let is_on = self == Leases::On || self == Leases::Mixed && process.0.is_multiple_of(2);
        Arc::new(Directory::new::<S>().with_lease_reads(is_on))
    }
}

impl<S: StateMachine> Host<S> {
    pub(crate) fn send_questions(&self, context: &mut Context) {
        if let Some(running) = &self.running {
            let now = self.local_time(context);
            context.send_read_messages(self.id, running.directory.take_questions(self.life, now));
        }
    }

    /// Repeats the questions of regions that are read with bounded staleness.
    pub(super) fn refresh_followers(&self, context: &mut Context) {
        if let Some(running) = &self.running {
            running.directory.queue_refreshes(self.local_time(context));
        }
        self.send_questions(context);
    }

    pub(super) fn on_read_message(
        &mut self,
        context: &mut Context,
        from: StoreId,
        message: ReadMessage,
    ) {
        let Some(running) = &self.running else {
            return;
        };
        let (now, mut events) = (self.local_time(context), Vec::new());
        let messages = running.directory.on_read_message(
            from,
            message,
            self.life,
            || now,
            |it| events.push(it),
        );
        context.send_read_messages(self.id, messages);
        for event in events {
            self.post(context, event);
        }
    }
}
