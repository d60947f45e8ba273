//! Serves one client connection.
//!
//! A single task owns the connection. It reads when there is room, starts the calls that are ready,
//! and writes the replies. All calls of one read are started together, so those for another store
//! share a message, and all replies that are ready leave in one write. If a client does not read
//! its replies, no calls start beyond the connection's limits, and further commands are only [read
//! ahead](read_ahead). An idle connection holds no buffer.

mod commands;
mod read_ahead;
mod subscriptions;

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::{FuturesUnordered, StreamExt};
use tinykv_process::process::Stop;
use tinykv_process::security::{self, Accepted, Denial, STRANGER_TIME_MAX};
use tinykv_tls::Stream;
use tinykv_types::unit::Grants;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::RespServer;
use super::command::{Call, Job, Session, Work};
use super::jobs::{Link, Runner};
use super::limits::{
    CALLS_PER_CONNECTION_MAX, COMMANDS_PER_CONNECTION_MAX, CONNECTION_BYTES_MAX,
    CONNECTION_BYTES_MIN, LAST_BYTES_MAX, LAST_BYTES_TIME_MAX, READ_AHEAD_BYTES_MAX,
    ROOM_LOOK_INTERVAL, ROOM_WAIT_MAX,
};
use super::pipeline::{Number, Pipeline};
use super::pubsub::Subscriber;
use super::reply::{Protocol, Reply};
use super::splitter::Splitter;
use super::units::Attachments;
use commands::Deferred;
use read_ahead::{Input, ReadAhead};

/// Size of the read buffer.
const READ_BYTES: usize = 16 << 10;

/// Maximum number of bytes reserved in advance for the replies of one write.
const WRITE_BYTES_AT_FIRST: usize = 4 << 10;

/// Number of reads answered at once that cost one unit of the task's budget. They never wait, so a
/// long pipeline would otherwise keep other tasks from running.
const READS_PER_BUDGET_UNIT: usize = 4;

/// The calls of a connection that are in flight.
type Calls<'a> = FuturesUnordered<BoxFuture<'a, (Number, Finished)>>;

/// The result of a call.
enum Finished {
    Call(Reply),
    /// See [`Runner::run`].
    Jobs(Vec<Reply>),
}

/// Serves a connection until either side closes it.
pub(super) async fn serve(
    server: Arc<RespServer>,
    accepted: Accepted,
    address: SocketAddr,
    stop: Stop,
) {
    let (link, certified) = (Link::default(), accepted.session.clone());
    let mut calls = Calls::new();
    exchange(
        Connection::new(&server, &certified, &link, address),
        accepted,
        &mut calls,
        stop,
    )
    .await;
    // A unit in flight may commit, and its messages must then be published.
    link.closing.request();
    while calls.next().await.is_some() {}
}

async fn exchange<'a>(
    mut connection: Connection<'a>,
    mut accepted: Accepted,
    calls: &mut Calls<'a>,
    stop: Stop,
) {
    let stream = &mut accepted.stream;
    let mut patience = pin!(sleep(STRANGER_TIME_MAX));
    let (mut verdict, mut greeting) = (None, None);
    let mut stopped = pin!(stop.requested());
    let mut stopping = false;
    loop {
        connection.catch_up();
        connection.advance(calls);
        for _ in 0..std::mem::take(&mut connection.reads_at_once) / READS_PER_BUDGET_UNIT {
            consume_budget().await;
        }
        if connection.is_over() {
            break;
        }
        let (input, decide_at) = connection.next_input();
        let looks = connection.waits_for_room(input);
        let wake_at = decide_at.or_else(|| looks.then(|| Instant::now() + ROOM_LOOK_INTERVAL));
        verdict = verdict.or_else(|| connection.check_login());
        greeting = greeting.or_else(|| connection.greet_stores());
        let is_stranger = connection.stranger_bytes.is_some();
        tokio::select! {
            Some(caller) = OptionFuture::from(verdict.as_mut()) => {
                verdict = None;
                connection.on_login(caller);
            }
            Some(()) = OptionFuture::from(greeting.as_mut()) => greeting = None,
            () = &mut patience, if is_stranger => {
                connection.caller.refused("connect", Denial::Stranger);
                return;
            }
            transferred = poll_fn(|context| connection.transfer(stream, input, context)) => {
                if transferred.is_err() {
                    return;
                }
            }
            Some((number, finished)) = calls.next() => connection.end(number, finished),
            () = &mut stopped, if !stopping => {
                stopping = true;
                connection.reading = false;
                connection.link.closing.request();
            }
            Some(()) = OptionFuture::from(wake_at.map(sleep_until)) => {}
        }
    }
    let (bytes_max, time_max) =
        match connection.ahead.has_overflowed && connection.stranger_bytes.is_none() {
            false => (LAST_BYTES_MAX, LAST_BYTES_TIME_MAX),
            true => (READ_AHEAD_BYTES_MAX, ROOM_WAIT_MAX),
        };
    drop(connection);
    close(stream, bytes_max, time_max).await;
}

