//! The byte stream of one connection. It is closed early if another connection needs its slot, or
//! if the caller does not authenticate in time.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use arc_swap::ArcSwapOption;
use axum::http::HeaderValue;
use futures::FutureExt;
use futures::future::BoxFuture;
use tinykv_tls::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::browsers::Transport;
use super::unsent::Unsent;
use super::{DirectConnection, Slot, SlotGuard};
use crate::security::{
    AUTH_TIMEOUT, AcceptedConnection, Denial, Guard, Session, UNAUTHENTICATED_BYTES_MAX,
};

/// Maximum number of bytes that are read to recognise a protocol.
const PEEKED_BYTES_MAX: usize = 256;

/// A connection that holds a slot.
pub(crate) struct Connection {
    accepted: AcceptedConnection,
    origin: Arc<Origin>,
    slot_guard: SlotGuard,
    /// Resolves when another connection needs the slot; `None` once this connection is not silent.
    closed: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    auth_state: AuthState,
    /// The bytes that were peeked at, until they are read again.
    peeked: Vec<u8>,
}

enum AuthState {
    /// The caller has not authenticated yet. `verdict` resolves to whether it did so in time.
    Pending {
        bytes_read: usize,
        verdict: BoxFuture<'static, bool>,
    },
    /// The caller has authenticated, or does not need to.
    Authenticated,
    Expired,
}

/// The connection on which a request arrived.
pub(crate) struct Origin {
    pub(super) addresses: TcpConnectInfo,
    pub(super) transport: Transport,
    pub(super) slot: Arc<Slot>,
    /// The caller, as identified by its certificate.
    pub(super) session: Session,
    pub(super) login: Mutex<Option<LastLogin>>,
    /// The caller of the last successful login, if there was one.
    pub(super) logged_in: ArcSwapOption<Session>,
    /// Cancelled once the certificate or a request has identified the caller.
    pub(super) identified: CancellationToken,
    /// Cancelled when the caller has reached the wrong process, to close the connection.
    pub(crate) misdirected: CancellationToken,
    /// Number of unauthenticated calls to gRPC's health service.
    pub(super) health_calls: AtomicUsize,
    pub(crate) unsent: Arc<Unsent>,
}

/// A connection's latest `authorization` header, with its verdict and the policy revision used.
pub(super) struct LastLogin {
    pub(super) header: HeaderValue,
    pub(super) revision: u64,
    pub(super) verdict: Result<Session, Denial>,
}

impl Origin {
    /// Returns whether the process uses the policy.
    pub(crate) fn has_policy(&self) -> bool {
        self.session.guard().has_tls()
    }

    /// Waits until a change of the policy has invalidated the connection's identity (P7). A
    /// connection that never had one is left to [`AUTH_TIMEOUT`].
    pub(crate) async fn identity_lost(&self) {
        let mut changes = self.session.guard().policy_changes();
        self.identified.cancelled().await;
        loop {
            let logged_in = self.logged_in.load_full();
            let caller = logged_in.as_deref().unwrap_or(&self.session);
            if let Err(denial) = caller.check_authenticated() {
                caller.record_denial("connect", denial);
                return;
            }
            changes.changed().await.expect("the guard has the sender");
        }
    }
}

impl Connection {
    pub(super) async fn accept(
        guard: Arc<Guard>,
        tcp: TcpStream,
        occupied: SlotGuard,
        closed: CancellationToken,
    ) -> Option<Connection> {
        let addresses = tcp.connect_info();
        let accepted = closed.run_until_cancelled(guard.accept(tcp)).await??;
        let (session, identified) = (accepted.session.clone(), CancellationToken::new());
        let standing = match session.check_authenticated() {
            Ok(()) => {
                identified.cancel();
                AuthState::Authenticated
            }
            Err(_) => {
                let verdict = timeout(AUTH_TIMEOUT, identified.clone().cancelled_owned());
                AuthState::Pending {
                    bytes_read: 0,
                    verdict: verdict.map(|it| it.is_ok()).boxed(),
                }
            }
        };
        let transport = match accepted.stream {
            Stream::Left(_) => Transport::Plain,
            Stream::Right(_) => Transport::Tls,
        };
        let place = Arc::clone(&occupied.0);
        Some(Connection {
            accepted,
            origin: Arc::new(Origin {
                addresses,
                transport,
                slot: place,
                session,
                login: Mutex::default(),
                logged_in: ArcSwapOption::empty(),
                misdirected: CancellationToken::new(),
                health_calls: AtomicUsize::new(0),
                unsent: Arc::default(),
                identified,
            }),
            slot_guard: occupied,
            closed: Some(Box::pin(closed.cancelled_owned())),
            auth_state: standing,
            peeked: Vec::new(),
        })
    }

