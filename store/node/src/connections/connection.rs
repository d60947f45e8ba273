//! The bytes of one connection, and what ends it early: another needs its place, or it shows no identity.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll, ready};

use axum::http::HeaderValue;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::{Occupied, Place};
use crate::security::{Accepted, Denial, Guard, STRANGER_BYTES_MAX, STRANGER_TIME_MAX, Session};

/// A connection that has a place.
pub(crate) struct Connection {
    accepted: Accepted,
    origin: Arc<Origin>,
    _occupied: Occupied,
    /// Resolves when another needs the place; `None` once it is not silent any more.
    closed: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    standing: Standing,
}

enum Standing {
    /// It has no identity yet. The future tells whether it showed one in time.
    Stranger {
        bytes_read: usize,
        verdict: BoxFuture<'static, bool>,
    },
    /// It has an identity, or needs none.
    Known,
    Expired,
}

/// The connection that a request came by.
pub(crate) struct Origin {
    pub(super) addresses: TcpConnectInfo,
    pub(super) place: Arc<Place>,
    /// The caller by its certificate.
    pub(super) session: Session,
    pub(super) login: Mutex<Option<LastLogin>>,
    /// Cancelled by the first request with an identity.
    pub(super) identified: CancellationToken,
    /// Calls of gRPC's health service that came without an identity.
    pub(super) health_calls: AtomicUsize,
}

/// The latest header `authorization` of a connection, and its verdict under a revision of the policy.
pub(super) struct LastLogin {
    pub(super) header: HeaderValue,
    pub(super) revision: u64,
    pub(super) verdict: Result<Session, Denial>,
}

impl Connection {
    pub(super) async fn accept(
        guard: Arc<Guard>,
        tcp: TcpStream,
        occupied: Occupied,
        closed: CancellationToken,
    ) -> Option<Connection> {
        let addresses = tcp.connect_info();
        let accepted = closed.run_until_cancelled(guard.accept(tcp)).await??;
        let (session, identified) = (accepted.session.clone(), CancellationToken::new());
        let standing = match session.check_known() {
            Ok(()) => Standing::Known,
            Err(_) => {
                let verdict = timeout(STRANGER_TIME_MAX, identified.clone().cancelled_owned());
                Standing::Stranger {
                    bytes_read: 0,
                    verdict: verdict.map(|it| it.is_ok()).boxed(),
                }
            }
        };
        let place = Arc::clone(&occupied.0);
        Some(Connection {
            accepted,
            origin: Arc::new(Origin {
                addresses,
                place,
                session,
                login: Mutex::default(),
                health_calls: AtomicUsize::new(0),
                identified,
            }),
            _occupied: occupied,
            closed: Some(Box::pin(closed.cancelled_owned())),
            standing,
        })
    }

    /// Fails once a stranger's time is over. Writes ask, too: a stranger may stop reading.
    fn check_standing(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let Standing::Stranger { verdict, .. } = &mut self.standing {
            match verdict.as_mut().poll(context) {
                Poll::Pending => {}
                Poll::Ready(true) => self.standing = Standing::Known,
                Poll::Ready(false) => {
                    self.origin.session.refused("connect", Denial::Stranger);
                    self.standing = Standing::Expired;
                }
            }
        }
        match self.standing {
            Standing::Expired => Err(io::ErrorKind::ConnectionAborted.into()),
            Standing::Stranger { .. } | Standing::Known => Ok(()),
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = Arc<Origin>;

    fn connect_info(&self) -> Arc<Origin> {
        Arc::clone(&self.origin)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(closed) = &mut self.closed {
            let is_closed = closed.as_mut().poll(context).is_ready();
            if !self.origin.place.is_silent() {
                self.closed = None;
            } else if is_closed {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
        }
        self.check_standing(context)?;
        let Connection {
            accepted, standing, ..
        } = &mut *self;
        let stream = Pin::new(&mut accepted.stream);
        let Standing::Stranger { bytes_read, .. } = standing else {
            return stream.poll_read(context, buffer);
        };
        if *bytes_read >= STRANGER_BYTES_MAX {
            // The verdict wakes it.
            return Poll::Pending;
        }
        let room = buffer.remaining().min(STRANGER_BYTES_MAX - *bytes_read);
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
        self.check_standing(context)?;
        Pin::new(&mut self.accepted.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_standing(context)?;
        Pin::new(&mut self.accepted.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_standing(context)?;
        Pin::new(&mut self.accepted.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_standing(context)?;
        Pin::new(&mut self.accepted.stream).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.accepted.stream.is_write_vectored()
    }
}
