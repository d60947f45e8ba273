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
//! A call that finds the [queue](calls) full backs off. A request over [`REQUEST_BYTES_MAX`] is sent as a
//! unary call, so that it does not delay small ones.

mod calls;

use std::future::{pending, poll_fn};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, stream};
use parking_lot::Mutex;
use prost::Message;
use tinykv_proto::batch::{self, Responses};
use tinykv_proto::tikvpb::BatchCommandsEmptyResponse;
use tinykv_tls::Channel;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::client::Grpc;
use tonic::{Code, Status, Streaming};

use super::connections::{LastReceived, root_cause};
use super::rpc::RESPONSE_BYTES_MAX;
use crate::retry::Failure;
use calls::Calls;

/// Maximum size of a request on the stream, in bytes.
pub(super) const REQUEST_BYTES_MAX: usize = 64 << 10;

/// The kind of the no-op command.
const EMPTY: u32 = 255;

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
    calls: Arc<Mutex<Calls>>,
    /// Whether the store accepts Redis commands on the stream.
    serves_units: bool,
    /// Whether the store accepts locking commands, stored reads and validations on the stream.
    serves_stamps: bool,
    /// The task that reads responses.
    _reader: JoinSet<()>,
}

/// Ends a stream when it is dropped, also if that is because its runtime has stopped.
struct EndGuard {
    calls: Arc<Mutex<Calls>>,
    cause: String,
}

/// Cancels a call when it is dropped.
struct CallGuard<'a> {
    calls: &'a Mutex<Calls>,
    /// `None` before the request is queued, and after the call has ended.
    id: Option<u64>,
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
            State::Open(stream) if stream.calls.lock().is_open() => return Some(stream.clone()),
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
        let mut stream = OpenStream {
            calls: Arc::default(),
            serves_units: false,
            serves_stamps: false,
            _reader: JoinSet::new(),
        };
        let opened = async {
            let calls = Arc::clone(&stream.calls);
            let guard = EndGuard {
                calls: Arc::clone(&calls),
                cause: "the stream ended".to_owned(),
            };
            let client = Grpc::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
            let requests = stream::poll_fn(move |context| calls.lock().poll_take(context.waker()));
            let (responses, mut reader) = (batch::open(client, requests).await?, JoinSet::new());
            reader.spawn(read_responses(responses, guard, owner, last_received));
            Ok::<_, Status>(reader)
        };
        let nothing = |id, buffer: &mut _| batch::begin_call(buffer, id, EMPTY, 0);
        let (reader, answered) = tokio::join!(opened, stream.call(nothing, pending()));
        stream._reader = reader?;
        let answer = answered.ok().and_then(|it| batch::unwrap_call(it, EMPTY));
        let answer = answer.ok_or_else(|| Status::unavailable("the stream gave no answer"))?;
        let served = BatchCommandsEmptyResponse::decode(answer).unwrap_or_default();
        (stream.serves_units, stream.serves_stamps) = (served.serves_units, served.serves_stamps);
        Ok(stream)
    }

    pub(super) fn serves_units(&self) -> bool {
        self.serves_units
    }

    pub(super) fn serves_stamps(&self) -> bool {
        self.serves_stamps
    }

    /// Sends the request that `encode` appends, given its id, and waits for the encoded response until
    /// `give_up` resolves. Dropping the future cancels the request.
    pub(super) fn call(
        &self,
        mut encode: impl FnMut(u64, &mut Vec<u8>),
        mut give_up: impl Future<Output = Failure> + Unpin,
    ) -> impl Future<Output = Result<Bytes, StreamError>> {
        let mut guard = CallGuard {
            calls: &self.calls,
            id: None,
        };
        poll_fn(move |context| {
            if let Some(id) = guard.id {
                if let Poll::Ready(result) = guard.calls.lock().poll_result(id, context.waker()) {
                    guard.id = None;
                    return Poll::Ready(result);
                }
            } else {
                let pushed = guard
                    .calls
                    .lock()
                    .push(context.waker().clone(), &mut encode);
                let (id, writer) = pushed.ok_or(StreamError::NotTaken)?;
                guard.id = Some(id);
                writer.into_iter().for_each(Waker::wake);
            }
            let failure = ready!(give_up.poll_unpin(context));
            Poll::Ready(Err(if guard.cancel() {
                StreamError::Silent(failure)
            } else {
                StreamError::NotTaken
            }))
        })
    }
}

impl CallGuard<'_> {
    /// Returns whether the request was taken.
    fn cancel(&mut self) -> bool {
        self.id
            .take()
            .is_some_and(|id| self.calls.lock().remove(id))
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        let waiting = self.calls.lock().end(&self.cause);
        waiting.into_iter().for_each(Waker::wake);
    }
}

/// Delivers responses until the stream ends.
async fn read_responses(
    mut messages: Streaming<Bytes>,
    mut guard: EndGuard,
    owner: Weak<BatchStream>,
    last_received: LastReceived,
) {
    let (mut responses, mut callers) = (Responses::default(), Vec::new());
    guard.cause = loop {
        let message = match messages.message().await {
            Ok(Some(message)) => message,
            Ok(None) => break "the store ended the stream".to_owned(),
            Err(status) => match std::error::Error::source(&status) {
                Some(source) => break root_cause(source),
                None => break format!("{:?}: {}", status.code(), status.message()),
            },
        };
        last_received.touch();
        if let Err(error) = responses.merge(message) {
            break error.to_string();
        }
        if std::mem::take(&mut responses.is_closing)
            && let Some(owner) = owner.upgrade()
        {
            owner.close();
        }
        let (mut calls, answers) = (
            guard.calls.lock(),
            responses.ids.drain(..).zip(responses.calls.drain(..)),
        );
        callers.extend(answers.filter_map(|(id, response)| calls.on_response(id, response)));
        drop(calls);
        callers.drain(..).for_each(Waker::wake);
    };
}
