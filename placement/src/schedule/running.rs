//! The running operators. Each region has at most one, and a merge occupies two regions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::GroupId;

use super::{Action, Operator};

/// The running operators, keyed by the region whose leader receives their orders. A lookup by
/// region also finds a merge that targets it.
#[derive(Clone, Debug, Default)]
pub struct Operators {
    by_region: BTreeMap<GroupId, Operator>,
    /// Maps the target of each merge to its source, which is the operator's key.
    targets: BTreeMap<GroupId, GroupId>,
    /// The regions whose operator is a split.
    splits: BTreeSet<GroupId>,
}

impl Operators {
    /// Returns the operator running on a region.
    pub fn get(&self, region: &GroupId) -> Option<&Operator> {
        let under = self.targets.get(region).unwrap_or(region);
        self.by_region.get(under)
    }

    /// Returns whether an operator is running on a region.
    pub fn contains_key(&self, region: &GroupId) -> bool {
        self.get(region).is_some()
    }

    /// Inserts a new operator, or reinserts one after [`Operators::take`].
    ///
    /// # Panics
    /// If another operator is running on one of its regions.
    pub fn begin(&mut self, operator: Operator) {
        let source = operator.region;
        if let Some(target) = operator.action.target() {
            assert!(!self.contains_key(&target), "{target} is busy");
            self.targets.insert(target, source);
        }
        if matches!(operator.action, Action::Split { .. }) {
            self.splits.insert(source);
        }
        let before = self.by_region.insert(source, operator);
        assert!(before.is_none(), "{source} is busy with {before:?}");
    }

    /// Removes and returns the operator that sends orders to this region's leader.
    pub fn take(&mut self, region: GroupId) -> Option<Operator> {
        let operator = self.by_region.remove(&region)?;
        self.splits.remove(&region);
        if let Some(target) = operator.action.target() {
            self.targets.remove(&target);
        }
        Some(operator)
    }

    /// Returns all operators, ordered by region.
    pub fn values(&self) -> impl Iterator<Item = &Operator> {
        self.by_region.values()
    }

    /// Returns the operators that are not [stuck](Operator::stuck_for), ordered by region.
    pub fn progressing(&self, now: Duration) -> impl Iterator<Item = &Operator> {
        self.values().filter(move |it| it.stuck_for(now).is_none())
    }

    /// Returns the operators that split their region.
    pub fn splits(&self) -> impl Iterator<Item = &Operator> {
        self.splits.iter().map(|it| &self.by_region[it])
    }

    /// Returns all operators with their regions.
    pub fn iter(&self) -> impl Iterator<Item = (&GroupId, &Operator)> {
        self.by_region.iter()
    }

    /// Returns the regions on which an operator is running.
    pub fn regions(&self) -> impl Iterator<Item = GroupId> {
        let sources = self.by_region.keys();
        sources.chain(self.targets.keys()).copied()
    }

    /// Returns the number of operators.
    pub fn len(&self) -> usize {
        self.by_region.len()
    }

    /// Returns whether no operator is running.
    pub fn is_empty(&self) -> bool {
        self.by_region.is_empty()
    }
}
