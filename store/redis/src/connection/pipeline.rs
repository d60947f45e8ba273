//! Queues the commands of one connection, and orders their replies.
//!
//! A client need not wait for a reply before it sends the next command. One call runs at a time, for the
//! oldest unfinished command and for those after it that can share the call. The commands therefore take
//! effect in order (U7), and their replies are sent in that order.

use std::collections::VecDeque;

use tinykv_types::reply::{Protocol, Reply};

use crate::execute::local::Freshness;
use crate::plan::Call;

/// The sequence number of a command within its connection, starting at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct SequenceNumber(u64);

/// A reply that is ready to be sent.
#[derive(Debug, PartialEq)]
pub(super) struct Answer {
    pub(super) reply: Reply,
    /// The protocol version to use from this reply onward, if it changes.
    pub(super) new_protocol: Option<Protocol>,
}

/// A command that has no reply yet.
#[derive(Debug)]
pub(super) struct Unfinished {
    number: SequenceNumber,
    pub(super) call: Call,
    /// The connection's setting for local reads when the command was parsed.
    pub(super) freshness: Freshness,
}

/// The commands of a connection whose replies have not been sent yet.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// The commands in order. The front entry has the number `first`.
    entries: VecDeque<Entry>,
    /// Number of commands already removed from the pipeline.
    first: u64,
    /// The entries without an answer, in order.
    unfinished: VecDeque<Unfinished>,
    /// Whether a call for the leading unfinished commands is in flight.
    is_running: bool,
    /// Total size of the unfinished commands and unsent replies.
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    answer: Option<Answer>,
    /// This entry's share of `bytes`.
    size: usize,
}

impl Pipeline {
    /// Returns the number of commands whose replies have not been sent.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the number that the next command will have.
    pub(super) fn next_number(&self) -> SequenceNumber {
        SequenceNumber(self.first + self.entries.len() as u64)
    }

    /// Returns the number of commands before `number` whose replies have not been sent.
    pub(super) fn unsent_before(&self, number: SequenceNumber) -> u64 {
        number.0.saturating_sub(self.first)
    }

    /// Returns whether a call is in flight.
    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Returns the memory used by commands and replies.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the commands that have no reply yet, including the running ones.
    pub(super) fn unfinished(&self) -> &VecDeque<Unfinished> {
        &self.unfinished
    }

    /// Returns whether a reply can be sent.
    pub(super) fn has_answer(&self) -> bool {
        self.entries.front().is_some_and(|it| it.answer.is_some())
    }

    /// Adds a command whose reply is already known.
    pub(super) fn push_answer(&mut self, reply: Reply, new_protocol: Option<Protocol>) {
        let size = reply.size();
        let answer = Answer {
            reply,
            new_protocol,
        };
        self.push(Some(answer), size);
    }

    /// Adds a command that has to wait. `size` is the memory used by its words.
    pub(super) fn push_call(&mut self, call: Call, freshness: Freshness, size: usize) {
        self.unfinished.push_back(Unfinished {
            number: self.next_number(),
            call,
            freshness,
        });
        self.push(None, size);
    }

    /// Records that a call has begun, and returns the oldest command in it. Returns `None` if another call
    /// is in flight, or no command waits.
    pub(super) fn begin(&mut self) -> Option<Call> {
        let first = self.unfinished.front().filter(|_| !self.is_running)?;
        self.is_running = true;
        Some(first.call.clone())
    }

    /// Records that the call in flight has ended. Its commands wait again until they are answered.
    pub(super) fn end(&mut self) {
        self.is_running = false;
    }

    /// Records the reply to the oldest unfinished command.
    pub(super) fn answer_first(&mut self, reply: Reply) {
        let first = self.unfinished.pop_front();
        self.answer(first.expect("each reply has a command").number, reply);
    }

    /// Answers the waiting commands that `fails` selects with an error.
    pub(super) fn fail_waiting(&mut self, error: &Reply, fails: impl Fn(&Call) -> bool) {
        assert!(!self.is_running, "a command that was sent may take effect");
        for command in std::mem::take(&mut self.unfinished) {
            if fails(&command.call) {
                self.answer(command.number, error.clone());
            } else {
                self.unfinished.push_back(command);
            }
        }
    }

    /// Drops the oldest unfinished command and all later commands.
    pub(super) fn abandon(&mut self) {
        let count = self.entries.iter().take_while(|it| it.answer.is_some());
        self.entries.truncate(count.count());
        self.unfinished.clear();
        self.bytes = self.entries.iter().map(|entry| entry.size).sum();
    }

    /// Removes and returns the next reply, if it is ready.
    pub(super) fn next_answer(&mut self) -> Option<Answer> {
        let entry = self.entries.pop_front_if(|it| it.answer.is_some())?;
        self.first += 1;
        self.bytes -= entry.size;
        entry.answer
    }

    fn push(&mut self, answer: Option<Answer>, size: usize) {
        self.bytes += size;
        self.entries.push_back(Entry { answer, size });
    }

    fn answer(&mut self, number: SequenceNumber, reply: Reply) {
        let entry = &mut self.entries[(number.0 - self.first) as usize];
        let size = reply.size();
        self.bytes = self.bytes + size - std::mem::replace(&mut entry.size, size);
        entry.answer = Some(Answer {
            reply,
            new_protocol: None,
        });
    }
}

#[cfg(test)]
mod tests;
