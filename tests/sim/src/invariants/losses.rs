//! The losses that the operator has accepted, and the histories that must hold despite them (D11).
//!
//! A loss divides the history of its keys. The part before it is checked unchanged. The part after it
//! continues from the writes that the command has kept.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tinykv_checker::{Operation, Outcome};
use tinykv_offline::RecoverableRegion;
use tinykv_raft::{GroupId, LogIndex, Term};
use tinykv_replica::{Region, StoreId};

use super::Invariants;

/// A loss that a command has warned of.
#[derive(Clone, Debug)]
pub(crate) struct WarnedLoss {
    /// The range of keys. An empty end is unbounded.
    keys: (Bytes, Bytes),
    /// The time at which the first lost entry was applied. It is zero if all are lost.
    from: Duration,
    /// The time at which the keys got their new replicas.
    until: Duration,
}

impl Invariants {
    /// Accepts the loss of all earlier writes, if `group` replaces keys that were given up and has just
    /// got its first leader.
    pub(super) fn accept_replacement(&mut self, now: Duration, group: GroupId) {
        if self
            .replacements
            .get_mut(&group)
            .is_some_and(std::mem::take)
            && let Some(region) = self.described.values().find(|it| it.id == group)
        {
            self.losses.push(WarnedLoss {
                keys: (region.start.clone(), region.end.clone()),
                from: Duration::ZERO,
                until: now,
            });
        }
    }

    /// Accepts the loss of a region's entries after those from which `recover` continues it.
    pub(crate) fn on_recovery(&mut self, now: Duration, recovered: &RecoverableRegion) {
        let loss = self.loss_of(now, recovered);
        self.losses.extend(loss);
        self.forget_group(GroupId(recovered.region));
    }

    fn loss_of(&self, now: Duration, recovered: &RecoverableRegion) -> Option<WarnedLoss> {
        let (group, store) = (GroupId(recovered.region), StoreId(recovered.store));
        let epochs = self
            .epochs
            .iter()
            .filter(|(key, _)| (key.0, key.1) == (store, group));
        let version = epochs.fold(0, |version, (_, epoch)| epoch.0.max(version));
        let own = || self.described.values().filter(|it| it.id == group);
        // A split that only the survivor's log has did not limit the lost entries.
        let keys = recovered.keys.as_ref()?;
        let range = own().find(|it| (&it.start, &it.end) == (&keys.0, &keys.1));
        let range = range.or_else(|| own().find(|it| it.epoch.version == version))?;

        let is_lost_child = |it: &&Region| {
            let mut ancestors = std::iter::successors(self.parent(it.id), |id| self.parent(*id));
            it.epoch.version > version && it.overlaps(range) && ancestors.any(|id| id == group)
        };
        let children: BTreeSet<GroupId> = self
            .described
            .values()
            .filter(is_lost_child)
            .map(|it| it.id)
            .collect();
        let last = (Term(recovered.last.1), LogIndex(recovered.last.0));
        let lost = self.applied.iter().filter(|((of, index), ((term, _), _))| {
            children.contains(of) || (*of == group && (*term, *index) > last)
        });
        Some(WarnedLoss {
            keys: (range.start.clone(), range.end.clone()),
            from: lost.map(|(_, (_, at))| *at).min()?,
            until: now,
        })
    }
}

impl WarnedLoss {
    /// Removes the lost operations from `history`, and returns the keys' history until the loss.
    pub(crate) fn divide(&self, history: &mut Vec<Operation>) -> Vec<Operation> {
        let (from, until) = (self.from.as_nanos() as u64, self.until.as_nanos() as u64);
        let (start, end) = (&self.keys.0[..], &self.keys.1[..]);
        let mut before = Vec::new();
        history.retain_mut(|operation| {
            let key = operation.key.as_bytes();
            if key < start || (!end.is_empty() && key >= end) || operation.begin > until {
                return true;
            }
            if operation.succeeded() && operation.end >= until {
                make_unknown(operation);
            }
            before.push(operation.clone());
            if !operation.succeeded() || operation.end < from {
                return true;
            }
            make_unknown(operation);
            operation.begin <= from && from > 0
        });
        before
    }
}

fn make_unknown(operation: &mut Operation) {
    (operation.outcome, operation.at_once) = (Outcome::Unknown, None);
}

#[cfg(test)]
mod tests {
    use tinykv_checker::{Action, check};

    use super::*;

    /// Writes `a`, `b` and `c`, loses the writes from a time on, and returns whether `found` may be read.
    fn may_read(from: u64, found: Option<&str>) -> bool {
        let operation = |action, outcome, begin| Operation {
            client: 0,
            key: "k".to_owned(),
            action,
            outcome,
            begin,
            end: begin + 5,
            at_once: None,
        };
        let put = |(value, begin): (&str, u64)| {
            operation(Action::Put(value.to_owned()), Outcome::Done, begin)
        };
        let mut history: Vec<_> = [("a", 10), ("b", 20), ("c", 30)].map(put).into();
        history.push(operation(
            Action::Get,
            Outcome::Found(found.map(str::to_owned)),
            50,
        ));
        let loss = WarnedLoss {
            keys: Default::default(),
            from: Duration::from_nanos(from),
            until: Duration::from_nanos(40),
        };
        check(&loss.divide(&mut history)).is_ok() && check(&history).is_ok()
    }

    #[test]
    fn exactly_the_warned_writes_are_lost() {
        let reads = |from| [None, Some("a"), Some("b"), Some("c")].map(|it| may_read(from, it));
        assert_eq!(reads(0), [true, false, false, false]);
        assert_eq!(reads(27), [false, false, true, false]);
        assert_eq!(reads(22), [false, true, true, false], "`b` was in flight");
    }
}
