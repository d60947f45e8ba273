//! Accepts the connections of a port, one at a time.
//!
//! When the process or the machine runs out of file descriptors, `accept` fails immediately and
//! repeatedly, because the connection stays in the queue. Each failure is therefore counted and
//! followed by a pause, and logging is rate-limited.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt;
use tonic::transport::server::TcpIncoming;

/// Delay between a failed `accept` and the next attempt.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Minimum interval between two logged failures. Failures in between are only counted.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Length of the listen queue. A client that finds it full waits a second before retrying.
const BACKLOG: u32 = 4096;

/// Binds a port with a backlog large enough for bursts of connections.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// An acceptor for the connections of one port.
#[derive(Debug)]
pub struct Acceptor {
    incoming: TcpIncoming,
    /// The name of the port's protocol, for log messages.
    protocol: &'static str,
    failures: Counter,
    logged: Option<Instant>,
}

impl Acceptor {
    /// Creates an acceptor for a bound port. `keepalive` is the idle time before the operating
    /// system sends TCP keepalive probes; `None` disables them.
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

    /// Returns the counter of failed `accept` calls.
    pub fn failures(&self) -> Counter {
        self.failures.clone()
    }

    /// Waits for the next connection. `on_failure` is called after each failed attempt and may free
    /// a descriptor by closing something less important.
    pub async fn next(&mut self, on_failure: impl Fn()) -> TcpStream {
        loop {
            match self.incoming.next().await {
                Some(Ok(stream)) => return stream,
                Some(Err(error)) => {
                    self.record_failure(&error);
                    on_failure();
                }
                // A listener's stream never ends.
                None => {}
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn record_failure(&mut self, error: &io::Error) {
        self.failures.inc();
        if self
            .logged
            .is_none_or(|logged| logged.elapsed() > LOG_INTERVAL)
        {
            self.logged = Some(Instant::now());
            let protocol = self.protocol;
            tracing::warn!(protocol, "cannot accept queued connections: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::sync::atomic::{AtomicU32, Ordering};

    use nix::sys::socket::{Shutdown, shutdown};

    use super::*;

    #[tokio::test]
    async fn a_failing_accept_pauses_instead_of_spinning() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        // After this call `accept` fails immediately, as with `EMFILE`.
        shutdown(listener.as_raw_fd(), Shutdown::Both).expect("the socket is open");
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
        assert!(start.elapsed() >= 2 * RETRY_DELAY, "{:?}", start.elapsed());
        assert_eq!(failures.get(), 3);
    }
}
