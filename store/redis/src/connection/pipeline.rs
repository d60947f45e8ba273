//! Schedules the commands of one connection and orders their replies.
//!
//! A client need not wait for a reply before it sends the next command. Commands run concurrently
//! if they access different keys or only read the same ones. If two commands access the same key
//! and one of them writes it, the later waits for the earlier. A job, or a command over the whole key
//! space, waits for all earlier commands and blocks all later ones. Every reply is therefore the same as
//! in sequential execution, and replies are sent in command order.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use tinykv_types::reply::{Protocol, Reply};

use crate::plan::{Access, Call};

/// The sequence number of a command within its connection, starting at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct SequenceNumber(u64);

/// The initial estimate of the size of a read's reply, in bytes.
const FIRST_READ_BYTES: usize = 256 << 10;

/// A reply that is ready to be sent.
#[derive(Debug, PartialEq)]
pub(super) struct Answer {
    pub(super) reply: Reply,
    /// The protocol version to use from this reply onward, if it changes.
    pub(super) new_protocol: Option<Protocol>,
}

/// The commands of a connection whose replies have not been sent yet.
#[derive(Debug)]
pub(super) struct Pipeline {
    /// The commands in order. The front entry has the number `first`.
    entries: VecDeque<Entry>,
    /// Number of commands already removed from the pipeline.
    first: u64,
    /// The commands with no remaining key conflicts, in no particular order.
    ready: VecDeque<SequenceNumber>,
    /// The unfinished commands over the whole key space, in order.
    barriers: VecDeque<SequenceNumber>,
    /// The unfinished commands that access each key.
    keys: HashMap<Bytes, KeyUsers>,
    /// Number of calls in flight.
    running: usize,
    /// Number of reads in flight.
    reads: usize,
    /// The estimated size of a read's reply. It rises immediately to the size of a larger reply,
    /// and decays with each smaller one.
    read_bytes: usize,
    /// Total size of the unfinished commands and unsent replies.
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    state: State,
    /// This entry's share of `bytes`.
    size: usize,
    /// Number of commands that this one is waiting for.
    blockers: usize,
    /// The commands waiting for this one.
    blocked: Vec<SequenceNumber>,
}

#[derive(Debug)]
enum State {
    /// A read that will be [answered locally](super::local_reads) or become a call. No call follows it.
    Deferred,
    Waiting(Call),
    Running(Access),
    Done(Answer),
}

/// The most recent commands that access a key.
#[derive(Debug, Default)]
struct KeyUsers {
    /// The last writer, unless it has finished.
    writer: Option<SequenceNumber>,
    /// The readers that follow the last writer.
    readers: Vec<SequenceNumber>,
}

impl Default for Pipeline {
    fn default() -> Pipeline {
        Pipeline {
            entries: VecDeque::new(),
            first: 0,
            ready: VecDeque::new(),
            barriers: VecDeque::new(),
            keys: HashMap::new(),
            running: 0,
            reads: 0,
            read_bytes: FIRST_READ_BYTES,
            bytes: 0,
        }
    }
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

    /// Returns the number of calls in flight.
    pub(super) fn running_count(&self) -> usize {
        self.running
    }

    /// Returns the memory used by commands and replies.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the estimated total size of the replies to in-flight reads.
    pub(super) fn expected_bytes(&self) -> usize {
        self.reads * self.read_bytes
    }

    /// Returns whether no unfinished command accesses any of `keys`. A new command on them may then
    /// be executed before it is added.
    pub(super) fn is_free(&self, keys: &[Bytes]) -> bool {
        self.barriers.is_empty() && !keys.iter().any(|key| self.keys.contains_key(key))
    }

    /// Returns whether any call is unfinished.
    pub(super) fn has_calls(&self) -> bool {
        self.running > 0 || !self.ready.is_empty()
    }

    /// Adds a command whose reply is already known.
    pub(super) fn push_answer(&mut self, reply: Reply, speak: Option<Protocol>) {
        let size = reply.size();
        self.push(
            State::Done(Answer {
                reply,
                new_protocol: speak,
            }),
            size,
        );
    }

