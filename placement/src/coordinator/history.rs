//! Lookup of running operators, and a bounded history of ended ones.

use std::collections::VecDeque;

use thiserror::Error;
use tinykv_raft::GroupId;

use crate::schedule::{EndedOperator, Operator, Rule};

/// Maximum number of ended operators in the history. At the limit the oldest automatic operator is
/// evicted, or the oldest manual one if all are manual.
pub(super) const ENDED_MAX: usize = 1_000;

/// Selects an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorSelector {
    /// The operator with this id.
    Operator(u64),
    /// The operator running on this region.
    Region(GroupId),
}

/// The reason why an operator cannot be cancelled. `Display` gives one sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CancelRefusal {
    /// The operator has already ended.
    #[error("operator {id} has already ended; see `operator list --ended`")]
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
    #[error("no operator is running on region {region}")]
    Idle {
        /// The requested region.
        region: GroupId,
    },
}

/// The result of an operator lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorRef<'a> {
    /// The operator is running.
    Running(&'a Operator),
    /// The operator has ended.
    Ended(&'a EndedOperator),
}

/// A bounded queue of the most recently ended operators, newest at the back.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    ended: VecDeque<EndedOperator>,
}

impl History {
    pub(super) fn push(&mut self, ended: EndedOperator) {
        if self.ended.len() == ENDED_MAX {
            let by_rule = |ended: &EndedOperator| ended.operator.reason.rule != Rule::Manual;
            let oldest = self.ended.iter().position(by_rule).unwrap_or(0);
            self.ended.remove(oldest);
        }
        self.ended.push_back(ended);
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &EndedOperator> {
        self.ended.iter()
    }

    pub(super) fn find(&self, id: u64) -> Option<&EndedOperator> {
        self.ended.iter().find(|ended| ended.operator.id == id)
    }

    /// Returns the error for a request to cancel an operator that is not running.
    pub(super) fn cancel_refusal(&self, which: OperatorSelector) -> CancelRefusal {
        match which {
            OperatorSelector::Region(region) => CancelRefusal::Idle { region },
            OperatorSelector::Operator(id) if self.find(id).is_some() => {
                CancelRefusal::Ended { id }
            }
            OperatorSelector::Operator(id) => CancelRefusal::UnknownOperator { id },
        }
    }
}
