//! Connections on which another process of the cluster sends frames instead of HTTP, or asks for a
//! relay.
//!
//! They share the port, the TLS handshake, the authorisation and the connection slots of the gRPC
//! stream that they replace. A connection that is not admitted is closed, and its sender then learns
//! the reason through gRPC.

use std::fmt;
use std::sync::Arc;

use tinykv_tls::{RELAY_MARK, Stream};

use super::connection::Connection;

/// The first byte of a direct connection. It begins no HTTP request and no TLS handshake, so an older
/// release answers with an HTTP error.
pub const DIRECT_MARK: u8 = 0xf7;

/// The gRPC method whose rules apply to a direct connection.
const METHOD: &str = "/tinykv.peer.Peer/Deliver";

/// An admitted direct connection, positioned after its first byte.
pub struct DirectConnection {
    /// Whether the caller asks for a relay.
    pub is_relay: bool,
    /// The connection's byte stream.
    pub stream: Stream,
    /// Counts the connection against its limits until it is dropped.
    pub slot: Box<dyn Send>,
}

/// The receiver of direct connections. It must not block.
#[derive(Clone)]
pub struct DirectHandler(pub Arc<dyn Fn(DirectConnection) + Send + Sync>);

impl fmt::Debug for DirectHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DirectHandler")
    }
}

/// Waits for a connection's first byte. Returns the connection if it is for the HTTP server.
pub(super) async fn divert_if_direct(
    mut connection: Connection,
    handler: impl Future<Output = Option<DirectHandler>>,
) -> Option<Connection> {
    if ![DIRECT_MARK, RELAY_MARK].contains(&connection.peek().await.ok()?) {
        return Some(connection);
    }
    let Some(handler) = handler.await else {
        return Some(connection);
    };
    if connection.origin().admits(METHOD).await {
        (handler.0)(connection.into_direct());
    }
    None
}
