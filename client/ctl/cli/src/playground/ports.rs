//! Chooses the ports of a playground's processes.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;

/// The source of a playground's ports.
#[derive(Debug)]
pub(super) enum Ports {
    /// The usual ports, plus an offset.
    Fixed(u16),
    /// Ports that the kernel chooses. These sockets stay bound without listening, so that the kernel gives a
    /// port to no other program before its process starts or while it is down.
    Free(Vec<TcpSocket>),
}

impl Ports {
    /// Returns the port to use instead of `usual`.
    pub(super) fn next(&mut self, usual: u16) -> Result<u16, String> {
        match self {
            Ports::Fixed(offset) => Ok(usual + *offset),
            Ports::Free(reserved) => {
                reserve(reserved).map_err(|error| format!("no free port: {error}"))
            }
        }
    }
}

fn reserve(reserved: &mut Vec<TcpSocket>) -> io::Result<u16> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
    // This lets the process bind the port too. It is set afterwards, so that the port is nobody else's.
    socket.set_reuseaddr(true)?;
    let port = socket.local_addr()?.port();
    reserved.push(socket);
    Ok(port)
}
