//! The receiving side of direct connections, which a shard's thread polls between its runs.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use mio::{Events, Interest, Poll, Token, Waker};
use tinykv_replica::PeerMessage;

use super::frames::{self, ALIVE, PONG, Payload};
use super::socket::Socket;
use super::{AdmittedStore, CONTROL_LANE, Rejection, Transport};

/// The token of the waker. Connections have higher ones.
const WAKER: Token = Token(0);

/// Size of a connection's buffer, unless a larger frame is arriving.
const BUFFER_BYTES: usize = 64 << 10;

/// Bytes after which one connection's turn ends, so that a run and the other connections follow.
const TURN_BYTES_MAX: usize = 4 << 20;

/// Minimum interval between signs of life. It is well below the sender's interval between pings.
const ALIVE_INTERVAL: Duration = Duration::from_millis(600);

/// Silence after which a connection is closed. A live sender pings every second.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// A direct connection whose hello was admitted.
pub(crate) struct IncomingConnection {
    socket: Socket,
    sender: AdmittedStore,
    lane: u8,
    /// Whether a ping awaits its pong.
    is_pinged: bool,
    buffer: Vec<u8>,
    /// The number of bytes in `buffer` that are read but not processed.
    filled: usize,
    /// Whether the socket may have more to read.
    is_readable: bool,
    /// Whether the sender has closed its side, so that no further event will come.
    is_closing: bool,
    /// The time of the last sign of life, which followed a read.
    answered_at: Duration,
    _slot: Box<dyn Send>,
}

/// The reason a connection ends.
enum CloseReason {
    Closed,
    Refused(Rejection),
}

impl From<Rejection> for CloseReason {
    fn from(refused: Rejection) -> CloseReason {
        CloseReason::Refused(refused)
    }
}

/// The incoming connections of one thread. That thread sleeps here.
pub(crate) struct IncomingConnections {
    poll: Poll,
    events: Events,
    connections: BTreeMap<Token, IncomingConnection>,
    last_token: Token,
    /// The connections that may have more to read.
    readable: Vec<Token>,
    /// A buffer for the messages of one frame.
    messages: Vec<PeerMessage>,
}

impl IncomingConnections {
    /// Returns an empty set, and a function that interrupts its [`IncomingConnections::wait`].
    pub(crate) fn new() -> io::Result<(IncomingConnections, impl Fn() + Send + Sync + 'static)> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), WAKER)?;
        let listening = IncomingConnections {
            poll,
            events: Events::with_capacity(256),
            connections: BTreeMap::new(),
            last_token: WAKER,
            readable: Vec::new(),
            messages: Vec::new(),
        };
        Ok((listening, move || {
            waker.wake().expect("an open waker can be written to")
        }))
    }

    pub(crate) fn add(&mut self, mut incoming: IncomingConnection) {
        self.last_token.0 += 1;
        let registry = self.poll.registry();
        match registry.register(
            &mut incoming.socket.tcp,
            self.last_token,
            Interest::READABLE,
        ) {
            Ok(()) => drop(self.connections.insert(self.last_token, incoming)),
            Err(error) => tracing::warn!("cannot watch the connection of a peer: {error}"),
        }
    }

    /// Waits up to `patience` until a connection has something to read or the waker is called.
    pub(crate) fn wait(&mut self, patience: Duration) {
        let patience = if self.readable.is_empty() {
            patience
        } else {
            Duration::ZERO
        };
        if let Err(error) = self.poll.poll(&mut self.events, Some(patience)) {
            return assert_eq!(
                error.kind(),
                io::ErrorKind::Interrupted,
                "cannot poll: {error}"
            );
        }
        for event in &self.events {
            if let Some(incoming) = self.connections.get_mut(&event.token()) {
                incoming.is_closing |= event.is_read_closed() || event.is_error();
                if !std::mem::replace(&mut incoming.is_readable, true) {
                    self.readable.push(event.token());
                }
            }
        }
    }

