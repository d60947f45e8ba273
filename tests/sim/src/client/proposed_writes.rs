//! Tracks the outcome of every write attempt on the stores, to check K2 and K4 from their side.
//!
//! A client may resend a write only with proof that it was not applied. The client's own reports
//! cannot establish that it had such proof. The stores therefore check, for every proposal, that
//! any earlier proposal of the same call was definitely rejected.

use std::collections::BTreeMap;

use super::message::AttemptId;

/// The attempt number of each write that was proposed and not rejected, by client and call.
#[derive(Debug, Default)]
pub(crate) struct ProposedWrites {
    proposed: BTreeMap<(usize, u64), u64>,
}

impl ProposedWrites {
    /// Records that a store proposes a write. Fails if an earlier attempt may have been applied.
    pub(crate) fn on_proposed(&mut self, mark: AttemptId) -> Result<(), String> {
        let AttemptId {
            client,
            call,
            attempt,
        } = mark;
        match self.proposed.insert((client, call), attempt) {
            None => Ok(()),
            Some(earlier) => Err(format!(
                "K2: client {client} sent the write of its call {call} again in attempt \
                 {attempt}, although attempt {earlier} may have been applied"
            )),
        }
    }

    /// Records that a proposed write was not applied and never will be.
    pub(crate) fn on_refused(&mut self, mark: AttemptId) {
        self.proposed.remove(&(mark.client, mark.call));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_proposed_again_only_after_a_refusal() {
        let mark = |call, attempt| AttemptId {
            client: 1,
            call,
            attempt,
        };
        let mut fates = ProposedWrites::default();
        assert_eq!(fates.on_proposed(mark(1, 1)), Ok(()));
        fates.on_refused(mark(1, 1));
        assert_eq!(fates.on_proposed(mark(1, 2)), Ok(()));
        assert_eq!(fates.on_proposed(mark(2, 3)), Ok(()), "another call");
        let again = fates.on_proposed(mark(1, 4)).expect_err("in doubt");
        assert!(again.starts_with("K2: "), "{again}");
    }
}
