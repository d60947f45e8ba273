//! Answers a connection's short reads from this store's replicas.
//!
//! A leader answers while the command is parsed. A follower defers the read and all that follow it, asks
//! once whether its replicas are up to date, and then answers them in order. Any other command needs a
//! trip to a leader anyway, so it turns the deferred reads into ordinary calls.

use std::collections::VecDeque;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tinykv_types::reply::Reply;

use super::Connection;
use super::pipeline::SequenceNumber;
use super::read_order::ReadOrder;
use crate::execute::local::{self, Freshness, WouldWait};
use crate::limits::{CONNECTION_BYTES_MAX, CONNECTION_BYTES_MIN};
use crate::plan::Call;

/// The number of confirmations that cost about as much as an ordinary call across regions.
const CONFIRMATIONS_MAX: usize = 8;

/// The reads that wait for a confirmation. The pipeline's limits bound them.
#[derive(Default)]
pub(super) struct DeferredReads<'a> {
    reads: VecDeque<DeferredRead>,
    confirmation: Option<Confirmation<'a>>,
    /// The number of consecutive confirmations that have answered only some of their reads.
    interruptions: usize,
}

struct DeferredRead {
    number: SequenceNumber,
    home: Bytes,
    call: Call,
    /// The connection's setting when the read was parsed.
    freshness: Freshness,
}

/// A confirmation in progress.
struct Confirmation<'a> {
    confirmed: BoxFuture<'a, Freshness>,
    /// The number of reads that had arrived when it began.
    count: usize,
    /// `None` if the reads include no job, and may take effect in any order.
    order: Option<ReadOrder>,
}

impl<'a> Connection<'a> {
    /// Answers an authorized call at once, defers it, or queues it. `size` is the memory of its words.
    pub(super) fn submit(&mut self, call: Call, size: usize) {
        if self.may_read_locally(&call)
            && let Some(home) = local::home_key(&call)
        {
            // A stale reply could stay in the client's cache after its invalidation.
            let freshness = match self.session.staleness_max {
                bound if bound.is_zero() || self.session.tracking.is_some() => Freshness::Latest,
                bound => Freshness::Within(bound),
            };
            let outcome = if self.deferred.reads.is_empty() {
                self.read_at_once(&home, &call, freshness)
            } else {
                Err(WouldWait::Unconfirmed)
            };
            match outcome {
                Ok(reply) => {
                    self.count_read(&call, &reply);
                    return self.pipeline.push_answer(reply, None);
                }
                Err(WouldWait::Unconfirmed) => {
                    let number = self.pipeline.push_deferred(size);
                    return self.deferred.reads.push_back(DeferredRead {
                        number,
                        home,
                        call,
                        freshness,
                    });
                }
                Err(WouldWait::NeedsCall) => {}
            }
        }
        self.queue_deferred_reads();
        self.pipeline.push_call(call, size);
    }

    /// Starts or continues a confirmation. Returns `Ready` if deferred reads were answered or queued.
    pub(super) fn poll_deferred_reads(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.deferred.reads.is_empty() {
            return Poll::Pending;
        }
        if self.deferred.confirmation.is_none() {
            self.deferred.confirmation = self.start_confirmation();
        }
        let mut confirms_again = false;
        if let Some(confirmation) = &mut self.deferred.confirmation {
            let confirmed = ready!(confirmation.confirmed.poll_unpin(context));
            let (count, order) = (confirmation.count, confirmation.order.take());
            self.deferred.confirmation = None;
            confirms_again = self.on_confirmed(confirmed, count, order);
        }
        if !confirms_again {
            self.queue_deferred_reads();
        }
        Poll::Ready(())
    }

    /// Returns whether a read would overtake no command that it must follow.
    fn may_read_locally(&self, call: &Call) -> bool {
        // Only calls are timed.
        let is_logged = self.executor.shared.clients.slow_log.threshold_us() == 0;
        !is_logged
            && match call.point_reads() {
                Some(keys) => self.pipeline.is_free(keys),
                None => !self.pipeline.has_calls(),
            }
    }

    /// Returns `None` if ordinary calls are needed or faster.
    fn start_confirmation(&self) -> Option<Confirmation<'a>> {
        let (local, reads) = (&self.executor.local, &self.deferred.reads);
        let has_job = reads.iter().any(|it| matches!(it.call, Call::Job(_)));
        let (mut order, mut keys) = (ReadOrder::default(), Vec::new());
        let (mut last, mut runs) = (None, 0);
        for read in reads {
            let position = local.position(&read.home)?;
            if last.replace(position.region) != Some(position.region) {
                runs += 1;
                keys.extend(order.add(position).then(|| read.home.clone()));
            }
        }
        // While the regions keep changing, each run needs its own confirmation.
        (self.deferred.interruptions.min(runs) <= CONFIRMATIONS_MAX).then(|| Confirmation {
            order: has_job.then_some(order),
            confirmed: local.confirm(keys),
            count: reads.len(),
        })
    }

    /// Answers the leading reads. Returns whether the others should wait for another confirmation.
    fn on_confirmed(
        &mut self,
        confirmed: Freshness,
        count: usize,
        mut order: Option<ReadOrder>,
    ) -> bool {
        let answered = (0..count)
            .take_while(|_| self.answer_next(confirmed, order.as_mut()).is_ok())
            .count();
        self.deferred.interruptions = if answered < count {
            self.deferred.interruptions + 1
        } else {
            0
        };
        while let Some(next) = self.deferred.reads.front() {
            if let Err(reason) = self.answer_next(next.freshness, None) {
                return reason == WouldWait::Unconfirmed && answered > 0;
            }
        }
        false
    }

    fn answer_next(
        &mut self,
        freshness: Freshness,
        order: Option<&mut ReadOrder>,
    ) -> Result<(), WouldWait> {
        let DeferredRead { home, call, .. } = &self.deferred.reads[0];
        let reply = self.read_at_once(home, call, freshness)?;
        if let Some(order) = order
            && !self
                .executor
                .local
                .position(home)
                .is_some_and(|it| order.accept(it))
        {
            return Err(WouldWait::Unconfirmed);
        }
        let read = self.deferred.reads.pop_front().expect("it was just read");
        self.count_read(&read.call, &reply);
        self.pipeline.answer_deferred(read.number, reply);
        Ok(())
    }

    fn queue_deferred_reads(&mut self) {
        for read in std::mem::take(&mut self.deferred).reads {
            self.pipeline.queue_deferred(read.number, read.call);
        }
    }

    /// Returns the reply to a read, if there is room for another one.
    fn read_at_once(
        &self,
        home: &Bytes,
        call: &Call,
        freshness: Freshness,
    ) -> Result<Reply, WouldWait> {
        let bytes_max = if self.memory.has_room() {
            CONNECTION_BYTES_MAX
        } else {
            CONNECTION_BYTES_MIN
        };
        if self.pending_bytes() >= bytes_max {
            return Err(WouldWait::NeedsCall);
        }
        self.executor
            .read_at_once(home, call, &self.caller, self.session.protocol, freshness)
    }

    fn count_read(&mut self, call: &Call, reply: &Reply) {
        self.reads_at_once += 1;
        self.executor.metrics.on_read(call, reply);
    }
}
