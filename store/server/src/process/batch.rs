//! `BatchCommands`: many calls on one stream.
//!
//! Every request id gets a response, in any order and grouping. An unsupported call gets an error
//! in a response of the same type. Calls run independently, and responses that are ready at the
//! same time are sent together. The stream is not read while the calls in flight would exceed
//! [`BYTES_MAX`] or [`CALLS_MAX`], or while the client is not consuming responses, so a stream
//! holds at most those limits plus one message. When the client disconnects, reads are dropped and
//! writes finish in separate tasks.
//!
//! Calls start only as fast as the client takes responses, and a stream cannot cancel one. A call that is
//! late behind many others is therefore refused as busy, so that a backlog does not outlast its callers.
//!
//! A stopping store asks the client to close the stream, and keeps answering until it has done so.
//! Closing first would leave the requests on their way undetermined.

mod command;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use prost::Message;
use tinykv_process::server::yield_stream;
use tinykv_proto::tikvpb::batch_commands_request::request::Cmd as Asked;
use tinykv_proto::tikvpb::batch_commands_response::Response;
use tinykv_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use tokio::time::{Instant, sleep_until};
use tonic::{Status, Streaming};

use super::services::Services;
use crate::serve::call::Service;
use crate::serve::read::SHORT_SCAN_KEYS_MAX;
use command::StreamCall;

/// Limit on the bytes of calls in flight on one stream. No further call starts above it.
const BYTES_MAX: usize = 16 << 20;
/// Maximum number of calls in flight on one stream.
const CALLS_MAX: usize = 2048;
/// Fixed cost of a call in bytes, added to its length.
const CALL_OVERHEAD: usize = 512;
/// Assumed size of a response with many pairs, in bytes.
const LARGE_RESPONSE_BYTES: usize = 512 << 10;
/// Maximum number of responses, and approximate maximum bytes, that are sent together.
const GROUP_CALLS_MAX: usize = 256;
const GROUP_BYTES_MAX: usize = 1 << 20;
/// Calls in flight are answered in about `GROUPS` groups of at least `GROUP_CALLS_MIN`, so that the
/// client processes one group while the store produces the next. With a single group, the two would
/// take turns.
const RESPONSE_GROUPS: usize = 4;
const GROUP_CALLS_MIN: usize = 32;

/// Time for which a stopping store reads the stream of a client that does not close it, such as TiKV's.
const CLOSING_TIME_MAX: Duration = Duration::from_secs(1);

/// Receives the next message, first waiting while memory is short.
async fn receive_message(
    services: &Services,
    requests: &mut Streaming<BatchCommandsRequest>,
) -> Result<Option<BatchCommandsRequest>, Status> {
    services.calls().wait_for_memory().await;
    requests.message().await
}

/// One stream of calls.
pub(crate) struct Batch {
    services: Arc<Services>,
    requests: Streaming<BatchCommandsRequest>,
    /// Whether more requests may arrive.
    open: bool,
    /// The time at which a stopping store ceases to read requests.
    closes_at: Option<Instant>,
    /// Whether the last group was full, and should be sent before more work is done.
    is_group_full: bool,
    /// Whether the last group was full after few calls, so that a backlog may be growing.
    has_large_responses: bool,
    /// Calls that were received but not yet started.
    waiting: VecDeque<(u64, Option<Asked>)>,
    /// The time at which the calls in `waiting` were received.
    received_at: Duration,
    running: FuturesUnordered<RunningCall>,
    /// Total cost of the running calls.
    cost: usize,
}

/// A call in flight.
struct RunningCall {
    id: u64,
    cost: usize,
    answer: BoxFuture<'static, Box<Response>>,
}

impl Future for RunningCall {
    type Output = CompletedCall;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<CompletedCall> {
        let (id, cost) = (self.id, self.cost);
        self.answer
            .poll_unpin(context)
            .map(|answer| CompletedCall { id, cost, answer })
    }
}

/// A completed call. Its response is boxed, because it has about a kilobyte and is moved several times.
struct CompletedCall {
    id: u64,
    cost: usize,
    answer: Box<Response>,
}

impl Batch {
    pub(crate) fn new(services: Services, requests: Streaming<BatchCommandsRequest>) -> Batch {
        Batch {
            services: Arc::new(services.for_stream()),
            requests,
            open: true,
            closes_at: None,
            is_group_full: false,
            has_large_responses: false,
            waiting: VecDeque::new(),
            received_at: Duration::ZERO,
            running: FuturesUnordered::new(),
            cost: 0,
        }
    }

    /// Returns the stream of responses, which ends once the client has closed its side and every
    /// call is answered.
    pub(crate) fn into_responses(
        self,
    ) -> impl Stream<Item = Result<BatchCommandsResponse, Status>> {
        futures::stream::unfold(self, async |mut batch| {
            batch.next().await.map(|answers| (answers, batch))
        })
    }