    /// Waits for the first byte, without consuming it.
    pub(super) async fn peek(&mut self) -> io::Result<u8> {
        let first = self.read_u8().await?;
        self.peeked.push(first);
        Ok(first)
    }

    /// Waits for further bytes, and returns all so far without consuming them.
    pub(super) async fn peek_more(&mut self) -> io::Result<&[u8]> {
        let mut start = std::mem::take(&mut self.peeked);
        start.reserve(PEEKED_BYTES_MAX);
        self.read_buf(&mut start).await?;
        self.peeked = start;
        Ok(&self.peeked)
    }

    pub(crate) fn origin(&self) -> Arc<Origin> {
        Arc::clone(&self.origin)
    }

    pub(super) fn into_direct(self) -> DirectConnection {
        let (stream, counted) = self.accepted.into_parts();
        DirectConnection {
            is_relay: self.peeked == [tinykv_tls::RELAY_MARK],
            stream,
            slot: Box::new((counted, self.slot_guard)),
        }
    }

    fn count_sent(&self, bytes: usize) -> usize {
        self.origin
            .unsent
            .sent_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
        bytes
    }

    /// Returns an error once the authentication deadline has passed. Writes check this too, because
    /// an unauthenticated client may stop reading.
    fn check_auth_deadline(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let AuthState::Pending { verdict, .. } = &mut self.auth_state {
            match verdict.as_mut().poll(context) {
                Poll::Pending => {}
                Poll::Ready(true) => self.auth_state = AuthState::Authenticated,
                Poll::Ready(false) => {
                    self.origin
                        .session
                        .record_denial("connect", Denial::AuthTimeout);
                    self.auth_state = AuthState::Expired;
                }
            }
        }
        match self.auth_state {
            AuthState::Expired => Err(io::ErrorKind::ConnectionAborted.into()),
            AuthState::Pending { .. } | AuthState::Authenticated => Ok(()),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let count @ 1.. = self.peeked.len().min(buffer.remaining()) {
            buffer.put_slice(self.peeked.drain(..count).as_slice());
            return Poll::Ready(Ok(()));
        }
        if let Some(closed) = &mut self.closed {
            let is_closed = closed.as_mut().poll(context).is_ready();
            if !self.origin.slot.is_silent() {
                self.closed = None;
            } else if is_closed {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
        }
        self.check_auth_deadline(context)?;
        let Connection {
            accepted,
            auth_state: standing,
            ..
        } = &mut *self;
        let stream = Pin::new(&mut accepted.stream);
        let AuthState::Pending { bytes_read, .. } = standing else {
            return stream.poll_read(context, buffer);
        };
        if *bytes_read >= UNAUTHENTICATED_BYTES_MAX {
            // The task is woken when `verdict` resolves.
            return Poll::Pending;
        }
        let room = buffer
            .remaining()
            .min(UNAUTHENTICATED_BYTES_MAX - *bytes_read);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(room));
        ready!(stream.poll_read(context, &mut part))?;
        let count = part.filled().len();
        buffer.advance(count);
        *bytes_read += count;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_auth_deadline(context)?;
        Pin::new(&mut self.accepted.stream)
            .poll_write(context, bytes)
            .map_ok(|it| self.count_sent(it))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_auth_deadline(context)?;
        Pin::new(&mut self.accepted.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_auth_deadline(context)?;
        Pin::new(&mut self.accepted.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_auth_deadline(context)?;
        Pin::new(&mut self.accepted.stream)
            .poll_write_vectored(context, buffers)
            .map_ok(|it| self.count_sent(it))
    }

    fn is_write_vectored(&self) -> bool {
        self.accepted.stream.is_write_vectored()
    }
}