/// Shuts down the write side and drains the client's remaining input. Closing a socket with unread
/// bytes would reset it, and the client might lose its last replies. After a pipeline that was too
/// long, the socket buffers can still hold tens of megabytes of it.
async fn close(stream: &mut Stream, bytes_max: usize, time_max: Duration) {
    let drain = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(bytes_max as u64), &mut tokio::io::sink()).await
    };
    // A client that keeps sending is disconnected.
    let _ = timeout(time_max, drain).await;
}

struct Connection<'a> {
    server: &'a RespServer,
    session: Session,
    /// The identity from the client certificate, which `RESET` restores.
    certified: &'a security::Session,
    /// The current identity, whose grants are checked.
    caller: security::Session,
    /// Number of bytes read before authentication, or `None` if the client has authenticated or
    /// does not need to.
    stranger_bytes: Option<usize>,
    /// The login whose secret is being verified. Reading pauses until it completes.
    login: Option<Deferred>,
    /// The command that waits for all earlier replies. Parsing pauses until it has run.
    held: Option<Deferred>,
    link: &'a Link,
    /// Whether a blocking command is running.
    is_blocked: bool,
    subscriber: Subscriber,
    /// The grants against which the subscriptions were last checked.
    checked_grants: Option<Grants>,
    /// Whether the caller has lost the grant for a subscription.
    is_revoked: bool,
    /// Whether the TLS layer has flushed everything written to it.
    is_flushed: bool,
    ahead: ReadAhead,
    splitter: Splitter,
    pipeline: Pipeline,
    /// Encoded replies waiting to be written.
    out: BytesMut,
    /// The protocol version used to encode the next reply.
    protocol: Protocol,
    /// Whether the connection still accepts commands.
    reading: bool,
    /// Number of reads answered at once that are not yet charged to the task's budget.
    reads_at_once: usize,
    /// The number of bytes charged to this connection in the server's total.
    counted: usize,
    /// The time at which the connection began waiting for other connections to free memory.
    waits_since: Option<Instant>,
}

