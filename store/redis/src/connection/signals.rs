//! Handles the work that other connections cause for this one.

use std::task::{Context, Poll, ready};

use futures::FutureExt;
use tokio::time::sleep;

use super::Connection;
use crate::clients::{MONITOR_INTERVAL, Query, Verb};
use crate::execute::access;

impl Connection<'_> {
    /// Waits for a signal or for the lines of `MONITOR`.
    pub(super) fn poll_signals(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.client.register(context.waker());
        if self.take_signals() {
            Poll::Ready(())
        } else if self.session.is_monitor
            && self.reading
            && self.pipeline.len() == 0
            && self.out.is_empty()
        {
            self.poll_monitored(context)
        } else {
            Poll::Pending
        }
    }

    /// Handles the signals that have arrived. Returns whether there were any.
    pub(super) fn take_signals(&mut self) -> bool {
        if !self.client.take_signal() {
            return false;
        }
        self.invalidations.are_possible = true;
        if self.client.is_killed() {
            // A client that kills itself gets its reply, but one that reads nothing is not waited for.
            self.is_revoked |= self.has_output();
            self.reading = false;
            self.link.closing.request();
        }
        true
    }

    fn poll_monitored(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let (executor, id) = (self.executor, self.client.id);
        let next = self.monitored.get_or_insert_with(|| {
            Box::pin(async move {
                sleep(MONITOR_INTERVAL).await;
                executor
                    .query(&Query::with_number(Verb::ReadMonitor, id))
                    .await
            })
        });
        let lines = ready!(next.poll_unpin(context));
        self.monitored = None;
        if access::is_administrator(&self.caller) {
            self.pipeline.push_answer(lines, None)
        } else {
            self.is_revoked = true;
        }
        Poll::Ready(())
    }
}
