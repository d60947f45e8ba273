//! Keeps reading from a client that is not reading its replies yet.
//!
//! Such a client may be blocked while writing a long pipeline. If the store stopped reading too,
//! the two would deadlock. The store therefore buffers the raw bytes and parses them once replies
//! can be written again. Bytes that can no longer be buffered or used are read and discarded, so
//! that the client can finish writing and read its replies.

use std::collections::VecDeque;

use tinykv_types::reply::Reply;
use tokio::time::Instant;

use super::{Connection, READ_BUFFER_BYTES};
use crate::limits::{MEMORY_WAIT_MAX, READ_AHEAD_AFTER, READ_AHEAD_BYTES_MAX};

/// The handling of the next bytes read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InputMode {
    /// The bytes are parsed as commands.
    Commands,
    /// The bytes are buffered.
    Ahead,
    /// The bytes are discarded, and the connection is closed with an error unless it is already
    /// closing.
    Dropped,
}

/// Input that has been read but not parsed yet.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    chunks: VecDeque<Vec<u8>>,
    /// Whether the client has sent its last byte.
    is_ended: bool,
    /// Whether input was discarded because it exceeded the limit.
    pub(super) has_overflowed: bool,
    /// The start of the current stall, during which replies are pending but none is written and no
    /// command can be read.
    pub(super) blocked_since: Option<Instant>,
}

impl ReadAhead {
    /// Returns the memory used by the buffer.
    pub(super) fn bytes(&self) -> usize {
        self.chunks.len() * READ_BUFFER_BYTES
    }

    /// Puts the unparsed rest of a read before the buffered input.
    pub(super) fn put_back(&mut self, rest: &[u8]) {
        self.chunks.push_front(rest.to_vec());
    }

    fn push(&mut self, mut input: &[u8]) {
        if let Some(last) = self.chunks.back_mut() {
            let fitting;
            (fitting, input) = input.split_at(input.len().min(READ_BUFFER_BYTES - last.len()));
            last.extend_from_slice(fitting);
        }
        if !input.is_empty() {
            let mut chunk = Vec::with_capacity(READ_BUFFER_BYTES);
            chunk.extend_from_slice(input);
            self.chunks.push_back(chunk);
        }
    }
}

impl Connection<'_> {
    /// Decides whether to read the socket now and how to handle the bytes. Also returns the time at
    /// which to decide again if nothing happens.
    pub(super) fn next_input(&mut self) -> (Option<InputMode>, Option<Instant>) {
        if self.ahead.chunks.is_empty() && self.can_accept_command() && self.has_memory() {
            self.ahead.blocked_since = None;
            return (Some(InputMode::Commands), None);
        }
        // Only reading shows that a client has left. One read suffices for that while a call runs.
        let is_probe = self.reading && self.pipeline.is_running() && self.ahead.chunks.is_empty();
        if !(self.has_output() || self.client.is_blocked() || is_probe)
            || self.ahead.is_ended
            || self.login.is_some()
        {
            self.ahead.blocked_since = None;
            return (None, None);
        }
        if !self.reading {
            return (Some(InputMode::Dropped), None);
        }
        let has_room = self.ahead.bytes() < READ_AHEAD_BYTES_MAX
            && (self.memory.has_room() || is_probe)
            && self.unauthenticated_bytes.is_none();
        let (input, after) = if has_room {
            (InputMode::Ahead, READ_AHEAD_AFTER)
        } else {
            (InputMode::Dropped, MEMORY_WAIT_MAX)
        };
        let now = Instant::now();
        match *self.ahead.blocked_since.get_or_insert(now) + after {
            from if from <= now => (Some(input), None),
            from => (None, Some(from)),
        }
    }

    /// Handles the bytes of one read. An empty slice means the end of the input.
    pub(super) fn on_input(&mut self, input: InputMode, bytes: &[u8]) {
        self.executor.metrics.input_bytes.inc_by(bytes.len() as u64);
        match input {
            _ if bytes.is_empty() => {
                self.ahead.is_ended = true;
                self.link.closing.request();
            }
            InputMode::Commands => self.on_read(bytes),
            InputMode::Ahead => self.ahead.push(bytes),
            InputMode::Dropped if self.reading => {
                self.ahead.has_overflowed = true;
                self.close_with_reply(Reply::error(
                    "the pipeline is too long, and its remaining commands were not run: \
                 read the answers while sending, or send it in parts",
                ));
            }
            InputMode::Dropped => {}
        }
    }

    /// Parses buffered input into commands, as far as the limits allow.
    pub(super) fn parse_buffered(&mut self) {
        self.resume();
        while self.can_accept_command()
            && let Some(chunk) = self.ahead.chunks.pop_front()
        {
            self.on_read(&chunk);
        }
        let has_more = !self.ahead.chunks.is_empty() || self.is_paused();
        self.reading &= has_more || !self.ahead.is_ended;
        if !self.reading || self.ahead.chunks.is_empty() {
            self.ahead.chunks = VecDeque::new();
        }
    }
}
