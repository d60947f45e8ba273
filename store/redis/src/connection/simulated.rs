//! Lets the simulator run connections in virtual time.
//!
//! Parsing, planning, ordering, local reads and calls are the code that stores run. Only the socket and its
//! timers are left out, so the commands must not block, log in or subscribe.

use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use tinykv_process::security::Guard;
use tokio::time::Instant;

use super::{Calls, Connection, MemoryBudget};
use crate::clients::Endpoints;
use crate::execute::jobs::ConnectionState;
use crate::execute::{Executor, ServerParts};

/// The address of both ends of each connection.
const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 6379);

/// Planning may take this long before it yields, so that real time never affects a run.
const PLANNING_TIME_MAX: Duration = Duration::from_hours(24);

/// A Redis server whose connections are streams of bytes. It needs no runtime.
#[derive(Debug)]
pub struct SimulatedServer {
    executor: Executor,
    memory: MemoryBudget,
}

impl SimulatedServer {
    /// Creates a server without authentication.
    pub fn new(parts: ServerParts) -> SimulatedServer {
        SimulatedServer {
            memory: MemoryBudget::new(parts.bytes_max),
            executor: Executor::new(parts, ADDRESS.port()),
        }
    }

    /// Serves one connection until `input` ends. Each call of `output` has whole replies.
    pub async fn converse(&self, mut input: BoxStream<'_, Bytes>, output: &(dyn Fn(Bytes) + Sync)) {
        let (executor, link) = (&self.executor, ConnectionState::default());
        let session = Arc::<Guard>::default().unencrypted_session(ADDRESS);
        let client = executor.shared.clients.add(Endpoints {
            peer: ADDRESS,
            local: ADDRESS,
        });
        let mut connection = Connection::new(executor, &self.memory, &session, &link, &client);
        connection.yield_at = Some(Instant::now() + PLANNING_TIME_MAX);
        let mut calls = Calls::new();
        loop {
            connection.parse_buffered();
            connection.advance(&mut calls);
            if !connection.out.is_empty() {
                output(connection.out.split().freeze());
                continue;
            }
            let may_read = connection.can_accept_command();
            tokio::select! {
                biased;
                () = poll_fn(|context| connection.poll_deferred_reads(context)) => {}
                Some(finished) = calls.next() => connection.end(finished),
                bytes = input.next(), if may_read => match bytes {
                    Some(bytes) => connection.on_read(&bytes),
                    None => return,
                },
            }
        }
    }
}
