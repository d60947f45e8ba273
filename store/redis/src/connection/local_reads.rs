//! Answers the reads at the front of a connection's pipeline from this store's replicas.
//!
//! A replica with a lease answers while the command is parsed. Otherwise the read and those that follow it
//! wait for one confirmation that their replicas are up to date.
//!
//! The replicas of two regions lag by different times, so a later read could miss a write that preceded one
//! which an earlier read saw. Reads that find the state of the confirmation's [`Moment`] all take effect then.
//! A read that finds a newer state takes effect later, and only reads of the same replica may follow it.

use std::task::{Context, Poll, ready};

use futures::FutureExt;
use futures::future::BoxFuture;
use tinykv_mutants::{Mutant, planted};
use tinykv_process::memory::UNRESERVED_BYTES_MAX;
use tinykv_types::reply::Reply;

use super::Connection;
use crate::execute::local::{self, Freshness, LocalRead, Moment, RegionVersion, WouldWait};
use crate::limits::{CONNECTION_BYTES_MAX, CONNECTION_BYTES_MIN};
use crate::plan::Call;

/// Number of consecutive confirmations that writes may interrupt. The remaining reads then become a call.
const INTERRUPTIONS_MAX: usize = 2;

/// The progress of the reads at the front of a pipeline.
#[derive(Default)]
pub(super) struct DeferredReads<'a> {
    step: Step<'a>,
    /// The number of consecutive confirmations that writes have interrupted.
    interruptions: usize,
}

/// The next step of the oldest unfinished command.
#[derive(Default)]
enum Step<'a> {
    /// It is tried locally, if it is a short read.
    #[default]
    Read,
    /// A confirmation starts, once all input that has arrived is parsed.
    Confirm,
    /// It waits for this confirmation.
    Wait(Confirmation<'a>),
    /// It becomes an ordinary call.
    Call,
}

/// A confirmation in progress.
struct Confirmation<'a> {
    confirmed: BoxFuture<'a, Freshness>,
    /// The number of reads that it covers.
    count: usize,
    /// `None` if all reads are in one region, and so take effect in order anyway.
    moment: Option<Moment>,
}

impl DeferredReads<'_> {
    /// Returns whether the oldest unfinished command waits for a confirmation.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.step, Step::Confirm | Step::Wait(_))
    }

    /// Keeps the oldest unfinished command from being answered locally.
    pub(super) fn require_call(&mut self) {
        self.step = Step::Call;
    }

    /// Records that a call has answered the oldest commands.
    pub(super) fn reset(&mut self) {
        *self = DeferredReads::default();
    }

    fn on_obstacle(&mut self, reason: WouldWait) {
        self.step = match reason {
            WouldWait::Unconfirmed | WouldWait::Changed => Step::Confirm,
            WouldWait::NeedsCall => Step::Call,
        };
    }
}

impl<'a> Connection<'a> {
    /// Answers an authorized call at once, or queues it. `size` is the memory of its words.
    pub(super) fn submit(&mut self, call: Call, size: usize) {
        // A stale reply could stay in the client's cache after its invalidation.
        let freshness = match self.session.staleness_max {
            bound if bound.is_zero() || self.session.tracking.is_some() => Freshness::Latest,
            bound => Freshness::Within(bound),
        };
        if self.pipeline.unfinished().is_empty() && self.has_room_for_read() {
            match self.read_at_once(&call, freshness) {
                Ok(reply) => {
                    self.reads_at_once += read_count(&call);
                    self.executor.metrics.on_read(&call, &reply);
                    return self.pipeline.push_answer(reply, None);
                }
                Err(reason) => self.deferred.on_obstacle(reason),
            }
        }
        self.pipeline.push_call(call, freshness, size);
    }

    /// Answers the leading reads that need not wait. Returns whether there were any.
    pub(super) fn answer_leading_reads(&mut self) -> bool {
        let before = self.pipeline.unfinished().len();
        while matches!(self.deferred.step, Step::Read)
            && !self.pipeline.is_running()
            && let Some(next) = self.pipeline.unfinished().front()
            && self.has_room_for_read()
        {
            match self.read_at_once(&next.call, next.freshness) {
                Ok(reply) => self.answer_read(reply),
                Err(reason) => self.deferred.on_obstacle(reason),
            }
        }
        self.pipeline.unfinished().len() < before
    }

