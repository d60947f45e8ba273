//! Feeds a connection's input into its pipeline: parses, authorizes and plans each command.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tinykv_process::security::{Denial, STRANGER_BYTES_MAX, Session};

use super::Connection;
use crate::command::{self, Action, Call};
use crate::limits::{CONNECTION_BYTES_MAX, CONNECTION_BYTES_MIN};
use crate::reply::Reply;
use crate::splitter::ARGUMENT_COST_BYTES;
use crate::{access, local};

/// The commands allowed before authentication.
const FOR_STRANGERS: [&str; 2] = ["quit", "reset"];

/// A login command whose secret is being verified.
pub(super) struct PendingLogin {
    words: Vec<Bytes>,
    /// The input that followed the command.
    rest: Vec<u8>,
}

impl Connection<'_> {
    pub(super) fn on_read(&mut self, input: &[u8]) {
        // Only earlier reads count toward the limit, because this one may contain a login followed
        // by commands.
        let before = self.stranger_bytes;
        self.stranger_bytes = before.map(|bytes| bytes + input.len());
        match before {
            Some(STRANGER_BYTES_MAX..) => {
                let denial = self.caller.refused("connect", Denial::Stranger);
                self.give_up(access::refusal(&denial));
            }
            _ => self.take(input),
        }
    }

    /// Returns a future that verifies the pending login, if any. Pass its result to
    /// [`Connection::on_login`].
    pub(super) fn check_login(&self) -> Option<BoxFuture<'static, Result<Session, Denial>>> {
        let login = access::claim(&self.login.as_ref()?.words).and_then(access::login);
        let certified = self.certified.clone();
        Some(async move { certified.log_in(login).await }.boxed())
    }

    pub(super) fn on_login(&mut self, caller: Result<Session, Denial>) {
        let PendingLogin { words, rest } = self.login.take().expect("it was being checked");
        match caller {
            Ok(caller) => {
                self.stranger_bytes = None;
                self.become_caller(caller);
                self.on_command(&words);
            }
            Err(denial) => self.pipeline.push_answer(access::refusal(&denial), None),
        }
        self.take(&rest);
    }

    fn take(&mut self, mut input: &[u8]) {
        while self.reading && self.login.is_none() {
            match self.splitter.next(&mut input) {
                // A login inside a transaction falls through to the next arm and is rejected.
                Ok(Some(words))
                    if self.session.queue.is_none() && access::claim(&words).is_some() =>
                {
                    self.login = Some(PendingLogin {
                        words,
                        rest: input.to_vec(),
                    });
                }
                Ok(Some(words)) => {
                    self.on_command(&words);
                    self.splitter.recycle(words);
                }
                Ok(None) => break,
                Err(error) if error.is_passed() => {
                    self.session.spoil();
                    let refusal = Reply::error(error.to_string());
                    self.pipeline.push_answer(refusal, None);
                }
                Err(error) => self.give_up(Reply::error(error.to_string())),
            }
        }
    }

    fn on_command(&mut self, words: &[Bytes]) {
        if let Err(denial) = self.caller.check_known()
            && !FOR_STRANGERS.contains(&command::name(words))
        {
            self.session.spoil();
            return self.refuse(command::name(words), denial);
        }
        let (name, action) = command::plan(words, &mut self.session);
        self.server.figures.on_command(name);
        match action {
            Action::Answer(reply) => self.pipeline.push_answer(reply, None),
            Action::Speak(protocol, reply) => {
                if name == "reset" {
                    self.become_caller(self.certified.clone());
                }
                self.pipeline.push_answer(reply, Some(protocol));
            }
            Action::Info(sections) => {
                let text = self.server.facts().text(&sections);
                match sections.have("keyspace") && access::check(&Call::Count, &self.caller).is_ok()
                {
                    true => self.pipeline.push_call(Call::CountBehind(text), 0),
                    false => self.pipeline.push_answer(Reply::Text(text), None),
                }
            }
            Action::Time => self.pipeline.push_answer(self.server.time(), None),
            Action::Quit(reply) => self.give_up(reply),
            Action::Drop => self.reading = false,
            Action::Call(call) => match access::check(&call, &self.caller) {
                Ok(()) if let Some(reply) = self.read_at_once(&call) => {
                    self.reads_at_once += 1;
                    self.pipeline.push_answer(reply, None);
                }
                Ok(()) => {
                    let size = words.iter().map(|word| word.len() + ARGUMENT_COST_BYTES);
                    self.pipeline.push_call(call, size.sum());
                }
                Err(denial) => self.refuse(name, denial),
            },
        }
    }

    /// Returns the reply to a point read that needs no call. The read must not overtake a command
    /// on one of its keys, and there must be room for another reply.
    fn read_at_once(&self, call: &Call) -> Option<Reply> {
        let keys = call.point_reads()?;
        let bytes_max = match self.server.has_room() {
            true => CONNECTION_BYTES_MAX,
            false => CONNECTION_BYTES_MIN,
        };
        if self.pending_bytes() >= bytes_max || !self.pipeline.is_free(keys) {
            return None;
        }
        local::answer(self.server.local.as_ref(), call).ok()
    }

    fn become_caller(&mut self, caller: Session) {
        self.session.user = caller.name().map(str::to_owned);
        self.caller = caller;
    }

    fn refuse(&mut self, command: &str, denial: Denial) {
        let denial = self.caller.refused(command, denial);
        self.pipeline.push_answer(access::refusal(&denial), None);
    }
}
