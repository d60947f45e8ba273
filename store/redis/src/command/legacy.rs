//! Plans commands on strings as raw calls and steps, without units.
//!
//! This serves clusters below version 6, and stores that do not know placement's time. [`crate::legacy`]
//! executes the calls.

mod expiry;
mod keys;
mod scripting;
mod steps;
mod strings;
mod table;
mod transaction;
mod updates;

use std::sync::Arc;

use bytes::Bytes;
use tinykv_keys::Database;

use super::table::{ALWAYS, Spec};
use super::transaction::IMMEDIATE;
use super::{
    About, Action, Arguments, Call, Mode, Plan, Reply, Session, Transaction, Unit, Watched,
};
use super::{admit, checked_key, excerpt, help, integer, syntax_error};

pub(crate) use steps::Form;
pub(crate) use transaction::{Queue, Queued};

/// The end of the error for a command that needs units.
pub(super) const UPGRADE: &str = "cluster version 6: once all processes have the new release, run \
                                  `tinykv-ctl config set cluster_version 6`";

pub(super) fn all() -> impl Iterator<Item = &'static Spec> {
    table::TABLE.iter().chain(ALWAYS)
}

pub(super) fn find(name: &[u8]) -> Option<&'static Spec> {
    all().find(|spec| spec.is(name))
}

pub(super) fn plan(spec: &Spec, words: &[Bytes], session: &mut Session) -> Plan {
    admit(spec.name, spec.check_arity(words), session)?;
    match session.queue.is_some() && !IMMEDIATE.contains(&spec.name) {
        true => transaction::queue(
            spec,
            &Arguments {
                name: spec.name,
                words: &words[1..],
            },
            session,
        ),
        false => spec.run(words, session),
    }
}

/// Returns the [legacy call](super::Job::legacy) for a command, if it needs and has one.
pub(super) fn for_command(words: &[Bytes], session: &Session) -> Option<Call> {
    match replay(words, session.database, &mut stand_in(session)?)? {
        Action::Call(call) => Some(call),
        _ => None,
    }
}

/// Like [`for_command`], for `EXEC`.
pub(super) fn for_transaction(transaction: &Transaction, session: &Session) -> Option<Call> {
    let mut session = stand_in(session)?;
    session.queue = Some(Queue::default());
    for item in &transaction.items {
        let command = item.command().filter(|command| command.script.is_none())?;
        replay(&command.words, command.database, &mut session)?;
    }
    Some(Call::Execute {
        queue: session.queue?,
        watched: transaction.watched.clone(),
    })
}

/// Like [`for_command`], for `WATCH`.
pub(super) fn for_watch(keys: &[Bytes], watched: &Watched, session: &Session) -> Option<Call> {
    stand_in(session).map(|_| Call::Watch {
        keys: keys.to_vec(),
        watched: watched.clone(),
    })
}

/// Lets [`for_command`] find a lock script by its digest.
pub(super) fn on_script_load(text: &[u8], session: &Session) {
    if session.mode == Mode::TimeUnknown {
        session.shared.scripts.learn(text);
    }
}

/// Returns a session for planning legacy calls, if they are needed.
fn stand_in(session: &Session) -> Option<Session> {
    (session.mode == Mode::TimeUnknown).then(|| Session {
        shared: Arc::clone(&session.shared),
        ..Session::default()
    })
}

/// Plans a command whose keys are raw keys.
fn replay(words: &[Bytes], database: Database, session: &mut Session) -> Option<Action> {
    let is_raw =
        database.number() == 0 && !words.iter().any(|it| it.starts_with(Database::RESERVED));
    plan(find(&words[0]).filter(|_| is_raw)?, words, session).ok()
}
