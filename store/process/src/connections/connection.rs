//! The byte stream of one connection. It is closed early if another connection needs its slot, or
//! if the caller does not authenticate in time.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll, ready};

use axum::http::HeaderValue;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::{Direct, Occupied, Place};
use crate::security::{Accepted, Denial, Guard, STRANGER_BYTES_MAX, STRANGER_TIME_MAX, Session};

/// A connection that holds a slot.
pub(crate) struct Connection {
    accepted: Accepted,
    origin: Arc<Origin>,
    occupied: Occupied,
    /// Resolves when another connection needs the slot; `None` once this connection is not silent.
    closed: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    standing: Standing,
    /// The byte that [`Connection::peek`] has read, until it is read again.
    peeked: Option<u8>,
}

enum Standing {
    /// The caller has not authenticated yet. `verdict` resolves to whether it did so in time.
    Stranger {
        bytes_read: usize,
        verdict: BoxFuture<'static, bool>,
    },
    /// The caller has authenticated, or does not need to.
    Known,
    Expired,
}

/// The connection on which a request arrived.
pub(crate) struct Origin {
    pub(super) addresses: TcpConnectInfo,
    pub(super) place: Arc<Place>,
    /// The caller, as identified by its certificate.
    pub(super) session: Session,
    pub(super) login: Mutex<Option<LastLogin>>,
    /// Cancelled by the first authenticated request.
    pub(super) identified: CancellationToken,
    /// Cancelled when the caller has reached the wrong process, to close the connection.
    pub(crate) misdirected: CancellationToken,
    /// Number of unauthenticated calls to gRPC's health service.
    pub(super) health_calls: AtomicUsize,
}

/// A connection's latest `authorization` header, with its verdict and the policy revision used.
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
                misdirected: CancellationToken::new(),
                health_calls: AtomicUsize::new(0),
                identified,
            }),
            occupied,
            closed: Some(Box::pin(closed.cancelled_owned())),
            standing,
            peeked: None,
        })
    }

    /// Waits for the first byte, without consuming it.
    pub(super) async fn peek(&mut self) -> io::Result<u8> {
        let first = self.read_u8().await?;
        Ok(*self.peeked.insert(first))
    }

    pub(crate) fn origin(&self) -> Arc<Origin> {
        Arc::clone(&self.origin)
    }

    pub(super) fn into_direct(self) -> Direct {
        let (stream, counted) = self.accepted.into_parts();
        Direct {
            is_relay: self.peeked == Some(tinykv_tls::RELAY_MARK),
            stream,
            slot: Box::new((counted, self.occupied)),
        }
    }

    /// Returns an error once the authentication deadline has passed. Writes check this too, because
    /// an unauthenticated client may stop reading.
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

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(first) = self.peeked.take_if(|_| buffer.remaining() > 0) {
            buffer.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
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
            // The task is woken when `verdict` resolves.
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
