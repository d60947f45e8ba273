//! An operator in printable form.

use serde::Serialize;
use tinykv_proto::placement::OperatorStatus;

/// A running or finished change to a region.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Operator {
    pub(crate) id: u64,
    pub(crate) region_id: u64,
    pub(crate) kind: String,
    /// `running`, `success`, `timeout` or `cancelled`.
    pub(crate) state: String,
    pub(crate) rule: String,
    pub(crate) reason: String,
    /// All steps, in order.
    pub(crate) steps: Vec<String>,
    /// The current step.
    pub(crate) step: String,
    /// The 0-based index of the current step.
    pub(crate) step_index: u32,
    pub(crate) age_ms: u64,
    /// Maximum running time of the operator.
    pub(crate) timeout_ms: u64,
    /// The reason for failure, if the operator did not succeed.
    pub(crate) outcome: String,
}

impl Operator {
    pub(crate) fn of(status: &OperatorStatus) -> Operator {
        let step = status.steps.get(status.step as usize);
        Operator {
            id: status.id,
            region_id: status.region_id,
            kind: status.kind.clone(),
            state: status.state.clone(),
            rule: status.rule.clone(),
            reason: status.reason.clone(),
            step: step.cloned().unwrap_or_default(),
            steps: status.steps.clone(),
            step_index: status.step,
            age_ms: status.age_ms,
            timeout_ms: status.timeout_ms,
            outcome: status.outcome.clone(),
        }
    }
}