    /// Adds a command that requires a call. `size` is the memory used by its words.
    pub(super) fn push_call(&mut self, call: Call, size: usize) {
        let number = self.push_deferred(size);
        self.queue_deferred(number, call);
    }

    /// Adds a command that must be answered or queued before any later call is.
    pub(super) fn push_deferred(&mut self, size: usize) -> SequenceNumber {
        self.push(State::Deferred, size)
    }

    /// Records the reply of a deferred command.
    pub(super) fn answer_deferred(&mut self, number: SequenceNumber, reply: Reply) {
        let (size, entry) = (reply.size(), self.entry(number));
        entry.state = State::Done(Answer {
            reply,
            new_protocol: None,
        });
        let before = std::mem::replace(&mut entry.size, size);
        self.bytes = self.bytes + size - before;
    }

    /// Turns a deferred command into a call.
    pub(super) fn queue_deferred(&mut self, number: SequenceNumber, call: Call) {
        let access = call.access();
        self.entry(number).state = State::Waiting(call);
        let blockers = match &access {
            Access::Everything => {
                self.barriers.push_back(number);
                0
            }
            Access::Read(keys) => self.register_keys(number, keys, false),
            Access::Write(keys) => self.register_keys(number, keys, true),
        };
        self.entry(number).blockers = blockers;
        if blockers == 0 {
            self.ready.push_back(number);
        }
    }

    /// Starts a call that is ready, if there is one.
    pub(super) fn begin(&mut self) -> Option<(SequenceNumber, Call)> {
        self.begin_if(|pipeline, number| pipeline.may_begin(number))
    }

    /// Starts the call whose reply is due next, unless it has already started.
    pub(super) fn begin_first(&mut self) -> Option<(SequenceNumber, Call)> {
        self.begin_if(|pipeline, number| number.0 == pipeline.first)
    }

    fn begin_if(
        &mut self,
        may: impl Fn(&Pipeline, SequenceNumber) -> bool,
    ) -> Option<(SequenceNumber, Call)> {
        let at = self.ready.iter().position(|number| may(self, *number))?;
        let number = self.ready.remove(at)?;
        let entry = self.entry(number);
        let running = State::Running(Access::Everything);
        let State::Waiting(call) = std::mem::replace(&mut entry.state, running) else {
            unreachable!("what is ready waits");
        };
        let access = call.access();
        let reads = access.may_reply_with_data();
        entry.state = State::Running(access);
        self.running += 1;
        self.reads += usize::from(reads);
        Some((number, call))
    }

    /// Records the reply of a finished call and unblocks the commands waiting for it.
    pub(super) fn end(&mut self, number: SequenceNumber, reply: Reply) {
        let size = reply.size();
        let entry = self.entry(number);
        let answer = Answer {
            reply,
            new_protocol: None,
        };
        let State::Running(access) = std::mem::replace(&mut entry.state, State::Done(answer))
        else {
            unreachable!("only what was begun ends");
        };
        let before = std::mem::replace(&mut entry.size, size);
        let blocked = std::mem::take(&mut entry.blocked);
        self.bytes = self.bytes + size - before;
        self.running -= 1;
        if access.may_reply_with_data() {
            self.reads -= 1;
            self.read_bytes = size.max(self.read_bytes.midpoint(size));
        }
        match access {
            Access::Everything => self.barriers.retain(|it| *it != number),
            Access::Read(keys) | Access::Write(keys) => self.unregister_keys(number, &keys),
        }
        for waiting in blocked {
            let entry = self.entry(waiting);
            entry.blockers -= 1;
            if entry.blockers == 0 {
                self.ready.push_back(waiting);
            }
        }
    }

    /// Makes a running read wait again, after its reply of `reply_bytes` was dropped.
    pub(super) fn postpone(&mut self, number: SequenceNumber, read: Call, reply_bytes: usize) {
        self.entry(number).state = State::Waiting(read);
        self.ready.push_front(number);
        self.running -= 1;
        self.reads -= 1;
        self.read_bytes = self.read_bytes.max(reply_bytes);
    }

