//! Keeps reading from a client that does not read its answers yet.
//!
//! Such a client may be blocked in the write of a long pipeline. If the store stopped reading too, both would wait
//! for ever. So its bytes are kept as they came, and become commands when the answers leave again. Bytes that
//! cannot be kept or used any more are read and dropped, so that the client gets to its answers.

use std::collections::VecDeque;

use tokio::time::Instant;

use super::{Connection, READ_BYTES};
use crate::limits::{READ_AHEAD_AFTER, READ_AHEAD_BYTES_MAX, ROOM_WAIT_MAX};
use crate::reply::Reply;

/// The use of the bytes that are read next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Input {
    /// They become commands.
    Commands,
    /// They are kept.
    Ahead,
    /// They are dropped, and end the connection with an error unless it is ending already.
    Dropped,
}

/// Bytes that were read and are no commands yet.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    chunks: VecDeque<Vec<u8>>,
    /// Whether the client has sent its last byte.
    is_ended: bool,
    /// Since when answers wait, none was written and no command could be read.
    pub(super) blocked_since: Option<Instant>,
}

impl ReadAhead {
    /// Returns the memory that it holds.
    pub(super) fn bytes(&self) -> usize {
        self.chunks.len() * READ_BYTES
    }

    fn push(&mut self, mut input: &[u8]) {
        if let Some(last) = self.chunks.back_mut() {
            let fitting;
            (fitting, input) = input.split_at(input.len().min(READ_BYTES - last.len()));
            last.extend_from_slice(fitting);
        }
        if !input.is_empty() {
            let mut chunk = Vec::with_capacity(READ_BYTES);
            chunk.extend_from_slice(input);
            self.chunks.push_back(chunk);
        }
    }
}

impl Connection<'_> {
    /// Returns whether and why the socket is read now, and when to decide that again if nothing happens.
    pub(super) fn next_input(&mut self) -> (Option<Input>, Option<Instant>) {
        if self.ahead.chunks.is_empty() && self.takes_more() && self.has_room() {
            self.ahead.blocked_since = None;
            return (Some(Input::Commands), None);
        }
        if !self.has_output() || self.ahead.is_ended || self.login.is_some() {
            self.ahead.blocked_since = None;
            return (None, None);
        }
        if !self.reading {
            return (Some(Input::Dropped), None);
        }
        let has_room = self.ahead.bytes() < READ_AHEAD_BYTES_MAX
            && self.server.has_room()
            && self.stranger_bytes.is_none();
        let (input, after) = match has_room {
            true => (Input::Ahead, READ_AHEAD_AFTER),
            false => (Input::Dropped, ROOM_WAIT_MAX),
        };
        let now = Instant::now();
        match *self.ahead.blocked_since.get_or_insert(now) + after {
            from if from <= now => (Some(input), None),
            from => (None, Some(from)),
        }
    }

    /// Takes the bytes of one read; none mean that the client has sent all.
    pub(super) fn on_input(&mut self, input: Input, bytes: &[u8]) {
        match input {
            _ if bytes.is_empty() => self.ahead.is_ended = true,
            Input::Commands => self.on_read(bytes),
            Input::Ahead => self.ahead.push(bytes),
            Input::Dropped if self.reading => self.give_up(Reply::error(
                "the pipeline is too long, and its remaining commands were not run: \
                 read the answers while sending, or send it in parts",
            )),
            Input::Dropped => {}
        }
    }

    /// Makes commands of the bytes that were read ahead, as far as there is room.
    pub(super) fn catch_up(&mut self) {
        while self.takes_more()
            && let Some(chunk) = self.ahead.chunks.pop_front()
        {
            self.on_read(&chunk);
        }
        let has_more = !self.ahead.chunks.is_empty() || self.login.is_some();
        self.reading &= has_more || !self.ahead.is_ended;
        if !self.reading || self.ahead.chunks.is_empty() {
            self.ahead.chunks = VecDeque::new();
        }
    }
}
