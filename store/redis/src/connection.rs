//! Serves one client connection.
//!
//! A single task owns the connection. It reads when there is room, runs one call at a time, and writes
//! the replies. The commands that are waiting when a call starts share it, and all replies that are
//! ready leave in one write. If a client does not read
//! its replies, no calls start beyond the connection's limits, and further commands are only [read
//! ahead](read_ahead). An idle connection holds no buffer.

mod calls;
mod commands;
mod large_replies;
mod local_reads;
mod memory;
mod overdraft;
mod pipeline;
mod read_ahead;
mod redirects;
mod reply_sizes;
mod signals;
pub(crate) mod simulated;
mod subscriptions;
mod timings;
mod tracking;

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::{FuturesUnordered, StreamExt};
use tinykv_process::memory::Reservation;
use tinykv_process::process::Stop;
use tinykv_process::security::{self, AUTH_TIMEOUT, AcceptedConnection, Denial};
use tinykv_tls::Stream;
use tinykv_types::reply::{Protocol, Reply};
use tinykv_types::unit::Grants;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::clients::{Client, Endpoints};
use crate::cluster::units::CALL_UNITS_MAX;
use crate::execute::Executor;
use crate::execute::jobs::ConnectionState;
use crate::execute::outage::Outage;
use crate::limits::{
    COMMANDS_PER_CONNECTION_MAX, CONNECTION_BYTES_MAX, CONNECTION_BYTES_MIN, DRAIN_BYTES_MAX,
    DRAIN_TIME_MAX, GRACE_PERIOD, MEMORY_POLL_INTERVAL, MEMORY_WAIT_MAX, READ_AHEAD_BYTES_MAX,
    REDIRECT_PERIOD,
};
use crate::plan::{Call, Session};
use crate::protocol::parser::RequestParser;
use crate::pubsub::Subscriber;
use commands::DeferredCommand;
use large_replies::LargeReplies;
use pipeline::Pipeline;
use read_ahead::{InputMode, ReadAhead};

pub(crate) use memory::MemoryBudget;

/// Size of the read buffer.
const READ_BUFFER_BYTES: usize = 16 << 10;

/// Maximum number of bytes reserved in advance for the replies of one write.
const WRITE_RESERVE_BYTES_MAX: usize = 4 << 10;

/// Number of reads answered at once that cost one unit of the task's budget. They never wait, so a
/// long pipeline would otherwise keep other tasks from running.
const READS_PER_BUDGET_UNIT: usize = 4;

/// The call of a connection that is in flight, if any.
type Calls<'a> = FuturesUnordered<BoxFuture<'a, FinishedCall>>;

/// A call whose replies are not in the pipeline yet.
struct FinishedCall {
    /// The replies to the leading commands. There is none only if the connection is closing while a command
    /// is blocked.
    replies: Vec<Reply>,
    /// Whether the call has answered only some of its reads, as after a write to one of their keys.
    is_cut: bool,
    /// The regions that have made the last of those commands fail.
    outage: Option<Outage>,
    /// The first command, if the call may be postponed and run again.
    read: Option<Call>,
    /// The memory for which the call has waited.
    reservation: Option<Reservation>,
}