    /// Reads the readable connections, and passes their frames to `transport`.
    pub(crate) fn read(&mut self, transport: &Transport) {
        self.readable.retain(|token| {
            let Some(incoming) = self.connections.get_mut(token) else {
                return false;
            };
            let Err(end) = incoming.read(transport, &mut self.messages) else {
                return incoming.is_readable;
            };
            if let CloseReason::Refused(refused) = end {
                // The sender also notices the end without its reason.
                let _unheard = incoming.socket.write(&frames::encode_refusal(&refused));
                transport.shared.refuse(refused);
            }
            self.connections.remove(token);
            false
        });
    }

    /// Closes the connections of senders that have vanished.
    pub(crate) fn close_silent(&mut self, now: Duration) {
        self.connections
            .retain(|_, it| now < it.answered_at + IDLE_TIMEOUT);
    }
}

impl IncomingConnection {
    pub(super) fn new(
        socket: Socket,
        lane: u8,
        guest: AdmittedStore,
        slot: Box<dyn Send>,
        now: Duration,
    ) -> IncomingConnection {
        IncomingConnection {
            socket,
            sender: guest,
            lane,
            is_pinged: false,
            buffer: vec![0; BUFFER_BYTES],
            filled: 0,
            is_readable: false,
            is_closing: false,
            answered_at: now,
            _slot: slot,
        }
    }

    fn read(
        &mut self,
        transport: &Transport,
        messages: &mut Vec<PeerMessage>,
    ) -> Result<(), CloseReason> {
        let mut bytes = 0;
        while self.is_readable && bytes < TURN_BYTES_MAX {
            let room = &mut self.buffer[self.filled..];
            match self.socket.read(room) {
                Ok(0) => return Err(CloseReason::Closed),
                Ok(count) => {
                    self.is_readable = count == room.len()
                        || self.is_closing
                        || !self.socket.drains_on_short_read();
                    self.filled += count;
                    bytes += count;
                    self.take_frames(transport, messages)?;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_readable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return Err(CloseReason::Closed),
            }
        }
        let now = transport.shared.env.now();
        let sign = if std::mem::take(&mut self.is_pinged) {
            PONG
        } else {
            ALIVE
        };
        if sign == PONG || (bytes > 0 && now >= self.answered_at + ALIVE_INTERVAL) {
            self.answered_at = now;
            self.socket
                .write(&[sign])
                .map_err(|_| CloseReason::Closed)?;
        }
        Ok(())
    }

    /// Processes the whole frames in the buffer, and makes room for the rest of the next one.
    fn take_frames(
        &mut self,
        transport: &Transport,
        messages: &mut Vec<PeerMessage>,
    ) -> Result<(), Rejection> {
        let mut start = 0;
        while let Some(len) = frames::frame_len(&self.buffer[start..self.filled])?
            && start + len <= self.filled
        {
            match frames::decode_frame(&self.buffer[start..start + len])? {
                Payload::Messages(payload) => transport.receive(&self.sender, payload, messages)?,
                Payload::Heartbeat(heartbeat) => transport.on_heartbeat(&self.sender, heartbeat)?,
                Payload::Read(message) => transport.on_read_message(&self.sender, message)?,
                Payload::Ping => self.is_pinged = self.lane == CONTROL_LANE,
                Payload::Hello { .. } => {
                    return Err(Rejection::OutOfOrder {
                        expected: "a frame",
                    });
                }
            }
            start += len;
        }
        if start > 0 {
            self.buffer.copy_within(start..self.filled, 0);
            self.filled -= start;
        }
        // The buffer grows with the bytes that arrive, not with the length that a header claims.
        if self.filled == self.buffer.len() {
            // In a development build, `resize` writes byte by byte and would stall the shard.
            let mut larger = vec![0; self.filled * 2];
            larger[..self.filled].copy_from_slice(&self.buffer);
            self.buffer = larger;
        } else if self.filled == 0 && self.buffer.len() > BUFFER_BYTES {
            self.buffer = vec![0; BUFFER_BYTES];
        }
        Ok(())
    }
}
