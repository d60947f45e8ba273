//! Handles the work that other connections cause for this one.

use std::task::{Context, Poll, ready};

use futures::FutureExt;
use tinykv_access::Grant;
use tinykv_process::security::Denial;
use tokio::time::sleep;

use super::Connection;
use crate::clients::{MONITOR_INTERVAL, Query, Verb};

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
        self.check_identity();
        self.check_tracked_grants();
        true
    }

    /// Ends the connection if its identity is no longer valid (P7). One that never had an identity
    /// is left to the timeout for logins.
    pub(super) fn check_identity(&mut self) {
        if self.unauthenticated_bytes.is_none()
            && !self.is_revoked
            && let Err(denial) = self.caller.check_authenticated()
        {
            self.revoke("connect", denial);
        }
    }

    /// Records a denial, and ends the connection without further output.
    pub(super) fn revoke(&mut self, action: &str, denial: Denial) {
        self.caller.record_denial(action, denial);
        self.is_revoked = true;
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
        match self.caller.check_grant(&Grant::EVERYTHING) {
            Ok(()) => self.pipeline.push_answer(lines, None),
            Err(denial) => self.revoke("monitor", denial),
        }
        Poll::Ready(())
    }
}
