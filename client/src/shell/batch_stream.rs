//! Many calls on one stream to a store: TiKV's `BatchCommands`.
//!
//! Each connection has one batch stream. A call that finds it closed opens it in the background,
//! and calls are sent as unary calls in the meantime. The stream is used only after the store has
//! answered a no-op command, so a store without batch streams never receives a real request on one.
//! Requests that queue up under backpressure are sent in one message.
//!
//! A request is *taken* when it is passed to the connection. Until then it is provably unsent, so
//! it can be cancelled, or resent after the stream ends. Afterwards, as with a unary call, only a
//! response reveals its outcome (K2).
//!
//! Limits: the queue holds [`QUEUE_CALLS_MAX`] requests of up to [`REQUEST_BYTES_MAX`] each;
//! further callers wait until their own deadlines. Larger requests are sent as unary calls, so that
//! they do not delay small ones.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::Stream;
use futures::stream::unfold;
use parking_lot::Mutex;
use tinykv_proto::tikvpb::batch_commands_request::Request;
use tinykv_proto::tikvpb::batch_commands_request::request::Cmd as Asked;
use tinykv_proto::tikvpb::batch_commands_response::response::Cmd as Answer;
use tinykv_proto::tikvpb::tikv_client::TikvClient;
use tinykv_proto::tikvpb::{
    BatchCommandsEmptyRequest, BatchCommandsRequest, BatchCommandsResponse,
};
use tinykv_tls::Channel;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status, Streaming};

use super::connections::{LastReceived, root_cause};
use super::rpc::RESPONSE_BYTES_MAX;
use crate::retry::Failure;

/// Maximum size of a request on the stream, in bytes.
pub(super) const REQUEST_BYTES_MAX: usize = 64 << 10;

/// Maximum number of queued requests.
const QUEUE_CALLS_MAX: usize = 1_024;

/// Maximum number of requests in one message.
const BATCH_REQUESTS_MAX: usize = 128;

/// Timeout for opening the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay before reopening after a failed attempt.
const REOPEN_DELAY: Duration = Duration::from_secs(1);

/// The batch stream of a connection.
#[derive(Debug, Default)]
pub(super) struct BatchStream {
    state: Mutex<State>,
    /// Whether the store has announced that it is stopping.
    is_closing: AtomicBool,
}

#[derive(Debug, Default)]
enum State {
    /// No call has needed the stream yet.
    #[default]
    Unused,
    /// This task is waiting for the first response.
    Opening(#[expect(dead_code, reason = "aborts its task when dropped")] JoinSet<()>),
    /// The stream is open.
    Open(Arc<OpenStream>),
    /// The stream could not be opened, or was closed.
    Failed {
        /// The time of the next attempt; `None` if the store is stopping or has no batch streams.
        again_at: Option<Instant>,
    },
}

/// An open stream. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct OpenStream {
    queue: mpsc::Sender<QueuedRequest>,
    waiting: Arc<PendingReplies>,
    next_id: AtomicU64,
    /// Whether the store accepts Redis commands on the stream.
    serves_units: bool,
    /// The task that reads responses.
    _reader: JoinSet<()>,
}

/// A request that was not taken yet.
#[derive(Debug)]
struct QueuedRequest {
    id: u64,
    command: Asked,
    ticket: Arc<Ticket>,
    reply: Reply,
}

/// The channel for a request's response or error.
type Reply = oneshot::Sender<Result<Answer, Arc<str>>>;

/// Resolves the race between the stream taking a request and the caller cancelling it. The first to
/// claim the ticket wins.
#[derive(Debug, Default)]
struct Ticket(AtomicBool);

/// Requests that were taken and await a response.
#[derive(Debug)]
struct PendingReplies {
    /// Reply channels by request ID; `None` once the stream has ended.
    replies: Mutex<Option<BTreeMap<u64, Reply>>>,
}

/// The failure of a request on a stream.
#[derive(Debug)]
pub(super) enum StreamError {
    /// The request was not taken, and never will be.
    NotTaken,
    /// The request was taken, and then the stream ended.
    Lost(Arc<str>),
    /// The request was taken, but no response arrived in time.
    Silent(Failure),
}