/// Serves a connection until either side closes it.
pub(super) async fn serve(
    executor: &Executor,
    memory: &MemoryBudget,
    accepted: AcceptedConnection,
    endpoints: Endpoints,
    stop: Stop,
) {
    let (link, certified) = (ConnectionState::default(), accepted.session.clone());
    let client = executor.shared.clients.add(endpoints);
    let mut calls = Calls::new();
    exchange(
        Connection::new(executor, memory, &certified, &link, &client),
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
    mut accepted: AcceptedConnection,
    calls: &mut Calls<'a>,
    stop: Stop,
) {
    let stream = &mut accepted.stream;
    let mut patience = pin!(sleep(AUTH_TIMEOUT));
    let (mut verdict, mut greeting) = (None, None);
    let signal = connection.executor.discovery.drain_signal();
    let redirects = connection.executor.shared.is_cluster_mode;
    connection.is_redirecting = redirects && signal.is_requested();
    let mut stopped = pin!(drain(&signal, connection.link, GRACE_PERIOD, &stop));
    let mut stopping = false;
    loop {
        connection.parse_buffered();
        connection.advance(calls);
        for _ in 0..std::mem::take(&mut connection.reads_at_once) / READS_PER_BUDGET_UNIT {
            consume_budget().await;
        }
        connection.yield_at = None;
        let must_yield = std::mem::take(&mut connection.must_yield);
        if must_yield {
            yield_now().await;
        }
        if connection.is_finished() {
            break;
        }
        let stall_check = connection.next_stall_check();
        if stall_check.is_some() && connection.stalls_others() {
            return tracing::warn!(
                "closing a Redis connection whose client reads nothing, to free memory"
            );
        }
        let (input, decide_at) = connection.next_input();
        let looks = connection.waits_for_memory(input);
        let wake_at = decide_at.or_else(|| looks.then(|| Instant::now() + MEMORY_POLL_INTERVAL));
        // Planning continues after a yield, even if the socket and the call have nothing new.
        let resume_at = must_yield.then(Instant::now);
        let wake_at = [wake_at, stall_check, resume_at]
            .into_iter()
            .flatten()
            .min();
        verdict = verdict.or_else(|| connection.check_login());
        greeting = greeting.or_else(|| connection.greet_stores());
        let is_stranger = connection.unauthenticated_bytes.is_some();
        tokio::select! {
            Some(caller) = OptionFuture::from(verdict.as_mut()) => {
                verdict = None;
                connection.on_login(caller);
            }
            Some(()) = OptionFuture::from(greeting.as_mut()) => greeting = None,
            () = &mut patience, if is_stranger => {
                connection.caller.record_denial("connect", Denial::AuthTimeout);
                return;
            }
            transferred = poll_fn(|context| connection.transfer(stream, input, context)) => {
                if transferred.is_err() {
                    return;
                }
            }
            Some(finished) = calls.next() => connection.end(finished),
            () = &mut stopped, if !stopping => {
                if redirects && !connection.is_redirecting {
                    connection.is_redirecting = true;
                    stopped.set(drain(&signal, connection.link, REDIRECT_PERIOD, &stop));
                } else {
                    (stopping, connection.reading) = (true, false);
                }
            }
            Some(()) = OptionFuture::from(wake_at.map(sleep_until)) => {}
        }
    }
    let (bytes_max, time_max) =
        if connection.ahead.has_overflowed && connection.unauthenticated_bytes.is_none() {
            (READ_AHEAD_BYTES_MAX, MEMORY_WAIT_MAX)
        } else {
            (DRAIN_BYTES_MAX, DRAIN_TIME_MAX)
        };
    drop(connection);
    close(stream, bytes_max, time_max).await;
}

/// Waits for the signal, ends the connection's blocking commands, and waits for a further period.
async fn drain(signal: &Stop, link: &ConnectionState, period: Duration, stop: &Stop) {
    signal.requested().await;
    link.closing.request();
    // A store that is only unready does not stop.
    let _ = timeout(period, stop.requested()).await;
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
    executor: &'a Executor,
    memory: &'a MemoryBudget,
    session: Session,
    /// The identity from the client certificate, which `RESET` restores.
    certificate_identity: &'a security::Session,
    /// The current identity, whose grants are checked.
    caller: security::Session,
    /// Number of bytes read before authentication, or `None` if the client has authenticated or
    /// does not need to.
    unauthenticated_bytes: Option<usize>,
    /// The login whose secret is being verified. Reading pauses until it completes.
    login: Option<DeferredCommand>,
    /// The command that waits for all earlier replies. Parsing pauses until it has run.
    held: Option<DeferredCommand>,
    link: &'a ConnectionState,
    client: &'a Client,
    /// The name of the last command, until `client` has it.
    last_command: Option<&'static str>,
    /// The next lines of `MONITOR`.
    monitored: Option<BoxFuture<'a, Reply>>,
    invalidations: tracking::Unsent,
    subscriber: Subscriber,
    /// The grants against which the subscriptions were last checked.
    checked_grants: Option<Grants>,
    /// Whether the connection must end without further output, as after the loss of a grant.
    is_revoked: bool,
    /// Whether the TLS layer has flushed everything written to it.
    is_flushed: bool,
    ahead: ReadAhead,
    parser: RequestParser,
    pipeline: Pipeline,
    deferred: local_reads::DeferredReads<'a>,
    /// Maximum number of commands in the next call. It falls while calls answer few of theirs.
    batch_max: usize,
    timings: timings::Timings,
    large: LargeReplies,
    /// Encoded replies waiting to be written.
    out: BytesMut,
    /// The protocol version used to encode the next reply.
    protocol: Protocol,
    /// Whether the connection still accepts commands.
    reading: bool,
    /// Whether the connection is in its [`REDIRECT_PERIOD`].
    is_redirecting: bool,
    /// Number of reads answered at once that are not yet charged to the task's budget.
    reads_at_once: usize,
    /// The time from which planning must yield, if a command was planned since the task last waited.
    yield_at: Option<Instant>,
    /// Whether that time has passed. No command is parsed until the task has yielded.
    must_yield: bool,
    /// The number of bytes charged to this connection in the server's total.
    charged_bytes: usize,
    /// The time at which the connection began waiting for other connections to free memory.
    waits_since: Option<Instant>,
}

impl<'a> Connection<'a> {
    fn new(
        executor: &'a Executor,
        memory: &'a MemoryBudget,
        certified: &'a security::Session,
        link: &'a ConnectionState,
        client: &'a Client,
    ) -> Connection<'a> {
        executor.metrics.on_open();
        let session = Session {
            id: client.id,
            is_on_discovery_port: client.endpoints.local.port() != executor.port(),
            user: certified.name().map(str::to_owned),
            shared: Arc::clone(&executor.shared),
            ..Session::default()
        };
        session.publish();
        Connection {
            executor,
            memory,
            session,
            certificate_identity: certified,
            caller: certified.clone(),
            unauthenticated_bytes: certified.check_authenticated().err().map(|_| 0),
            login: None,
            held: None,
            link,
            client,
            last_command: None,
            monitored: None,
            invalidations: tracking::Unsent::default(),
            subscriber: executor.hub.subscriber(),
            checked_grants: None,
            is_revoked: false,
            is_flushed: true,
            ahead: ReadAhead::default(),
            parser: RequestParser::new(executor.shared.arguments_max),
            pipeline: Pipeline::default(),
            deferred: local_reads::DeferredReads::default(),
            batch_max: CALL_UNITS_MAX,
            timings: timings::Timings::default(),
            large: LargeReplies::new(&memory.replies),
            out: BytesMut::new(),
            protocol: Protocol::default(),
            reading: true,
            is_redirecting: false,
            reads_at_once: 0,
            yield_at: None,
            must_yield: false,
            charged_bytes: 0,
            waits_since: None,
        }
    }

    /// Returns the memory of the pending commands and their replies.
    fn pending_bytes(&self) -> usize {
        self.pipeline.bytes() + self.out.len()
    }

    /// Encodes the replies that are ready to be sent.
    fn encode(&mut self) {
        self.take_signals();
        self.drain_pushes();
        while self.out.len() < CONNECTION_BYTES_MAX && self.subscriber.may_reply() {
            let Some(answer) = self.pipeline.next_answer() else {
                break;
            };
            match &answer.reply {
                Reply::Error(text) => self.executor.metrics.on_error(text),
                Reply::Encoded(bytes) if bytes.starts_with(b"-") => {
                    self.executor.metrics.on_error(b"ERR")
                }
                _ => {}
            }
            self.protocol = answer.new_protocol.unwrap_or(self.protocol);
            self.append(answer.reply);
        }
        self.encode_invalidations();
        self.timings.report(&self.pipeline, &self.executor.metrics);
        self.release_sent_replies();
        self.update_memory_usage();
    }

    /// Appends a reply to the output.
    fn append(&mut self, reply: Reply) {
        let size = reply.size();
        if size > CONNECTION_BYTES_MAX {
            if self.out.is_empty()
                && let Reply::Encoded(bytes) = reply
            {
                self.out = bytes.into();
                return;
            }
            // A buffer that doubles would take three times the size.
            self.out.reserve(size);
        } else if self.out.capacity() == 0 {
            let expected = size + self.pipeline.bytes();
            self.out.reserve(expected.min(WRITE_RESERVE_BYTES_MAX));
        }
        reply.encode(self.protocol, &mut self.out);
    }

    /// Returns whether reading has stopped and all replies have been sent.
    fn is_finished(&self) -> bool {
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
    fn can_accept_command(&self) -> bool {
        self.reading
            && !self.is_paused()
            && self.pipeline.len() < COMMANDS_PER_CONNECTION_MAX
            && !self.is_saturated()
    }

    /// Returns whether the commands so far have used up the connection's memory or its turn.
    fn is_saturated(&self) -> bool {
        self.must_yield || self.pipeline.bytes() + self.out.len() >= CONNECTION_BYTES_MAX
    }

    /// Returns whether the server-wide memory limit lets this connection continue. It does if the
    /// total is below the limit, if this connection holds very little, or if it has the turn to
    /// exceed the limit.
    fn has_memory(&self) -> bool {
        self.charged_bytes < CONNECTION_BYTES_MIN
            || self.memory.has_room()
            || self
                .memory
                .overdraft
                .lock()
                .try_acquire(self.session.id, Instant::now())
    }

    /// Returns whether other connections exceed the server-wide limit by more than a large transaction.
    /// Running commands and open transactions keep their memory after their turn, so pausing does not
    /// bound it, and this connection's large command or transaction is refused instead.
    fn is_crowded_out(&self) -> bool {
        let margin = self.executor.shared.transaction_bytes_max;
        self.memory
            .is_overdrawn_by_others(self.charged_bytes, margin)
    }

    /// Returns whether the connection is blocked only by the server-wide memory limit. Closes it
    /// with an error if it has waited too long.
    fn waits_for_memory(&mut self, input: Option<InputMode>) -> bool {
        let waits = input.is_none()
            && !self.has_output()
            && !self.pipeline.is_running()
            && self.reading
            && !self.is_paused();
        if !waits {
            self.waits_since = None;
            return false;
        }
        let since = *self.waits_since.get_or_insert_with(Instant::now);
        if since.elapsed() > MEMORY_WAIT_MAX {
            self.close_with_reply(Reply::coded_error(
                "TRYAGAIN the commands of all connections together take too much memory",
            ));
        }
        true
    }

    /// Reads and writes as much as the socket allows. Returns `Ready` if either made progress.
    fn transfer(
        &mut self,
        stream: &mut Stream,
        input: Option<InputMode>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let (mut stream, mut progress) = (Pin::new(stream), self.poll_pushes(context)?.map(Ok));
        if self.poll_signals(context).is_ready() | self.poll_deferred_reads(context).is_ready() {
            progress = Poll::Ready(Ok(()));
        }
        while !self.out.is_empty()
            && let Poll::Ready(written) = stream.as_mut().poll_write(context, &self.out)?
        {
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.out.advance(written);
            self.executor.metrics.output_bytes.inc_by(written as u64);
            (self.ahead.blocked_since, self.large.stalled_since) = (None, None);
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
        let mut buffer = [MaybeUninit::uninit(); READ_BUFFER_BYTES];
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
    fn close_with_reply(&mut self, reply: Reply) {
        self.reading = false;
        self.pipeline.push_answer(reply, None);
    }

    /// Updates the server's total with this connection's memory usage.
    fn update_memory_usage(&mut self) {
        let queued = self.session.bytes() + self.held.as_ref().map_or(0, DeferredCommand::bytes);
        let unsplit = self.ahead.bytes() + self.parser.buffered_bytes();
        let holds = unsplit + self.pipeline.bytes() + self.out.capacity() + queued;
        if holds == self.charged_bytes {
            return;
        }
        self.memory.update_memory_usage(self.charged_bytes, holds);
        if self.charged_bytes >= CONNECTION_BYTES_MIN && holds < CONNECTION_BYTES_MIN {
            self.memory.overdraft.lock().release(self.session.id);
        }
        self.charged_bytes = holds;
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.memory.update_memory_usage(self.charged_bytes, 0);
        self.memory.overdraft.lock().release(self.session.id);
        self.executor.shared.clients.remove(self.session.id);
        self.executor.metrics.on_close();
    }
}