    async fn next(&mut self) -> Option<Result<BatchCommandsResponse, Status>> {
        if std::mem::take(&mut self.is_group_full) {
            // Yield twice: for the encoder to hand over its buffer, and for the connection to write
            // it.
            tokio::task::yield_now().await;
            yield_stream().await;
        }
        let stop = self.services.calls().shared.stop.clone();
        loop {
            match self.closes_at {
                Some(at) => self.open &= Instant::now() < at,
                None if stop.is_requested() => {
                    self.closes_at = Some(Instant::now() + CLOSING_TIME_MAX);
                    return Some(Ok(BatchCommandsResponse {
                        is_closing: true,
                        ..BatchCommandsResponse::default()
                    }));
                }
                None => {}
            }
            self.begin();
            // A call's wait counts from here, so it must not stay in the connection's buffer.
            if self.has_large_responses
                && self.may_receive()
                && let Some(message) =
                    receive_message(&self.services, &mut self.requests).now_or_never()
            {
                if let Err(status) = self.receive(message) {
                    return Some(Err(status));
                }
                continue;
            }
            if !self.open && self.running.is_empty() {
                return None;
            }
            let may_receive = self.may_receive();
            tokio::select! {
                biased;
                Some(done) = self.running.next() => return Some(Ok(self.group_responses(done))),
                message = receive_message(&self.services, &mut self.requests), if may_receive => {
                    if let Err(status) = self.receive(message) {
                        return Some(Err(status));
                    }
                }
                () = stop.requested(), if self.closes_at.is_none() => {}
                Some(()) = OptionFuture::from(self.closes_at.map(sleep_until)), if self.open => {}
            }
        }
    }

    fn may_receive(&self) -> bool {
        self.open && self.waiting.is_empty()
    }

    /// Queues the calls of a message. The end of the stream or an error closes it.
    fn receive(
        &mut self,
        message: Result<Option<BatchCommandsRequest>, Status>,
    ) -> Result<(), Status> {
        self.open = false;
        let Some(message) = message? else {
            return Ok(());
        };
        let (requests, ids) = (message.requests, message.request_ids);
        if requests.len() != ids.len() {
            return Err(Status::invalid_argument(format!(
                "{} requests with {} request ids; each request needs one id",
                requests.len(),
                ids.len()
            )));
        }
        let commands = requests.into_iter().map(|request| request.cmd);
        self.waiting.extend(ids.into_iter().zip(commands));
        (self.open, self.received_at) = (true, self.services.calls().shared.platform.now());
        Ok(())
    }

    /// Starts waiting calls as far as the limits allow. At least one call may always run.
    fn begin(&mut self) {
        while self.running.is_empty() || (self.running.len() < CALLS_MAX && self.cost < BYTES_MAX) {
            let Some((id, asked)) = self.waiting.pop_front() else {
                return;
            };
            let cost = cost(asked.as_ref());
            self.cost += cost;
            let answer = match asked {
                Some(asked) if is_long_scan(&asked) => self.spawn(asked),
                Some(asked) => self.next_call().execute(asked),
                None => std::future::ready(Box::default()).boxed(),
            };
            self.running.push(RunningCall { id, cost, answer });
        }
    }

    fn next_call(&self) -> StreamCall {
        StreamCall {
            services: Arc::clone(&self.services),
            received_at: self.received_at,
            calls_ahead: self.running.len(),
        }
    }

    /// Executes a call in a task of its own, which ends with the returned future. The stream is not polled
    /// while its client reads nothing, and must not keep a slot from other clients meanwhile.
    fn spawn(&self, asked: Asked) -> BoxFuture<'static, Box<Response>> {
        let shared = &self.services.calls().shared;
        let pool = shared.admission.pool().clone();
        let charge = move |answer: Box<Response>| {
            let bytes = answer.encoded_len();
            (answer, pool.charge(bytes))
        };
        let (task, answer) = self.next_call().execute(asked).map(charge).remote_handle();
        shared.platform.spawn("scan", task.boxed());
        answer.map(|(answer, _)| answer).boxed()
    }

    /// Groups `first` with the other responses that are ready.
    fn group_responses(&mut self, first: CompletedCall) -> BatchCommandsResponse {
        let mut group = BatchCommandsResponse::default();
        let calls_max =
            (self.running.len() / RESPONSE_GROUPS).clamp(GROUP_CALLS_MIN, GROUP_CALLS_MAX);
        let expected = calls_max.min(self.running.len() + 1);
        group.responses.reserve_exact(expected);
        group.request_ids.reserve_exact(expected);
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(done) = next {
            self.cost -= done.cost;
            bytes += done.answer.encoded_len();
            group.responses.push(*done.answer);
            group.request_ids.push(done.id);
            if group.responses.len() >= calls_max || bytes >= GROUP_BYTES_MAX {
                self.is_group_full = true;
                break;
            }
            next = self.running.next().now_or_never().flatten();
        }
        self.has_large_responses = bytes >= GROUP_BYTES_MAX;
        group
    }
}

fn is_long_scan(asked: &Asked) -> bool {
    let is_long = |limit: u32| !(1..=SHORT_SCAN_KEYS_MAX).contains(&(limit as usize));
    match asked {
        Asked::RawScan(scan) => is_long(scan.limit),
        Asked::Scan(scan) => is_long(scan.limit),
        other => matches!(other, Asked::RawBatchScan(_)),
    }
}

fn cost(asked: Option<&Asked>) -> usize {
    let answer = match asked {
        Some(
            Asked::RawScan(_)
            | Asked::RawBatchScan(_)
            | Asked::RawBatchGet(_)
            | Asked::Scan(_)
            | Asked::BatchGet(_)
            | Asked::ScanLock(_),
        ) => LARGE_RESPONSE_BYTES,
        _ => 0,
    };
    let bytes = asked.map_or(0, |asked| asked.encoded_len());
    bytes + answer + CALL_OVERHEAD
}