impl BatchStream {
    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    /// Gives the stream to no further call, so that it ends with the last of its current ones.
    fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
        self.set_state(State::Unused);
    }

    fn set_state(&self, next: State) {
        let mut state = self.state.lock();
        *state = if self.is_closing() {
            State::Failed { again_at: None }
        } else {
            next
        };
    }

    /// Returns the stream if it is open. Otherwise starts opening it, unless that is in progress or
    /// has failed recently.
    pub(super) fn stream(
        self: &Arc<BatchStream>,
        channel: &Channel,
        last_received: &LastReceived,
    ) -> Option<Arc<OpenStream>> {
        let mut state = self.state.lock();
        match &*state {
            State::Open(stream) if stream.waiting.is_open() => return Some(stream.clone()),
            State::Opening(_) | State::Failed { again_at: None } => return None,
            State::Failed { again_at: Some(at) } if Instant::now() < *at => return None,
            State::Unused | State::Open(_) | State::Failed { .. } => {}
        }
        let (batch_stream, channel, last_received) =
            (Arc::downgrade(self), channel.clone(), last_received.clone());
        let mut opening = JoinSet::new();
        opening.spawn(async move {
            let opened = timeout(
                OPEN_TIMEOUT,
                OpenStream::open(channel, batch_stream.clone(), last_received),
            )
            .await;
            let state = match opened {
                Ok(Ok(stream)) => State::Open(Arc::new(stream)),
                Ok(Err(status)) if status.code() == Code::Unimplemented => {
                    State::Failed { again_at: None }
                }
                Ok(Err(_)) | Err(_) => State::Failed {
                    again_at: Some(Instant::now() + REOPEN_DELAY),
                },
            };
            // Replacing the state aborts this task, so this must be its last step.
            if let Some(batch_stream) = batch_stream.upgrade() {
                batch_stream.set_state(state);
            }
        });
        *state = State::Opening(opening);
        None
    }
}

impl OpenStream {
    /// Opens a stream and waits for the response to a no-op command.
    async fn open(
        channel: Channel,
        owner: Weak<BatchStream>,
        last_received: LastReceived,
    ) -> Result<OpenStream, Status> {
        let (queue, requests) = mpsc::channel(QUEUE_CALLS_MAX);
        let waiting = Arc::new(PendingReplies {
            replies: Mutex::new(Some(BTreeMap::new())),
        });
        let mut stream = OpenStream {
            queue,
            waiting: waiting.clone(),
            next_id: AtomicU64::new(0),
            serves_units: false,
            _reader: JoinSet::new(),
        };
        let mut client = TikvClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let opened = async {
            let answers = client.batch_commands(outgoing_batches(requests, waiting.clone()));
            let mut reader = JoinSet::new();
            match answers.await {
                Ok(answers) => {
                    reader.spawn(read_responses(
                        answers.into_inner(),
                        waiting.clone(),
                        owner,
                        last_received,
                    ));
                    Ok(reader)
                }
                Err(status) => {
                    waiting.end("the stream did not open");
                    Err(status)
                }
            }
        };
        let nothing = Asked::Empty(BatchCommandsEmptyRequest::default());
        let (reader, answered) = tokio::join!(opened, stream.call(nothing, pending()));
        stream._reader = reader?;
        let answer = answered.map_err(|_| Status::unavailable("the stream gave no answer"))?;
        stream.serves_units = matches!(answer, Answer::Empty(it) if it.serves_units);
        Ok(stream)
    }

    pub(super) fn serves_units(&self) -> bool {
        self.serves_units
    }

    /// Sends one request and waits for its response until `give_up` resolves. Dropping the
    /// future cancels the request.
    pub(super) async fn call(
        &self,
        asked: Asked,
        give_up: impl Future<Output = Failure>,
    ) -> Result<Answer, StreamError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (reply, answer) = oneshot::channel();
        let called = CallGuard {
            id,
            ticket: Arc::default(),
            waiting: &self.waiting,
        };
        let queued = QueuedRequest {
            id,
            command: asked,
            ticket: called.ticket.clone(),
            reply,
        };
        let mut give_up = pin!(give_up);
        tokio::select! {
            biased;
            sent = self.queue.send(queued) => sent.map_err(|_| StreamError::NotTaken)?,
            _ = &mut give_up => return Err(StreamError::NotTaken),
        }
        let answered = tokio::select! {
            biased;
            answer = answer => Ok(answer),
            failure = give_up => Err(failure),
        };
        match answered {
            Ok(Ok(Ok(answer))) => Ok(answer),
            Ok(Ok(Err(cause))) => Err(StreamError::Lost(cause)),
            _ if called.ticket.claim() => Err(StreamError::NotTaken),
            Ok(Err(_)) => Err(StreamError::Lost("the stream ended".into())),
            Err(failure) => Err(StreamError::Silent(failure)),
        }
    }
}