    /// Starts or continues a confirmation. Returns `Ready` if the connection can advance.
    pub(super) fn poll_deferred_reads(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if matches!(self.deferred.step, Step::Confirm) {
            self.deferred.step = Step::Wait(self.start_confirmation());
        }
        let Step::Wait(confirmation) = &mut self.deferred.step else {
            return Poll::Pending;
        };
        let confirmed = ready!(confirmation.confirmed.poll_unpin(context));
        let (count, moment) = (confirmation.count, confirmation.moment.take());
        let outcome = self.answer_confirmed(confirmed, count, moment.as_ref());
        self.deferred.interruptions += 1;
        match outcome {
            Ok(()) => self.deferred.reset(),
            Err(WouldWait::Changed) if self.deferred.interruptions <= INTERRUPTIONS_MAX => {
                self.deferred.step = Step::Confirm;
            }
            Err(_) => self.deferred.require_call(),
        }
        Poll::Ready(())
    }

    /// Asks for a confirmation of the leading reads.
    fn start_confirmation(&self) -> Confirmation<'a> {
        let local = self.executor.local.as_ref();
        let waiting = self.pipeline.unfinished().iter();
        let (mut keys, mut count) = (Vec::new(), 0);
        for (call, home) in waiting.map_while(|it| Some((&it.call, local::home_key(&it.call)?))) {
            match call.point_reads() {
                Some(several @ [_, _, ..]) => keys.extend_from_slice(several),
                _ => keys.push(home),
            }
            count += 1;
        }
        // The moment comes first, because the confirmation must cover all writes before it.
        let moment = if keys.len() == 1 || local.count_in_region(&keys) == keys.len() {
            keys.truncate(1);
            None
        } else {
            keys.sort_unstable();
            keys = Vec::from_iter(local::parts(local, &keys).map(|part| part[0].clone()));
            Some(Moment::new(local, &keys))
        };
        Confirmation {
            confirmed: local.confirm(keys),
            count,
            moment,
        }
    }

    /// Answers the reads of a confirmation, as far as they take effect in order and there is room.
    fn answer_confirmed(
        &mut self,
        confirmed: Freshness,
        count: usize,
        moment: Option<&Moment>,
    ) -> Result<(), WouldWait> {
        let local = self.executor.local.as_ref();
        // The region of the last read, if that may have taken effect after the moment.
        let mut ahead = None::<RegionVersion>;
        for _ in 0..count {
            if !self.has_room_for_read() {
                break;
            }
            let call = &self.pipeline.unfinished()[0].call;
            let home = local::home_key(call).ok_or(WouldWait::NeedsCall)?;
            let read = LocalRead {
                moment,
                ..self.local_read(confirmed)
            };
            let reply = self.executor.read_at_once(&home, call, &read)?;
            if count > 1 && !planted(Mutant::PipelineUnordered) {
                let keys = call.point_reads().unwrap_or_default();
                let region = local.position(&home).ok_or(WouldWait::Changed)?.region;
                let is_one_region = keys.len() < 2 || local.count_in_region(keys) == keys.len();
                // A read of several regions succeeds only if it has found the state of a moment.
                let is_at_moment =
                    || moment.is_some_and(|it| !is_one_region || it.is_current(local, &home, keys));
                match ahead {
                    None if is_at_moment() => {}
                    None => ahead = Some(region),
                    Some(ahead) if ahead == region && is_one_region => {}
                    Some(_) => return Err(WouldWait::Changed),
                }
            }
            self.answer_read(reply);
        }
        Ok(())
    }

    /// Returns whether the connection may hold another reply.
    fn has_room_for_read(&self) -> bool {
        let bytes_max = if self.memory.has_room() {
            CONNECTION_BYTES_MAX
        } else {
            CONNECTION_BYTES_MIN
        };
        self.pending_bytes() < bytes_max
    }

    fn read_at_once(&self, call: &Call, freshness: Freshness) -> Result<Reply, WouldWait> {
        // Only calls are timed.
        let is_logged = self.executor.shared.clients.slow_log.threshold_us() == 0;
        let home = local::home_key(call).filter(|_| !is_logged);
        let home = home.ok_or(WouldWait::NeedsCall)?;
        self.executor
            .read_at_once(&home, call, &self.local_read(freshness))
    }

    fn local_read(&self, freshness: Freshness) -> LocalRead<'_> {
        LocalRead {
            caller: &self.caller,
            protocol: self.session.protocol,
            freshness,
            moment: None,
            bytes_max: if self.memory.has_room() {
                CONNECTION_BYTES_MAX
            } else {
                UNRESERVED_BYTES_MAX
            },
        }
    }

    /// Records the reply to the oldest unfinished command, which was read locally.
    fn answer_read(&mut self, reply: Reply) {
        let call = &self.pipeline.unfinished()[0].call;
        self.reads_at_once += read_count(call);
        self.executor.metrics.on_read(call, &reply);
        self.pipeline.answer_first(reply);
    }
}

/// Returns the number of reads as which a call counts toward the task's budget.
fn read_count(call: &Call) -> usize {
    /// Number of keys of one command that take about as long as a command.
    const KEYS_PER_READ: usize = 16;
    1 + call.point_reads().map_or(0, |it| it.len() / KEYS_PER_READ)
}
