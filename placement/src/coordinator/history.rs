//! Lookup of running operators, and a bounded history of ended ones.

use std::collections::VecDeque;

use thiserror::Error;
use tinykv_raft::GroupId;

use crate::schedule::{Ended, Operator, Rule};

/// Maximum number of ended operators in the history. At the limit the oldest automatic operator is
/// evicted, or the oldest manual one if all are manual.
pub(super) const ENDED_MAX: usize = 1_000;

/// Selects an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    /// The operator with this id.
    Operator(u64),
    /// The operator running on this region.
    Region(GroupId),
}

/// The reason why an operator cannot be cancelled. `Display` gives one sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CancelRefusal {
    /// The operator has already ended.
    #[error("operator {id} has ended already: list the operators to see how")]
    Ended {
        /// The operator's id.
        id: u64,
    },
    /// No operator has this id.
    #[error(
        "operator {id} is not known: operators are forgotten some time after they ended, and when \
         another member begins to lead placement"
    )]
    UnknownOperator {
        /// The requested id.
        id: u64,
    },
    /// No operator is running on the region.
    #[error("no operator is at work on region {region}")]
    Idle {
        /// The requested region.
        region: GroupId,
    },
}

/// The result of an operator lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found<'a> {
    /// The operator is running.
    Running(&'a Operator),
    /// The operator has ended.
    Ended(&'a Ended),
}

/// A bounded queue of the most recently ended operators, newest at the back.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    ended: VecDeque<Ended>,
}

impl History {
    pub(super) fn push(&mut self, ended: Ended) {
        if self.ended.len() == ENDED_MAX {
            let by_rule = |ended: &Ended| ended.operator.reason.rule != Rule::Manual;
            let oldest = self.ended.iter().position(by_rule).unwrap_or(0);
            self.ended.remove(oldest);
        }
        self.ended.push_back(ended);
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &Ended> {
        self.ended.iter()
    }

    pub(super) fn find(&self, id: u64) -> Option<&Ended> {
        self.ended.iter().find(|ended| ended.operator.id == id)
    }

    /// Returns the error for a request to cancel an operator that is not running.
    pub(super) fn refuse(&self, which: Which) -> CancelRefusal {
        match which {
            Which::Region(region) => CancelRefusal::Idle { region },
            Which::Operator(id) if self.find(id).is_some() => CancelRefusal::Ended { id },
            Which::Operator(id) => CancelRefusal::UnknownOperator { id },
        }
    }
}
