//! A blocking socket to a Redis server, with or without TLS.
//!
//! Redis closes a connection that is idle for its `timeout`. A new connection would lose the watched key, so a thread
//! can send empty lines instead, which get no reply.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_rustls::rustls::{ClientConnection, StreamOwned};

use super::address::Address;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Half of the shortest `timeout`.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// A connected socket.
pub(super) struct Socket {
    /// Locked across each read and write, so that no empty line lands inside a command.
    stream: Arc<Mutex<dyn Stream>>,
    /// A second handle, for the options.
    pub(super) tcp: TcpStream,
}

impl Socket {
    pub(super) fn connect(address: &Address, io_timeout: Duration) -> io::Result<Socket> {
        let host = address.host.trim_matches(['[', ']']);
        let mut tcp = Err(ErrorKind::AddrNotAvailable.into());
        for candidate in (host, address.port).to_socket_addrs()? {
            tcp = tcp.or_else(|_| TcpStream::connect_timeout(&candidate, CONNECT_TIMEOUT));
        }
        let tcp = tcp?;
        tcp.set_nodelay(true)?;
        tcp.set_read_timeout(Some(io_timeout))?;
        tcp.set_write_timeout(Some(io_timeout))?;
        let stream: Arc<Mutex<dyn Stream>> = match address.tls.clone() {
            None => Arc::new(Mutex::new(tcp.try_clone()?)),
            Some(config) => {
                let name = host.to_owned().try_into().map_err(io::Error::other)?;
                let session = ClientConnection::new(config, name).map_err(io::Error::other)?;
                Arc::new(Mutex::new(StreamOwned::new(session, tcp.try_clone()?)))
            }
        };
        Ok(Socket { stream, tcp })
    }

    /// Sends whole commands.
    pub(super) fn send(&self, commands: &[u8]) -> io::Result<()> {
        send(&self.stream, commands)
    }

    /// Starts the thread that sends empty lines. It is not joined, and ends soon after the socket is dropped.
    pub(super) fn keep_alive(&self) -> io::Result<()> {
        let stream = Arc::downgrade(&self.stream);
        let run = move || loop {
            std::thread::park_timeout(KEEPALIVE_INTERVAL);
            if stream
                .upgrade()
                .is_none_or(|it| send(&it, b"\r\n").is_err())
            {
                break;
            }
        };
        std::thread::Builder::new()
            .name("redis-keepalive".to_owned())
            .spawn(run)
            .map(drop)
    }
}

impl Read for Socket {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.stream.lock().read(out)
    }
}

fn send(stream: &Mutex<dyn Stream>, bytes: &[u8]) -> io::Result<()> {
    let mut stream = stream.lock();
    stream.write_all(bytes)?;
    stream.flush()
}
