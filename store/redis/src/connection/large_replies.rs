//! Bounds the memory of large replies that clients have not read yet.
//!
//! A reply's size is known only when it arrives. If there is no room for the reply to a read, it is dropped.
//! The read runs again once it is the connection's next reply and has reserved that size. The reply to a write
//! cannot be produced again, so it is always kept.
//!
//! A client that stops reading a large reply is disconnected when others need the memory.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tinykv_process::memory::{MemoryPool, Reservation, UNRESERVED_BYTES_MAX};
use tinykv_types::reply::Reply;
use tokio::time::{Instant, timeout};

use super::pipeline::SequenceNumber;
use super::{Completion, Connection, FinishedCall};
use crate::limits::{CONNECTION_BYTES_MAX, MEMORY_WAIT_MAX};
use crate::plan::Call;

/// Time without progress after which a client is disconnected if reads wait for memory.
const STALL_TIME_MAX: Duration = Duration::from_secs(2);

/// The same if the replies to writes have overdrawn the memory, and the interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The large replies of one connection.
#[derive(Debug)]
pub(super) struct LargeReplies {
    reservation: Reservation,
    /// The reads whose replies were dropped, with the size of each.
    postponed: BTreeMap<SequenceNumber, usize>,
    /// The time since which the socket has taken nothing.
    pub(super) stalled_since: Option<Instant>,
}

impl LargeReplies {
    pub(super) fn new(pool: &MemoryPool) -> LargeReplies {
        LargeReplies {
            reservation: pool.charge(0),
            postponed: BTreeMap::new(),
            stalled_since: None,
        }
    }

    /// Returns whether a read waits for memory. Calls then start one at a time.
    pub(super) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }
}

impl<'a> Connection<'a> {
    /// Returns the future of a call. A postponed read first waits for its memory.
    pub(super) fn start_reserved(
        &mut self,
        number: SequenceNumber,
        call: Call,
    ) -> BoxFuture<'a, FinishedCall> {
        let (running, pool) = (self.start(number, call), &self.memory.replies);
        let Some(bytes) = self.large.postponed.remove(&number) else {
            return running;
        };
        // The connection's later replies are freed only after this one, so it must not wait for them.
        let may_wait = self.large.reservation.bytes() == 0;
        let reserved = async move {
            let reservation = if may_wait {
                timeout(MEMORY_WAIT_MAX, pool.reserve(bytes)).await.ok()
            } else {
                Some(pool.charge(bytes))
            };
            let completion = match reservation {
                Some(_) => running.await.completion,
                None => Completion::Call(Reply::coded_error(
                    "TRYAGAIN the unread replies of all connections together take too much memory",
                )),
            };
            FinishedCall {
                number,
                completion,
                read: None,
                _reservation: reservation,
            }
        };
        reserved.boxed()
    }

    /// Reserves memory for a call's replies. Returns `None` if the call was postponed instead.
    pub(super) fn keep_replies(&mut self, finished: FinishedCall) -> Option<Completion> {
        let bytes = match &finished.completion {
            Completion::Call(reply) => reply.size(),
            Completion::Jobs(replies) => replies.iter().map(Reply::size).sum(),
        };
        let total = self.large.reservation.bytes() + bytes;
        match finished.read {
            _ if bytes <= UNRESERVED_BYTES_MAX => {}
            Some(read) if !self.large.reservation.try_grow_to(total) => {
                self.large.postponed.insert(finished.number, bytes);
                self.pipeline.postpone(finished.number, read, bytes);
                return None;
            }
            _ => self.large.reservation.resize(total),
        }
        Some(finished.completion)
    }

    /// Releases the memory of the replies that were sent.
    pub(super) fn release_sent_replies(&mut self) {
        // The buffer of a partly sent reply is freed only at its end.
        if self.large.reservation.bytes() > 0 && self.out.len() < CONNECTION_BYTES_MAX {
            let unsent = Some(self.pipeline.bytes() + self.out.len())
                .filter(|it| *it > UNRESERVED_BYTES_MAX);
            let bytes = self.large.reservation.bytes().min(unsent.unwrap_or(0));
            self.large.reservation.resize(bytes);
        }
    }

    /// Returns the time at which to call [`Connection::stalls_others`], if a large reply is being sent.
    pub(super) fn next_stall_check(&self) -> Option<Instant> {
        (self.large.reservation.bytes() > 0 && self.has_output())
            .then(|| Instant::now() + CHECK_INTERVAL)
    }

    /// Returns whether the client has stopped reading while other connections need its memory.
    pub(super) fn stalls_others(&mut self) -> bool {
        let (pool, own) = (&self.memory.replies, self.large.reservation.bytes());
        let stalled_for = self
            .large
            .stalled_since
            .get_or_insert_with(Instant::now)
            .elapsed();
        (stalled_for >= STALL_TIME_MAX && pool.has_waiters())
            || (stalled_for >= CHECK_INTERVAL && pool.used() - own > 2 * pool.capacity())
    }
}