    /// Returns the calls that have not started, in order.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &Call> {
        self.entries.iter().filter_map(|entry| match &entry.state {
            State::Waiting(call) => Some(call),
            State::Deferred | State::Running(_) | State::Done(_) => None,
        })
    }

    /// Records the replies of a running job and of the [waiting](Pipeline::waiting) calls that were
    /// executed with it.
    pub(super) fn end_batch(&mut self, mut number: SequenceNumber, replies: Vec<Reply>) {
        for reply in replies {
            while matches!(self.entry(number).state, State::Done(_)) {
                number.0 += 1;
            }
            if matches!(self.entry(number).state, State::Waiting(_)) {
                self.begin_if(|_, ready| ready == number);
            }
            self.end(number, reply);
        }
    }

    /// Drops a running job and all later commands.
    pub(super) fn abandon(&mut self, number: SequenceNumber) {
        self.entries.truncate((number.0 - self.first) as usize);
        *self = Pipeline {
            bytes: self.entries.iter().map(|entry| entry.size).sum(),
            entries: std::mem::take(&mut self.entries),
            first: self.first,
            ..Pipeline::default()
        };
    }

    /// Removes and returns the next reply, if it is ready.
    pub(super) fn next_answer(&mut self) -> Option<Answer> {
        let front = self.entries.front()?;
        if !matches!(front.state, State::Done(_)) {
            return None;
        }
        let entry = self.entries.pop_front()?;
        self.first += 1;
        self.bytes -= entry.size;
        match entry.state {
            State::Done(answer) => Some(answer),
            State::Deferred | State::Waiting(_) | State::Running(_) => None,
        }
    }

    fn push(&mut self, state: State, size: usize) -> SequenceNumber {
        let number = self.next_number();
        self.bytes += size;
        self.entries.push_back(Entry {
            state,
            size,
            blockers: 0,
            blocked: Vec::new(),
        });
        number
    }

    fn entry(&mut self, number: SequenceNumber) -> &mut Entry {
        let at = number.0.checked_sub(self.first);
        let entry = at.and_then(|at| self.entries.get_mut(at as usize));
        entry.expect("only what has not left is named")
    }

    /// Returns whether a ready command may start. It must not follow an unfinished command over the
    /// whole key space. If it is such a command itself, all earlier commands must have finished.
    fn may_begin(&self, number: SequenceNumber) -> bool {
        match self.barriers.front() {
            None => true,
            Some(first) if number == *first => {
                let before = (number.0 - self.first) as usize;
                let mut before = self.entries.iter().take(before);
                before.all(|entry| matches!(entry.state, State::Done(_)))
            }
            Some(first) => number < *first,
        }
    }

    /// Registers a command as a user of `keys`, and returns the number of commands it must wait
    /// for. A command that names a key twice does not wait for itself.
    fn register_keys(&mut self, number: SequenceNumber, keys: &[Bytes], writes: bool) -> usize {
        let mut blockers = Vec::new();
        for key in keys {
            let users = self.keys.entry(key.clone()).or_default();
            let writer = users.writer.filter(|writer| *writer != number);
            if writes {
                let readers = std::mem::take(&mut users.readers);
                // Waiting for the readers suffices, because they already wait for the previous
                // writer.
                if readers.is_empty() {
                    blockers.extend(writer)
                } else {
                    blockers.extend(readers)
                }
                users.writer = Some(number);
            } else {
                blockers.extend(writer);
                if users.readers.last() != Some(&number) {
                    users.readers.push(number);
                }
            }
        }
        blockers.sort_unstable();
        blockers.dedup();
        for blocker in &blockers {
            self.entry(*blocker).blocked.push(number);
        }
        blockers.len()
    }

    /// Unregisters a finished command from its keys.
    fn unregister_keys(&mut self, number: SequenceNumber, keys: &[Bytes]) {
        for key in keys {
            let Some(users) = self.keys.get_mut(key) else {
                continue;
            };
            if users.writer == Some(number) {
                users.writer = None;
            }
            users.readers.retain(|reader| *reader != number);
            if users.writer.is_none() && users.readers.is_empty() {
                self.keys.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests;