impl<'a> Connection<'a> {
    fn new(
        server: &'a RespServer,
        certified: &'a security::Session,
        link: &'a Link,
        address: SocketAddr,
    ) -> Connection<'a> {
        server.figures.on_open();
        let session = Session {
            id: server.next_id(),
            user: certified.name().map(str::to_owned),
            shared: Arc::clone(&server.shared),
            ..Session::default()
        };
        server.shared.clients.add(&session, address);
        Connection {
            server,
            session,
            certified,
            caller: certified.clone(),
            stranger_bytes: certified.check_known().err().map(|_| 0),
            login: None,
            held: None,
            link,
            is_blocked: false,
            subscriber: server.stores.hub.subscriber(),
            checked_grants: None,
            is_revoked: false,
            is_flushed: true,
            ahead: ReadAhead::default(),
            splitter: Splitter::default(),
            pipeline: Pipeline::default(),
            out: BytesMut::new(),
            protocol: Protocol::default(),
            reading: true,
            reads_at_once: 0,
            counted: 0,
            waits_since: None,
        }
    }

    /// Starts calls, takes those that have finished and encodes their replies, until all remaining
    /// calls have to wait.
    fn advance(&mut self, calls: &mut Calls<'a>) {
        loop {
            self.encode();
            while let Some((number, call)) = self.begin() {
                calls.push(self.start(number, call));
            }
            let running = self.pipeline.running();
            // This registers no waker. The caller polls the calls again before it waits.
            while let Some(Some((number, finished))) = calls.next().now_or_never() {
                self.end(number, finished);
            }
            if self.pipeline.running() == running {
                return;
            }
        }
    }

    /// Returns the future of a call. The caller and the protocol are those of its command, because
    /// commands that change them are held.
    fn start(&mut self, number: Number, call: Call) -> BoxFuture<'a, (Number, Finished)> {
        let (server, protocol) = (self.server, self.session.protocol);
        let Call::Job(first) = call else {
            return async move { (number, Finished::Call(server.perform(call, protocol).await)) }
                .boxed();
        };
        self.is_blocked = matches!(first.work, Work::Blocking(_));
        let jobs = Job::batch(first, self.pipeline.waiting());
        let runner = Runner {
            server,
            link: self.link,
            caller: self.caller.clone(),
            protocol,
            attachments: Attachments::default(),
        };
        runner
            .run(jobs)
            .map(move |replies| (number, Finished::Jobs(replies)))
            .boxed()
    }

    fn end(&mut self, number: Number, finished: Finished) {
        self.is_blocked = false;
        match finished {
            Finished::Call(reply) => self.pipeline.end(number, reply),
            Finished::Jobs(replies) if replies.is_empty() => {
                self.reading = false;
                self.pipeline.abandon(number);
            }
            Finished::Jobs(replies) => self.pipeline.end_batch(number, replies),
        }
    }

    /// Starts a ready call if the limits allow it. The call whose reply is due next may always
    /// start once nothing else is in flight.
    fn begin(&mut self) -> Option<(Number, Call)> {
        let running = self.pipeline.running();
        let holds = self.pending_bytes();
        if running == 0 && self.out.is_empty() {
            return self.pipeline.begin_first();
        }
        let within =
            running < CALLS_PER_CONNECTION_MAX && holds < CONNECTION_BYTES_MAX && self.has_room();
        if within { self.pipeline.begin() } else { None }
    }

    /// Returns the memory of the pending commands and their replies, including the expected ones.
    fn pending_bytes(&self) -> usize {
        self.pipeline.bytes() + self.pipeline.expected_bytes() + self.out.len()
    }

    /// Encodes the replies that are ready to be sent.
    fn encode(&mut self) {
        self.drain_pushes();
        while self.out.len() < CONNECTION_BYTES_MAX && self.subscriber.may_reply() {
            let Some(answer) = self.pipeline.next_answer() else {
                break;
            };
            match &answer.reply {
                Reply::Error(text) | Reply::Refused(text) => self.server.figures.on_error(text),
                Reply::Encoded(bytes) if bytes.starts_with(b"-") => {
                    self.server.figures.on_error("ERR")
                }
                _ => {}
            }
            if self.out.capacity() == 0 {
                let expected = answer.reply.size() + self.pipeline.bytes();
                self.out.reserve(expected.min(WRITE_BYTES_AT_FIRST));
            }
            self.protocol = answer.speak.unwrap_or(self.protocol);
            answer.reply.encode(self.protocol, &mut self.out);
        }
        self.count();
    }

    /// Returns whether reading has stopped and all replies have been sent.
    fn is_over(&self) -> bool {
        !self.reading && self.pipeline.len() == 0 && self.out.is_empty() && self.is_flushed
    }

    /// Returns whether replies are waiting to be written to the socket.
    fn has_output(&self) -> bool {
        !self.out.is_empty() || !self.is_flushed
    }

    /// Returns whether a parsed command keeps further ones from being parsed.
    fn is_paused(&self) -> bool {
        self.login.is_some() || self.held.is_some()
    }

    /// Returns whether the per-connection limits allow another command.
    fn takes_more(&self) -> bool {
        self.reading
            && !self.is_paused()
            && self.pipeline.len() < COMMANDS_PER_CONNECTION_MAX
            && self.pipeline.bytes() + self.out.len() < CONNECTION_BYTES_MAX
    }

    /// Returns whether the server-wide memory limit lets this connection continue. It does if the
    /// total is below the limit, if this connection holds very little, or if it has the turn to
    /// exceed the limit.
    fn has_room(&self) -> bool {
        self.counted < CONNECTION_BYTES_MIN
            || self.server.has_room()
            || self
                .server
                .turn
                .lock()
                .take(self.session.id, Instant::now())
    }

    /// Returns whether the connection is blocked only by the server-wide memory limit. Closes it
    /// with an error if it has waited too long.
    fn waits_for_room(&mut self, input: Option<Input>) -> bool {
        let waits = input.is_none()
            && !self.has_output()
            && self.pipeline.running() == 0
            && self.reading
            && !self.is_paused();
        if !waits {
            self.waits_since = None;
            return false;
        }
        let since = *self.waits_since.get_or_insert_with(Instant::now);
        if since.elapsed() > ROOM_WAIT_MAX {
            self.give_up(Reply::Error(
                "TRYAGAIN the commands of all connections together take too much memory".to_owned(),
            ));
        }
        true
    }

    /// Reads and writes as much as the socket allows. Returns `Ready` if either made progress.
    fn transfer(
        &mut self,
        stream: &mut Stream,
        input: Option<Input>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let (mut stream, mut progress) = (Pin::new(stream), self.poll_pushes(context)?.map(Ok));
        while !self.out.is_empty()
            && let Poll::Ready(written) = stream.as_mut().poll_write(context, &self.out)?
        {
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.advance(written);
            self.ahead.blocked_since = None;
            (self.is_flushed, progress) = (false, Poll::Ready(Ok(())));
        }
        if self.out.is_empty()
            && !self.is_flushed
            && stream.as_mut().poll_flush(context)?.is_ready()
        {
            self.out = BytesMut::new();
            (self.is_flushed, progress) = (true, Poll::Ready(Ok(())));
        }
        let Some(input) = input else {
            return progress;
        };
        let mut buffer = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut buffer);
        match stream.poll_read(context, &mut buffer) {
            Poll::Pending => return progress,
            // Many clients disconnect without a TLS shutdown.
            Poll::Ready(Err(error)) if error.kind() != io::ErrorKind::UnexpectedEof => {
                return Poll::Ready(Err(error));
            }
            Poll::Ready(_) => self.on_input(input, buffer.filled()),
        }
        Poll::Ready(Ok(()))
    }

    /// Queues a final reply and stops reading commands.
    fn give_up(&mut self, reply: Reply) {
        self.reading = false;
        self.pipeline.push_answer(reply, None);
    }

    /// Updates the server's total with this connection's memory usage.
    fn count(&mut self) {
        let queued = self.session.bytes() + self.held.as_ref().map_or(0, Deferred::bytes);
        let unsplit = self.ahead.bytes() + self.splitter.held();
        let holds = unsplit + self.pipeline.bytes() + self.out.capacity() + queued;
        if holds == self.counted {
            return;
        }
        self.server.recount(self.counted, holds);
        if self.counted >= CONNECTION_BYTES_MIN && holds < CONNECTION_BYTES_MIN {
            self.server.turn.lock().end(self.session.id);
        }
        self.counted = holds;
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.server.recount(self.counted, 0);
        self.server.turn.lock().end(self.session.id);
        self.server.shared.clients.remove(self.session.id);
        self.server.figures.on_close();
    }
}
