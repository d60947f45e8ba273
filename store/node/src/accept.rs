//! Takes the connections of a port, one after the other.
//!
//! When the process or the machine is out of descriptors, `accept` fails at once and again and again,
//! for the connection stays in the queue. So a failure is followed by a pause, is counted, and is
//! logged once in a while.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt;
use tonic::transport::server::TcpIncoming;

/// Time between a failure and the next attempt.
const PAUSE: Duration = Duration::from_millis(100);
/// Failures within this time after one that was logged are only counted.
const QUIET: Duration = Duration::from_secs(10);

/// Connections that the system queues. Beyond them a client waits a second to try again.
const BACKLOG: u32 = 4096;

/// Binds a port with room for many clients that connect at once.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Takes the connections of one port.
#[derive(Debug)]
pub struct Acceptor {
    incoming: TcpIncoming,
    /// What clients speak there, for the log.
    protocol: &'static str,
    failures: Counter,
    logged: Option<Instant>,
}

impl Acceptor {
    /// Takes connections from a port that is bound. `keepalive`: how often the operating system
    /// asks a silent client whether it still lives; `None`: never.
    pub fn new(
        listener: TcpListener,
        protocol: &'static str,
        keepalive: Option<Duration>,
    ) -> Acceptor {
        Acceptor {
            incoming: TcpIncoming::from(listener)
                .with_nodelay(Some(true))
                .with_keepalive(keepalive),
            protocol,
            failures: Counter::default(),
            logged: None,
        }
    }

    /// Counts the attempts that failed.
    pub fn failures(&self) -> Counter {
        self.failures.clone()
    }

    /// The next connection. `on_failure` is called after each failed attempt and may close something
    /// that is worth less than a new connection.
    pub async fn next(&mut self, on_failure: impl Fn()) -> TcpStream {
        loop {
            match self.incoming.next().await {
                Some(Ok(stream)) => return stream,
                Some(Err(error)) => {
                    self.note(&error);
                    on_failure();
                }
                // A listener has no end.
                None => {}
            }
            sleep(PAUSE).await;
        }
    }

    fn note(&mut self, error: &io::Error) {
        self.failures.inc();
        if self.logged.is_none_or(|logged| logged.elapsed() > QUIET) {
            self.logged = Some(Instant::now());
            let protocol = self.protocol;
            tracing::warn!(protocol, "cannot take connections, they wait: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_port_that_cannot_be_taken_from_costs_no_core() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        // SAFETY: the socket is open. From now on `accept` fails at once, as it does at EMFILE.
        let code = unsafe { libc::shutdown(listener.as_raw_fd(), libc::SHUT_RDWR) };
        assert_eq!(code, 0, "{}", io::Error::last_os_error());
        let mut acceptor = Acceptor::new(listener, "gRPC", None);
        let failures = acceptor.failures();
        let (calls, three) = (AtomicU32::new(0), tokio::sync::Notify::new());
        let on_failure = || {
            if calls.fetch_add(1, Ordering::Relaxed) == 2 {
                three.notify_one();
            }
        };
        let start = Instant::now();
        tokio::select! {
            stream = acceptor.next(on_failure) => panic!("there is no connection: {stream:?}"),
            () = three.notified() => {}
        }
        assert!(start.elapsed() >= 2 * PAUSE, "{:?}", start.elapsed());
        assert_eq!(failures.get(), 3);
    }
}
