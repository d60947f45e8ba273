//! Starts a connection's calls, and takes their replies.

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use tinykv_types::reply::Reply;
use tokio::time::{Instant, sleep};

use super::{Calls, Connection, FinishedCall};
use crate::cluster::refusal;
use crate::cluster::units::{Attachments, CALL_UNITS_MAX};
use crate::execute::audit::AuditedCall;
use crate::execute::jobs::{ConnectionState, Runner};
use crate::limits::{ABANDONED_READ_TIME_MAX, CONNECTION_BYTES_MAX};
use crate::plan::{Call, Job};

/// The size of a call's replies from which the next call takes fewer commands. A leader stops at twice this
/// size, and would read or lock the keys of the remaining commands in vain.
const LARGE_BATCH_BYTES: usize = 256 << 10;

/// Number of commands that a call may always take.
const BATCH_COMMANDS_MIN: usize = 16;

impl<'a> Connection<'a> {
    /// Answers reads, starts calls and encodes their replies, until the next command has to wait.
    pub(super) fn advance(&mut self, calls: &mut Calls<'a>) {
        loop {
            self.encode();
            if self.answer_leading_reads() {
                continue;
            }
            if self.may_begin()
                && let Some(call) = self.pipeline.begin()
            {
                calls.push(self.start_reserved(call));
            }
            // This registers no waker. The caller polls the calls again before it waits.
            let Some(Some(finished)) = calls.next().now_or_never() else {
                return;
            };
            self.end(finished);
        }
    }

    /// Returns the future of the call that begins with `first`. The caller and the protocol are those of its
    /// commands, because commands that change them are held.
    pub(super) fn start(&self, first: Call) -> BoxFuture<'a, FinishedCall> {
        let (executor, client, link) = (self.executor, self.client, self.link);
        let waiting = self.pipeline.unfinished().iter().map(|it| &it.call);
        let jobs = Job::batch(waiting.take(self.batch_max));
        let Some(job) = jobs.first() else {
            return self.start_alone(first);
        };
        client.set_blocked(matches!(**job, Job::Blocking(_)));
        let read = jobs.iter().all(|job| job.only_reads()).then_some(first);
        let mut runner = Runner {
            executor,
            link,
            caller: self.caller.clone(),
            protocol: self.session.protocol,
            attachments: Attachments::default(),
            libraries: None,
            failure: None,
        };
        let (started, began) = (Instant::now(), executor.client.now());
        Box::pin(async move {
            // The timer comes first, because a busy read can use up the task's budget in every poll.
            let replies = tokio::select! {
                biased;
                refusal = until_abandoned(link), if read.is_some() => vec![refusal],
                replies = runner.run(&jobs) => replies,
            };
            let (finished, tracking) = (&jobs[..replies.len()], &executor.shared.clients.tracking);
            executor.log_if_slow(client, started, || Job::words(finished));
            tracking.on_local_write(|| Job::written_keys(finished));
            let mut outage = None;
            if let Some((error, keys)) = runner.failure {
                outage = executor.find_outage(&error, keys, began).boxed().await;
            }
            FinishedCall {
                is_cut: read.is_some() && replies.len() < jobs.len(),
                replies,
                outage,
                read,
                reservation: None,
            }
        })
    }

    /// Returns the future of a call that is not a job.
    fn start_alone(&self, call: Call) -> BoxFuture<'a, FinishedCall> {
        let (executor, protocol) = (self.executor, self.session.protocol);
        let (client, link, started) = (self.client, self.link, Instant::now());
        let is_read =
            call.point_reads().is_some() || matches!(call, Call::Keys(..) | Call::Scan(_));
        let audited = AuditedCall::begin(&call, &self.caller);
        Box::pin(async move {
            let (began, mut outage) = (executor.client.now(), None);
            let performed = tokio::select! {
                biased;
                refusal = until_abandoned(link), if call.is_long_read() => Ok(refusal),
                performed = executor.perform(call.clone(), protocol) => performed,
            };
            if let Err(error) = &performed {
                outage = executor
                    .find_outage(error, call.needed_keys(), began)
                    .boxed()
                    .await;
            }
            let reply = performed.unwrap_or_else(refusal::from_unit_error);
            let tracking = &executor.shared.clients.tracking;
            audited.end(&call, &reply);
            executor.log_if_slow(client, started, || call.words());
            tracking.on_local_write(|| call.written_keys());
            if matches!((&call, &reply), (Call::Track, Reply::Error(_))) {
                tracking.remove(client.id);
            }
            FinishedCall {
                replies: vec![reply],
                is_cut: false,
                outage,
                read: is_read.then_some(call),
                reservation: None,
            }
        })
    }

    pub(super) fn end(&mut self, finished: FinishedCall) {
        self.client.set_blocked(false);
        self.pipeline.end();
        let bytes = finished.replies.iter().map(Reply::size).sum();
        let last = if finished.is_cut || bytes >= LARGE_BATCH_BYTES {
            finished.replies.len()
        } else {
            self.batch_max
        };
        self.batch_max = (2 * last).clamp(BATCH_COMMANDS_MIN, CALL_UNITS_MAX);
        if !self.keep_replies(&finished, bytes) {
            return self.deferred.require_call();
        }
        self.deferred.reset();
        if finished.replies.is_empty() {
            self.reading = false;
            return self.pipeline.abandon();
        }
        for reply in finished.replies {
            let call = &self.pipeline.unfinished()[0].call;
            self.executor.metrics.on_read(call, &reply);
            self.pipeline.answer_first(reply);
        }
        if let Some(outage) = finished.outage {
            self.pipeline
                .fail_waiting(&outage.error, |call| outage.affects(call));
        }
    }

    /// Returns whether the limits allow a call. One whose reply is due next may always start.
    fn may_begin(&self) -> bool {
        // The commands that are planned after a yield should share the call.
        if self.must_yield || self.deferred.is_waiting() || self.pipeline.unfinished().is_empty() {
            false
        } else if self.out.is_empty() {
            !self.pipeline.has_answer()
        } else {
            self.pending_bytes() < CONNECTION_BYTES_MAX
                && !self.large.has_postponed()
                && self.has_memory()
        }
    }
}

/// Waits until the client has probably left, and returns the reply to its unfinished read.
async fn until_abandoned(link: &ConnectionState) -> Reply {
    link.closing.requested().await;
    // The timer is boxed, because the future of every call has room for this one.
    Box::pin(sleep(ABANDONED_READ_TIME_MAX)).await;
    Reply::coded_error("TRYAGAIN the read was given up; keep the connection open until its reply")
}
