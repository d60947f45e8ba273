//! Turns a new TCP connection into a stream with a session.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::task::Poll;

use parking_lot::Mutex;
use tinykv_tls::Stream;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::session::Caller;
use super::{AUTH_TIMEOUT, Denial, Guard, Session};

/// The default of `--connections-per-address` for a process with certificates.
const PER_ADDRESS_DEFAULT: usize = 4096;

/// The first byte of a TLS handshake. No HTTP or Redis request begins with it.
const HANDSHAKE_BYTE: u8 = 0x16;

/// The number of open connections per source address.
pub(super) type AddressCounts = Mutex<BTreeMap<IpAddr, usize>>;

/// A connection after its handshake.
#[derive(Debug)]
pub struct AcceptedConnection {
    /// The connection's byte stream.
    pub stream: Stream,
    /// The caller, as identified by the handshake.
    pub session: Session,
    address_slot: AddressSlot,
}

/// A guard that counts a connection against its source address until it is dropped.
#[derive(Debug)]
struct AddressSlot(Arc<Guard>, IpAddr);

impl AcceptedConnection {
    /// Returns the stream, and a guard that keeps it counted against its source address.
    pub(crate) fn into_parts(self) -> (Stream, impl Send + use<>) {
        (self.stream, self.address_slot)
    }
}

impl Guard {
    /// Performs the TLS handshake if the client starts one. A client that omits required TLS is
    /// admitted without permissions, so that its first request gets an explanatory error.
    pub async fn accept(self: Arc<Guard>, tcp: TcpStream) -> Option<AcceptedConnection> {
        let address = tcp.peer_addr().ok()?;
        let refuse = |denial| {
            self.audit
                .record_refusal(Some(address), None, "connect", &denial)
        };
        let counted = self.take_address_slot(address.ip()).map_err(refuse).ok()?;
        let (stream, caller) = self.run_handshake(tcp).await.map_err(refuse).ok()?;
        let session = Session {
            guard: self,
            address,
            caller,
        };
        Some(AcceptedConnection {
            stream,
            session,
            address_slot: counted,
        })
    }

    /// Returns the maximum number of concurrent handshakes on a port. One task runs them all, so
    /// they cannot use more than one task's share of the threads. The port's connection limit
    /// bounds their number.
    pub fn handshakes_max(&self) -> usize {
        if self.has_tls() { usize::MAX } else { 1 }
    }

    /// Returns the session of a caller without TLS, for a connection that has no socket.
    pub fn unencrypted_session(self: Arc<Guard>, address: SocketAddr) -> Session {
        Session {
            guard: self,
            address,
            caller: Caller::Unencrypted,
        }
    }

    async fn run_handshake(&self, tcp: TcpStream) -> Result<(Stream, Caller), Denial> {
        let Some(tls) = &self.tls else {
            return Ok((Stream::Left(tcp), Caller::Unencrypted));
        };
        let mut first = [0];
        let peeked = timeout(AUTH_TIMEOUT, tcp.peek(&mut first)).await;
        if peeked.is_err() && !self.is_open() {
            return Err(Denial::AuthTimeout);
        }
        if first != [HANDSHAKE_BYTE] {
            return Ok((Stream::Left(tcp), Caller::Unencrypted));
        }
        // The first step computes a signature, which takes milliseconds with some keys. Handshakes
        // run it one at a time and yield to other tasks in between. A client's timeout starts after
        // its turn.
        let turn = self.handshake_lock.lock().await;
        tokio::task::yield_now().await;
        let mut handshake = Box::pin(tls.accept(tcp));
        let first_step = futures::poll!(&mut handshake);
        drop(turn);
        let shaken = match first_step {
            Poll::Ready(shaken) => Ok(shaken),
            Poll::Pending => timeout(AUTH_TIMEOUT, handshake).await,
        };
        let shaken = shaken.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let (stream, certificate) = shaken.map_err(|error| Denial::Handshake(error.to_string()))?;
        let caller = match certificate {
            None => Caller::Anonymous,
            Some(it) if self.args.is_process(&it) => Caller::Process(it.name.into()),
            Some(it) => Caller::Certified(it.name.into()),
        };
        Ok((stream, caller))
    }

    fn take_address_slot(self: &Arc<Guard>, address: IpAddr) -> Result<AddressSlot, Denial> {
        let default = if self.has_tls() {
            PER_ADDRESS_DEFAULT
        } else {
            usize::MAX
        };
        let max = self
            .args
            .connections_per_address
            .map_or(default, NonZeroUsize::get);
        let mut addresses = self.addresses.lock();
        let count = addresses.entry(address).or_default();
        if *count >= max {
            return Err(Denial::TooManyConnections(max));
        }
        *count += 1;
        Ok(AddressSlot(Arc::clone(self), address))
    }
}

impl Drop for AddressSlot {
    fn drop(&mut self) {
        let mut addresses = self.0.addresses.lock();
        if let Some(count @ 2..) = addresses.remove(&self.1) {
            addresses.insert(self.1, count - 1);
        }
    }
}
