//! The retention of old versions of transactional keys.
//!
//! Reads below the *safe point* are rejected. Transactions that started before it and still hold
//! locks are then resolved on all stores. Once none is left, the history up to that point is
//! *cleared*, and stores delete it. A client that needs the history for longer holds it under its
//! own name, for a limited time.

use std::collections::BTreeMap;

use tinykv_replica::{Decoder, Encoder};

use super::rows::DecodeError;
use super::{Refusal, Reply, RowChange, State};

/// Maximum number of holds. All of them are stored in one row.
const HOLDS_MAX: usize = 1_000;

/// Maximum length of a hold's name in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The safe point and the holds. All timestamps are transaction timestamps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The timestamp below which reads are rejected.
    pub safe_point: u64,
    /// No transaction that started before this timestamp holds a lock.
    pub cleared: u64,
    /// The holds, by name.
    pub(crate) holds: BTreeMap<String, Hold>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hold {
    /// The earliest timestamp to retain.
    pub(crate) at: u64,
    /// The hold's expiry, in milliseconds since the Unix epoch.
    pub(crate) until_ms: u64,
}

impl History {
    /// Returns the earliest held timestamp.
    fn earliest_hold(&self) -> Option<u64> {
        self.holds.values().map(|hold| hold.at).min()
    }

    pub(super) fn encode(&self, out: &mut Encoder) {
        out.u64(self.safe_point);
        out.u64(self.cleared);
        out.list(&self.holds, |out, (name, hold)| {
            out.bytes(name);
            out.u64(hold.at);
            out.u64(hold.until_ms);
        });
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<History, DecodeError> {
        let (safe_point, cleared) = (from.u64()?, from.u64()?);
        let mut holds = BTreeMap::new();
        for _ in 0..from.u32()? {
            let name = from.text()?;
            let (at, until_ms) = (from.u64()?, from.u64()?);
            holds.insert(name, Hold { at, until_ms });
        }
        Ok(History {
            safe_point,
            cleared,
            holds,
        })
    }
}

impl State {
    /// Returns the safe point and the holds for transactional keys.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Raises the safe point, but not beyond any hold that is active at `now_ms`.
    pub(super) fn raise_safe_point(
        &mut self,
        wanted: u64,
        now_ms: u64,
        changes: &mut Vec<RowChange>,
    ) -> Reply {
        let before = self.history.clone();
        let history = &mut self.history;
        history.holds.retain(|_, hold| hold.until_ms > now_ms);
        let wanted = history
            .earliest_hold()
            .map_or(wanted, |held| wanted.min(held));
        history.safe_point = history.safe_point.max(wanted);
        self.persist_history(&before, changes)
    }

    /// Records that all transactions that started before `upto` are resolved.
    pub(super) fn clear_history(&mut self, upto: u64, changes: &mut Vec<RowChange>) -> Reply {
        let before = self.history.clone();
        let upto = upto.min(self.history.safe_point);
        self.history.cleared = self.history.cleared.max(upto);
        self.persist_history(&before, changes)
    }

    /// Holds the history from timestamp `at`, or releases the hold if `until_ms` has already
    /// passed.
    pub(super) fn hold_history(
        &mut self,
        name: String,
        at: u64,
        until_ms: u64,
        now_ms: u64,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        let before = self.history.clone();
        let history = &mut self.history;
        history.holds.retain(|_, hold| hold.until_ms > now_ms);
        if until_ms <= now_ms {
            history.holds.remove(&name);
            return Ok(self.persist_history(&before, changes));
        }
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            let what = format!("the name of a hold must have 1 to {NAME_BYTES_MAX} bytes");
            return Err(Refusal::OutOfRange { what });
        }
        if history.holds.len() >= HOLDS_MAX && !history.holds.contains_key(&name) {
            let what = format!("the history has reached its limit of {HOLDS_MAX} holds");
            return Err(Refusal::OutOfRange { what });
        }
        // History below the safe point cannot be held. The reply shows this in `readable_from`.
        if at >= history.safe_point {
            history.holds.insert(name, Hold { at, until_ms });
        }
        Ok(self.persist_history(&before, changes))
    }

    fn persist_history(&self, before: &History, changes: &mut Vec<RowChange>) -> Reply {
        if self.history != *before {
            changes.push(RowChange::put_history(&self.history));
        }
        let safe_point = self.history.safe_point;
        Reply::History {
            safe_point,
            readable_from: self
                .history
                .earliest_hold()
                .unwrap_or(safe_point)
                .max(safe_point),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn safe_point(reply: &Reply) -> u64 {
        match reply {
            Reply::History { safe_point, .. } => *safe_point,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_safe_point_does_not_pass_an_active_hold() {
        let (mut state, mut changes) = (State::default(), Vec::new());
        assert_eq!(safe_point(&state.raise_safe_point(50, 1, &mut changes)), 50);
        assert_eq!(safe_point(&state.raise_safe_point(40, 1, &mut changes)), 50);
        let mut hold = |state: &mut State, at, until| {
            let held = state.hold_history("backup".to_owned(), at, until, 2, &mut changes);
            held.expect("it is in range")
        };
        let reply = hold(&mut state, 40, 10);
        assert_matches!(
            reply,
            Reply::History {
                readable_from: 50,
                ..
            },
            "too late"
        );
        hold(&mut state, 60, 10);
        let mut changes = Vec::new();
        assert_eq!(safe_point(&state.raise_safe_point(90, 9, &mut changes)), 60);
        assert_eq!(
            safe_point(&state.raise_safe_point(90, 10, &mut changes)),
            90
        );
        state.clear_history(95, &mut changes);
        assert_eq!(state.history().cleared, 90);
    }
}
