//! A non-blocking socket, with or without TLS, that needs no runtime.

use std::io::{self, Read, Write};

use mio::net::TcpStream;
use tinykv_tls::Stream;
use tokio_rustls::{TlsStream, rustls};

/// An accepted connection after its handshake.
pub(super) struct Socket {
    pub(super) tcp: TcpStream,
    tls: Option<Box<rustls::Connection>>,
}

impl Socket {
    /// Takes a stream out of tokio's reactor.
    pub(super) fn new(stream: Stream) -> io::Result<Socket> {
        let (tcp, tls) = match stream {
            Stream::Left(tcp) => (tcp, None),
            Stream::Right(tls) => match *tls {
                TlsStream::Server(tls) => {
                    let (tcp, session) = tls.into_inner();
                    (tcp, Some(Box::new(session.into())))
                }
                TlsStream::Client(_) => {
                    return Err(io::Error::other("the connection was not accepted here"));
                }
            },
        };
        Ok(Socket {
            tcp: TcpStream::from_std(tcp.into_std()?),
            tls,
        })
    }

    /// Returns whether a read that does not fill its buffer has emptied the socket. With TLS it may
    /// only have reached the end of a record.
    pub(super) fn drains_on_short_read(&self) -> bool {
        self.tls.is_none()
    }

    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.tcp.read(buffer);
        };
        loop {
            match tls.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
            tls.read_tls(&mut self.tcp)?;
            tls.process_new_packets().map_err(io::Error::other)?;
        }
    }

    /// Writes a few bytes. It fails if the other side has stopped reading them.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else {
            return self.tcp.write_all(bytes);
        };
        tls.writer().write_all(bytes)?;
        while tls.wants_write() {
            tls.write_tls(&mut self.tcp)?;
        }
        Ok(())
    }
}