/// A guard for a call in progress. Dropping it cancels the call.
struct CallGuard<'a> {
    id: u64,
    ticket: Arc<Ticket>,
    waiting: &'a PendingReplies,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        if !self.ticket.claim() {
            self.waiting.forget(self.id);
        }
    }
}

impl Ticket {
    /// Claims the ticket. Returns false if it was already claimed.
    fn claim(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }
}

impl PendingReplies {
    fn is_open(&self) -> bool {
        self.replies.lock().is_some()
    }

    /// Takes the requests that have not been cancelled. Takes none after the stream has ended.
    fn take(&self, queued: Vec<QueuedRequest>) -> BatchCommandsRequest {
        let mut message = BatchCommandsRequest::default();
        let mut replies = self.replies.lock();
        let Some(replies) = replies.as_mut() else {
            return message;
        };
        for one in queued {
            if one.ticket.claim() {
                replies.insert(one.id, one.reply);
                message.request_ids.push(one.id);
                message.requests.push(Request {
                    cmd: Some(one.command),
                });
            }
        }
        message
    }

    /// Delivers responses to their callers. Responses without a waiting caller are dropped.
    fn deliver(&self, message: BatchCommandsResponse) {
        let mut replies = self.replies.lock();
        let Some(replies) = replies.as_mut() else {
            return;
        };
        for (id, response) in message.request_ids.into_iter().zip(message.responses) {
            if let Some(reply) = replies.remove(&id) {
                let answer = response.cmd.ok_or_else(|| Arc::from("an empty answer"));
                // The caller may just have cancelled the call.
                let _ = reply.send(answer);
            }
        }
    }

    fn forget(&self, id: u64) {
        if let Some(replies) = self.replies.lock().as_mut() {
            replies.remove(&id);
        }
    }

    /// Marks the stream as ended and fails all waiting requests.
    fn end(&self, cause: &str) {
        let cause: Arc<str> = Arc::from(cause);
        for reply in self.replies.lock().take().into_iter().flatten() {
            // The caller may just have cancelled the call.
            let _ = reply.1.send(Err(cause.clone()));
        }
    }
}

/// Returns the stream of outgoing messages. Each poll batches the requests queued so far.
fn outgoing_batches(
    requests: mpsc::Receiver<QueuedRequest>,
    waiting: Arc<PendingReplies>,
) -> impl Stream<Item = BatchCommandsRequest> + Send + 'static {
    unfold((requests, waiting), |(mut requests, waiting)| async move {
        loop {
            let mut queued = Vec::new();
            if requests.recv_many(&mut queued, BATCH_REQUESTS_MAX).await == 0 {
                return None;
            }
            let message = waiting.take(queued);
            if !message.requests.is_empty() {
                return Some((message, (requests, waiting)));
            }
        }
    })
}

/// Delivers responses until the stream ends.
async fn read_responses(
    mut answers: Streaming<BatchCommandsResponse>,
    waiting: Arc<PendingReplies>,
    owner: Weak<BatchStream>,
    last_received: LastReceived,
) {
    let cause = loop {
        match answers.message().await {
            Ok(Some(message)) => {
                last_received.touch();
                if message.is_closing
                    && let Some(owner) = owner.upgrade()
                {
                    owner.close();
                }
                waiting.deliver(message);
            }
            Ok(None) => break "the store ended the stream".to_owned(),
            Err(status) => match std::error::Error::source(&status) {
                Some(source) => break root_cause(source),
                None => break format!("{:?}: {}", status.code(), status.message()),
            },
        }
    };
    waiting.end(&cause);
}
