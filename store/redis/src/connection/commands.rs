//! Feeds a connection's input into its pipeline: parses, authorizes and plans each command.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tinykv_process::security::{Denial, Session, UNAUTHENTICATED_BYTES_MAX};
use tinykv_types::reply::Reply;
use tokio::time::Instant;

use super::Connection;
use crate::execute::access;
use crate::limits::{CONNECTION_BYTES_MAX, PLANNING_TIME_MAX};
use crate::plan::{self, Action, Call, SUBSCRIBE, is_among, words_memory_bytes};
use crate::protocol::parser::ProtocolError;

/// The commands allowed before authentication.
const ALLOWED_BEFORE_AUTH: [&str; 2] = ["quit", "reset"];

/// A parsed command that cannot run yet.
pub(super) struct DeferredCommand {
    words: Vec<Bytes>,
    /// The input that followed the command.
    rest: Vec<u8>,
}

impl DeferredCommand {
    pub(super) fn bytes(&self) -> usize {
        words_memory_bytes(&self.words) + self.rest.len()
    }
}

impl Connection<'_> {
    pub(super) fn on_read(&mut self, input: &[u8]) {
        // Only earlier reads count toward the limit, because this one may contain a login followed
        // by commands.
        let before = self.unauthenticated_bytes;
        self.unauthenticated_bytes = before.map(|bytes| bytes + input.len());
        match before {
            Some(UNAUTHENTICATED_BYTES_MAX..) => {
                let denial = self.caller.record_denial("connect", Denial::AuthTimeout);
                self.close_with_reply(access::denial_reply(&denial));
            }
            _ => self.parse_input(input),
        }
    }

    /// Returns a future that verifies the pending login, if any. Pass its result to
    /// [`Connection::on_login`].
    pub(super) fn check_login(&self) -> Option<BoxFuture<'static, Result<Session, Denial>>> {
        let login = access::parse_credentials(&self.login.as_ref()?.words).and_then(access::login);
        let certified = self.certificate_identity.clone();
        Some(async move { certified.log_in(login).await }.boxed())
    }

    pub(super) fn on_login(&mut self, caller: Result<Session, Denial>) {
        let DeferredCommand { words, rest } = self.login.take().expect("it was being checked");
        match caller {
            Ok(caller) => {
                self.unauthenticated_bytes = None;
                self.set_caller(caller);
                // The policy may have changed while the secret was verified.
                self.check_identity();
                self.on_command(&words);
            }
            Err(denial) => self
                .pipeline
                .push_answer(access::denial_reply(&denial), None),
        }
        self.parse_input(&rest);
    }

    /// Returns the future that a held subscription waits for, if any.
    pub(super) fn greet_stores(&self) -> Option<BoxFuture<'static, ()>> {
        self.needs_greeting(&self.held.as_ref()?.words)
            .then(|| self.executor.hub.wait_until_ready())
    }

    /// Runs the held command once all earlier ones are answered.
    pub(super) fn resume(&mut self) {
        if self.pipeline.len() > 0 {
            return;
        }
        self.session.maybe_undo_transaction();
        if let Some(DeferredCommand { words, rest }) = self.held.take().filter(|_| self.reading) {
            self.on_words(words, &rest);
            self.parse_input(&rest);
        }
    }

    fn needs_greeting(&self, words: &[Bytes]) -> bool {
        is_among(&words[0], &SUBSCRIBE) && !self.executor.hub.is_ready()
    }

    /// Runs or defers a command. `rest` is the input that follows it.
    fn on_words(&mut self, words: Vec<Bytes>, rest: &[u8]) {
        let defer = |words| {
            Some(DeferredCommand {
                words,
                rest: rest.to_vec(),
            })
        };
        let changes_connection = plan::changes_connection(&words[0]);
        let must_wait = changes_connection
            && (self.pipeline.len() > 0
                || self.needs_greeting(&words)
                || self.awaits_notifications(&words));
        if must_wait || self.session.pending_undo.is_some() {
            self.held = defer(words);
        } else if changes_connection
            && self.session.may_log_in()
            && access::parse_credentials(&words).is_some()
        {
            self.login = defer(words);
        } else {
            self.on_command(&words);
            self.parser.recycle(words);
        }
    }

    fn parse_input(&mut self, mut input: &[u8]) {
        while self.reading && !self.is_paused() {
            // One read can hold thousands of commands, each with a large or a slow reply.
            if !input.is_empty() && self.is_saturated() {
                self.ahead.put_back(input);
                // These bytes are counted again when they are parsed.
                self.unauthenticated_bytes = self
                    .unauthenticated_bytes
                    .map(|it| it.saturating_sub(input.len()));
                break;
            }
            match self.parser.next(&mut input) {
                Ok(Some(words)) => self.on_words(words, input),
                Ok(None) => {
                    if self.parser.buffered_bytes() > CONNECTION_BYTES_MAX && self.is_crowded_out()
                    {
                        self.parser.abandon_command();
                    }
                    break;
                }
                Err(error) if error.is_recoverable() => {
                    self.session.abort_transaction();
                    let refusal = match error {
                        ProtocolError::NoMemory => Reply::coded_error(format!("TRYAGAIN {error}")),
                        _ => Reply::error(error.to_string()),
                    };
                    self.pipeline.push_answer(refusal, None);
                }
                Err(error) => self.close_with_reply(Reply::error(error.to_string())),
            }
        }
        if let Some(name) = self.last_command.take() {
            self.client.on_command(name);
        }
    }

    fn on_command(&mut self, words: &[Bytes]) {
        if let Err(denial) = self.caller.check_authenticated()
            && !ALLOWED_BEFORE_AUTH.contains(&plan::name(words))
        {
            self.session.abort_transaction();
            return self.refuse(plan::name(words), denial);
        }
        self.session.is_closed = self.executor.settings.is_closed();
        if let Some(reply) = self.redirect(words) {
            self.session.abort_transaction();
            return self.pipeline.push_answer(reply, None);
        }
        if self.session.backlog.is_some()
            && self.session.bytes() > CONNECTION_BYTES_MAX
            && self.is_crowded_out()
            && !is_among(&words[0], &["exec", "discard", "reset", "quit"])
        {
            self.session.abort_transaction();
            let why = "the transaction is aborted: the commands of all connections together take too much memory";
            return self.pipeline.push_answer(Reply::error(why), None);
        }
        if is_among(&words[0], &["script"]) {
            self.session.script_removal = access::script_removal(&self.caller);
        }
        if is_among(&words[0], &["client", "monitor"]) {
            self.session.is_administrator = access::is_administrator(&self.caller);
            self.client.on_command(plan::name(words));
        }
        self.executor
            .show(words, self.client, self.session.database);
        let started = Instant::now();
        self.must_yield = started
            > *self
                .yield_at
                .get_or_insert_with(|| started + PLANNING_TIME_MAX);
        let (name, action) = plan::plan(words, &mut self.session);
        self.last_command = Some(name);
        self.track_reads(name, &action);
        self.executor.metrics.on_command(name);
        self.execute_action(name, action, words);
        self.timings.add(name, started, &self.pipeline);
    }

    fn execute_action(&mut self, name: &str, action: Action, words: &[Bytes]) {
        match action {
            Action::Answer(reply) => {
                if matches!(name, "auth" | "client" | "select") && !self.session.is_queueing() {
                    self.update_client_info();
                }
                self.pipeline.push_answer(reply, None);
            }
            Action::SwitchProtocol(protocol, reply) => {
                if name == "reset" {
                    self.set_caller(self.certificate_identity.clone());
                    self.subscriber.reset();
                }
                self.update_client_info();
                self.pipeline.push_answer(reply, Some(protocol));
            }
            Action::Info(_) | Action::Acl(_) | Action::Time | Action::Replicas => {
                self.execute_action(name, self.executor.resolve(action, &self.caller), words)
            }
            Action::Subscribe(kind, names) => self.subscribe(name, kind, &names),
            Action::Unsubscribe(kind, names) => {
                if let Err(refusal) = self.subscriber.unsubscribe(kind, &names) {
                    self.pipeline
                        .push_answer(Reply::error(refusal.to_string()), None);
                }
                self.update_client_info();
            }
            Action::Quit(reply) => self.close_with_reply(reply),
            Action::Drop => self.reading = false,
            Action::Call(call) => match access::check(&call, &self.caller) {
                Ok(()) => {
                    if matches!(call, Call::Clients(_)) {
                        self.update_client_info();
                    }
                    let size = match &call {
                        Call::Job(job) => job.bytes(),
                        _ => words_memory_bytes(words),
                    };
                    self.submit(call, size);
                }
                Err(denial) => self.refuse(name, denial),
            },
        }
    }

    fn set_caller(&mut self, caller: Session) {
        self.session.user = caller.name().map(str::to_owned);
        self.caller = caller;
    }

    pub(super) fn refuse(&mut self, command: &str, denial: Denial) {
        let denial = self.caller.record_denial(command, denial);
        self.pipeline
            .push_answer(access::denial_reply(&denial), None);
    }
}
