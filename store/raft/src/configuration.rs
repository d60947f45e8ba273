//! Applies membership changes to a configuration. A single step takes effect directly; several
//! steps go through a joint configuration (Raft §4.3).

use crate::types::{Configuration, MembershipChange, MembershipStep, PeerId};

/// Maximum number of steps in one change. A larger change is rejected.
const STEPS_MAX: usize = 64;

impl Configuration {
    /// Returns whether the configuration is joint, so that both the incoming and the outgoing
    /// majority must agree.
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// Returns the configuration that would result from `change`, or the reason the change is not
    /// allowed.
    pub(crate) fn try_change(
        &self,
        change: &MembershipChange,
    ) -> Result<Configuration, &'static str> {
        change.check()?;
        if self.is_joint() && !change.steps.is_empty() {
            return Err("a joint configuration is in force");
        }
        let after = self.changed_by(change);
        if after == *self {
            return Err("it changes nothing");
        }
        if after.voters.is_empty() {
            return Err("no voter would be left");
        }
        Ok(after)
    }

    /// Returns the configuration after a committed change. A change without steps leaves a joint
    /// configuration and has no effect on a simple one.
    pub(crate) fn changed_by(&self, change: &MembershipChange) -> Configuration {
        let mut after = self.clone();
        if change.steps.is_empty() {
            after.leave_joint();
            return after;
        }
        assert!(
            !self.is_joint(),
            "R8: {change:?} although {self:?} is in force"
        );
        for step in &change.steps {
            after.apply_step(*step);
        }
        if change.steps.len() > 1 && after.voters != self.voters {
            after.enter_joint(self);
        }
        after
    }

    /// Enters a joint configuration of the old and the new voters. Demoted voters become learners
    /// only when it is left, so that no peer is both a voter and a learner.
    fn enter_joint(&mut self, before: &Configuration) {
        self.voters_outgoing.clone_from(&before.voters);
        let is_demoted = |peer: &PeerId| before.voters.contains(peer);
        self.learners_next = self.learners.iter().copied().filter(is_demoted).collect();
        self.learners.retain(|peer| !is_demoted(peer));
    }

    fn leave_joint(&mut self) {
        self.learners.append(&mut self.learners_next);
        self.voters_outgoing.clear();
    }

    fn apply_step(&mut self, step: MembershipStep) {
        let peer = step.peer();
        self.voters.remove(&peer);
        self.learners.remove(&peer);
        match step {
            MembershipStep::AddVoter(_) => {
                self.voters.insert(peer);
            }
            MembershipStep::AddLearner(_) => {
                self.learners.insert(peer);
            }
            MembershipStep::Remove(_) => {}
        }
    }

    /// Checks that the sets form a valid configuration.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.voters.is_empty() {
            return Err("a configuration without voters");
        }
        let is_voter = |peer: &PeerId| self.is_voter(*peer);
        if self.learners.iter().any(is_voter) {
            return Err("a learner that votes");
        }
        let mut next = self.learners_next.iter();
        if next.any(|peer| !self.voters_outgoing.contains(peer) || self.voters.contains(peer)) {
            return Err("a future learner is not an outgoing voter");
        }
        Ok(())
    }
}

impl MembershipChange {
    /// Checks that the change is well formed, regardless of the current configuration.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if self.steps.len() > STEPS_MAX {
            return Err("too many steps in one change");
        }
        let mut peers: Vec<PeerId> = self.steps.iter().map(MembershipStep::peer).collect();
        peers.sort_unstable();
        if peers.first() == Some(&PeerId(0)) {
            return Err("0 is not a valid peer id");
        }
        peers.dedup();
        if peers.len() < self.steps.len() {
            return Err("a peer is named twice");
        }
        Ok(())
    }
}

impl MembershipStep {
    /// Returns the peer that this step affects.
    pub fn peer(&self) -> PeerId {
        match self {
            MembershipStep::AddVoter(peer)
            | MembershipStep::AddLearner(peer)
            | MembershipStep::Remove(peer) => *peer,
        }
    }
}
