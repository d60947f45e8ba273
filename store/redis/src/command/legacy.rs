//! Plans commands on strings as raw calls and steps, without units.
//!
//! This serves clusters below version 6. [`crate::legacy`] executes the calls.

mod expiry;
mod keys;
mod scripting;
mod steps;
mod strings;
mod table;
mod transaction;
mod updates;

use bytes::Bytes;

use super::table::{ALWAYS, Spec};
use super::transaction::IMMEDIATE;
use super::{About, Action, Arguments, Call, Plan, Reply, Session, Unit};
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
