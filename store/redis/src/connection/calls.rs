//! Starts a connection's calls, and takes their replies.

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use tinykv_types::reply::Reply;
use tokio::time::{Instant, sleep};

use super::pipeline::SequenceNumber;
use super::{Calls, Completion, Connection, FinishedCall};
use crate::cluster::units::Attachments;
use crate::execute::audit::AuditedCall;
use crate::execute::jobs::{ConnectionState, Runner};
use crate::limits::{ABANDONED_READ_TIME_MAX, CALLS_PER_CONNECTION_MAX, CONNECTION_BYTES_MAX};
use crate::plan::{Call, Job};

impl<'a> Connection<'a> {
    /// Starts calls, takes those that have finished and encodes their replies, until all remaining
    /// calls have to wait.
    pub(super) fn advance(&mut self, calls: &mut Calls<'a>) {
        loop {
            self.encode();
            while let Some((number, call)) = self.begin() {
                calls.push(self.start_reserved(number, call));
            }
            let running = self.pipeline.running_count();
            // This registers no waker. The caller polls the calls again before it waits.
            while let Some(Some(finished)) = calls.next().now_or_never() {
                self.end(finished);
            }
            if self.pipeline.running_count() == running {
                return;
            }
        }
    }

    /// Returns the future of a call. The caller and the protocol are those of its command, because
    /// commands that change them are held.
    pub(super) fn start(
        &mut self,
        number: SequenceNumber,
        call: Call,
    ) -> BoxFuture<'a, FinishedCall> {
        let (executor, protocol) = (self.executor, self.session.protocol);
        let (client, link, started) = (self.client, self.link, Instant::now());
        let tracking = &executor.shared.clients.tracking;
        let finish = move |completion, read| FinishedCall {
            number,
            completion,
            read,
            reservation: None,
        };
        let Call::Job(first) = call else {
            let is_read =
                call.point_reads().is_some() || matches!(call, Call::Keys(..) | Call::Scan(_));
            let audited = AuditedCall::begin(&call, &self.caller);
            return async move {
                // The timer comes first, because a busy read can use up the task's budget in every poll.
                let reply = tokio::select! {
                    biased;
                    refusal = until_abandoned(link), if call.is_long_read() => refusal,
                    reply = executor.perform(call.clone(), protocol) => reply,
                };
                audited.end(&call, &reply);
                executor.metrics.on_read(&call, &reply);
                executor.log_if_slow(client, started, || call.words());
                tracking.on_local_write(|| call.written_keys());
                if matches!((&call, &reply), (Call::Track, Reply::Error(_))) {
                    tracking.remove(client.id);
                }
                finish(Completion::Call(reply), is_read.then_some(call))
            }
            .boxed();
        };
        client.set_blocked(matches!(*first, Job::Blocking(_)));
        let jobs = Job::batch(first, self.pipeline.waiting());
        let read = jobs
            .iter()
            .all(|job| job.only_reads())
            .then(|| Call::Job(Arc::clone(&jobs[0])));
        let runner = Runner {
            executor,
            link,
            caller: self.caller.clone(),
            protocol,
            attachments: Attachments::default(),
            libraries: None,
        };
        Box::pin(async move {
            let replies = tokio::select! {
                biased;
                replies = runner.run(&jobs) => replies,
                refusal = until_abandoned(link), if read.is_some() => vec![refusal],
            };
            let finished = &jobs[..replies.len()];
            executor.log_if_slow(client, started, || Job::words(finished));
            tracking.on_local_write(|| Job::written_keys(finished));
            finish(Completion::Jobs(replies), read)
        })
    }

    pub(super) fn end(&mut self, finished: FinishedCall) {
        self.client.set_blocked(false);
        let number = finished.number;
        let Some(completion) = self.keep_replies(finished) else {
            return;
        };
        match completion {
            Completion::Call(reply) => self.pipeline.end(number, reply),
            Completion::Jobs(replies) if replies.is_empty() => {
                self.reading = false;
                self.pipeline.abandon(number);
            }
            Completion::Jobs(replies) => self.pipeline.end_batch(number, replies),
        }
    }

    /// Starts a ready call if the limits allow it. The call whose reply is due next may always
    /// start once nothing else is in flight.
    fn begin(&mut self) -> Option<(SequenceNumber, Call)> {
        let running = self.pipeline.running_count();
        let holds = self.pending_bytes();
        if running == 0 && self.out.is_empty() {
            return self.pipeline.begin_first();
        }
        let within = running < CALLS_PER_CONNECTION_MAX
            && holds < CONNECTION_BYTES_MAX
            && !self.large.has_postponed()
            && self.has_memory();
        if within { self.pipeline.begin() } else { None }
    }
}

/// Waits until the client has probably left, and returns the reply to its unfinished read.
async fn until_abandoned(link: &ConnectionState) -> Reply {
    link.closing.requested().await;
    // The timer is boxed, because the future of every call has room for this one.
    Box::pin(sleep(ABANDONED_READ_TIME_MAX)).await;
    Reply::coded_error("TRYAGAIN the read was given up; keep the connection open until its reply")
}
