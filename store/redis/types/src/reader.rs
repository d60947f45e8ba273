//! Runs single commands that only read, with fewer allocations than a [workspace](crate::workspace).

use bytes::Bytes;
use tinykv_command::value::PlacementTime;
use tinykv_keys::Database;

use crate::commands;
use crate::context::Context;
use crate::random::Random;
use crate::reply::{Protocol, Reply};
use crate::source::Source;
use crate::state::State;
use crate::time::Times;
use crate::unit::{Budget, Grants};
use crate::workspace::PAGE_BYTES;

/// A command that neither writes, blocks nor runs a script.
#[derive(Clone, Copy, Debug)]
pub struct ReadCommand<'a> {
    /// The name and the arguments.
    pub words: &'a [Bytes],
    /// The selected database.
    pub database: Database,
    /// The protocol for which the reply is shaped.
    pub protocol: Protocol,
    /// The times for converting Unix times.
    pub times: Times,
    /// The caller's grants, or `None` if it is unrestricted.
    pub grants: Option<&'a Grants>,
}

/// The result of a [`ReadCommand`].
#[derive(Debug)]
pub struct ReadResult {
    /// The reply, which may be an error.
    pub reply: Reply,
    /// The lowest and the highest raw key, if several were read.
    pub span: Option<[Bytes; 2]>,
    /// Set if the reply depends on the time: to the latest expiry of a hash field that was treated as
    /// expired, or else to 0.
    pub valid_from: Option<PlacementTime>,
}

/// The buffers for running commands one at a time. They keep no data between commands.
#[derive(Debug)]
pub struct Reader(State);

impl Default for Reader {
    fn default() -> Reader {
        Reader(State::new(PlacementTime(0), 0, PAGE_BYTES))
    }
}

impl Reader {
    /// Runs a command at time `now`. Returns `None` if a unit would have stopped, written or
    /// lacked a grant.
    pub fn run(
        &mut self,
        command: &ReadCommand<'_>,
        source: &mut dyn Source,
        budget: Budget,
        now: PlacementTime,
        seed: u64,
    ) -> Option<ReadResult> {
        let state = &mut self.0;
        (state.now, state.random) = (now, Random::new(seed));
        let savepoint = state.begin_unit();
        let mut cx = Context::new(state, source, budget);
        (cx.session.database, cx.session.protocol) = (command.database, command.protocol);
        (cx.session.times, cx.session.grants) = (command.times, command.grants);
        let reply = commands::execute(&mut cx, command.words).ok();
        // Only a unit's denial reaches the audit log.
        let reply = reply.filter(|_| cx.session.missing_grant.get().is_none());
        let keys = || state.values().map(|(key, _)| key);
        let span = keys()
            .nth(1)
            .and_then(|_| Some([keys().min()?.clone(), keys().max()?.clone()]));
        let (valid_from, valid_until) = state.validity;
        let is_timed = state.has_read_clock.take() || valid_until.is_some();
        let reply = reply.filter(|it| state.written_bytes == 0 && it.size() <= budget.memory_bytes);
        state.roll_back_unit(savepoint);
        Some(ReadResult {
            reply: reply?,
            span,
            valid_from: valid_from.or(is_timed.then_some(PlacementTime(0))),
        })
    }
}
