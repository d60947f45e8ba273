//! Elections: the rules for campaigning and voting, and the restrictions of a vote hold.

use std::time::Duration;

use tinykv_mutants::{Mutant, planted};

use crate::error::StepError;
use crate::leadership::Leadership;
use crate::message::{
    HeartbeatRound, MessageBody, Refusal, Seq, TimeoutNow, TransferToken, VoteKind, VoteReply,
    VoteRequest,
};
use crate::quorum::VoteResult;
use crate::raft::{Campaign, Raft, RoleState, SendTiming};
use crate::types::{EntryId, Payload, PeerId, Term};

impl Raft {
    /// Returns the remaining time for which a vote hold forbids voting and campaigning, or `None`
    /// if no hold applies. A transfer token lifts holds up to its round, but never the hold that
    /// follows a restart. `is_first` lifts the hold that protects the parent leader's lease after a
    /// split.
    fn vote_hold_remaining(
        &self,
        token: Option<TransferToken>,
        is_first: bool,
    ) -> Option<Duration> {
        let by_restart = self.restart_until.saturating_sub(self.now);
        let by_birth = if is_first {
            Duration::ZERO
        } else {
            self.child_hold_until.saturating_sub(self.now)
        };
        let is_lifted = token.is_some_and(|token| self.vote_hold.to.is_none_or(|to| to <= token))
            || planted(Mutant::PromiseBroken);
        let by_echo = if is_lifted {
            Duration::ZERO
        } else {
            self.vote_hold.until.saturating_sub(self.now)
        };
        let by_sleep = if self.hibernating && !is_lifted {
            self.config.vote_hold
        } else {
            Duration::ZERO
        };
        // The end of a bond is unknown. This is the time after which asking again is worthwhile.
        let by_bond = if self.bond.is_some()
            && !planted(Mutant::BondIgnored)
            && !planted(Mutant::PromiseBroken)
        {
            self.config.vote_hold / 2
        } else {
            Duration::ZERO
        };
        let bound = by_restart
            .max(by_birth)
            .max(by_echo)
            .max(by_sleep)
            .max(by_bond);
        (bound > Duration::ZERO).then_some(bound)
    }

    /// Starts a vote hold for `round` and returns the `seq` to echo. Returns 0 without a hold if
    /// the requested hold is longer than this peer would observe after a restart.
    pub(crate) fn hold_votes(&mut self, round: HeartbeatRound) -> Seq {
        if round.vote_hold > self.config.vote_hold {
            return Seq(0);
        }
        let to = TransferToken {
            term: self.term,
            seq: round.seq,
        };
        self.vote_hold.to = self.vote_hold.to.max(Some(to));
        self.vote_hold.until = self
            .vote_hold
            .until
            .max(self.now.saturating_add(round.vote_hold));
        round.seq
    }

    /// Returns whether a committed membership change may still be unapplied on this peer. If so,
    /// its configuration is too stale for counting votes (R8).
    fn has_unapplied_membership(&self) -> bool {
        let (applied, commit) = (self.log.applied(), self.log.commit());
        let is_seen = self
            .memberships
            .first()
            .is_some_and(|first| *first <= commit);
        is_seen || applied < self.unseen_upto.min(commit)
    }

    fn may_campaign(&self) -> bool {
        self.configuration.is_voter(self.config.id) && self.installing.is_none()
    }

    /// Campaigns immediately, or as soon as nothing forbids it.
    pub(crate) fn try_campaign(&mut self) {
        self.begin_campaign(false);
    }

    pub(crate) fn begin_campaign(&mut self, is_first: bool) {
        self.change_role(RoleState::Follower);
        if !self.may_campaign() {
            // A learner or a removed peer has lost contact with the leader too. Its driver needs to
            // know, so that it can query the other peers.
            self.leader = None;
            return;
        }
        if self.has_unapplied_membership() {
            self.wake_at = Some(self.now);
            return;
        }
        self.request_withdrawal();
        let is_alone = self.configuration.is_only_voter(self.config.id);
        if let Some(bound) = self.vote_hold_remaining(None, is_first) {
            // The same round bound the other peers. Add jitter so that one candidate starts alone.
            let spread = if is_alone {
                Duration::ZERO
            } else {
                self.random_jitter()
            };
            self.wake_at = Some(self.now + bound + spread);
            return;
        }
        self.leader = None;
        if is_alone {
            self.become_candidate(None, is_first);
            return;
        }
        let mut campaign = Campaign {
            is_first,
            ..Campaign::default()
        };
        campaign.votes.insert(self.config.id, true);
        self.change_role(RoleState::PreCandidate(campaign));
        self.request_votes(VoteKind::PreVote, None, is_first);
    }

    /// Becomes a candidate in the next term.
    fn become_candidate(&mut self, token: Option<TransferToken>, is_first: bool) {
        self.enter_term(Term(self.term.0 + 1));
        self.vote = Some(self.config.id);
        self.change_role(RoleState::Candidate(Campaign {
            is_first,
            ..Campaign::default()
        }));
        self.request_votes(VoteKind::Vote, token, is_first);
    }

    fn request_votes(&mut self, kind: VoteKind, token: Option<TransferToken>, first: bool) {
        let (campaign, wait) = match kind {
            VoteKind::PreVote => (Term(self.term.0 + 1), SendTiming::No),
            VoteKind::Vote => (self.term, SendTiming::Persist),
        };
        let last = self.log.last();
        for peer in self.configuration.all_voters() {
            if peer != self.config.id {
                let request = VoteRequest {
                    kind,
                    campaign,
                    last,
                    token,
                    first,
                };
                self.send(peer, MessageBody::VoteRequest(request), wait);
            }
        }
    }

    pub(crate) fn on_vote_request(
        &mut self,
        from: PeerId,
        term: Term,
        request: &VoteRequest,
    ) -> Result<(), StepError> {
        let is_sound = match request.kind {
            VoteKind::PreVote => term.0 + 1 == request.campaign.0,
            VoteKind::Vote => term == request.campaign,
        };
        if !is_sound {
            return Err(StepError::Malformed(
                "a campaign for another term than the sender's",
            ));
        }
        let refusal = self.vote_refusal(from, request);
        // The candidate has not heard from this leader, which may be hibernating.
        self.wake_leader();
        match (refusal, request.kind) {
            (None, VoteKind::Vote) => {
                self.vote = Some(from);
                self.elapsed = 0;
            }
            (None, VoteKind::PreVote) => self.defer_campaign(),
            (Some(_), _) => {}
        }
        let wait = match (refusal, request.kind) {
            (None, VoteKind::Vote) => SendTiming::Persist,
            _ => SendTiming::No,
        };
        let (kind, campaign) = (request.kind, request.campaign);
        let commit = self.log.id(self.log.commit());
        let reply = VoteReply {
            kind,
            campaign,
            refusal,
            commit,
        };
        self.send(from, MessageBody::VoteReply(reply), wait);
        Ok(())
    }

    /// Delays this peer's own campaign after it grants a pre-vote. Two candidates in the same term
    /// would only split the vote.
    fn defer_campaign(&mut self) {
        if let Some(at) = self.wake_at {
            self.wake_at = Some(at.max(self.now + self.jitter_max()));
        }
        let ticks = self.config.heartbeat_ticks + 1;
        self.elapsed = self.elapsed.min(self.timeout.saturating_sub(ticks));
    }

    /// Returns the maximum campaign jitter: enough for an election among healthy peers, but short
    /// compared with a vote hold.
    fn jitter_max(&self) -> Duration {
        self.round_hold / 5
    }

    fn random_jitter(&mut self) -> Duration {
        const STEPS: u32 = 64;
        self.jitter_max() * self.prng.between(0, STEPS) / STEPS
    }

    /// Returns the reason to refuse the vote, if any. For a real vote that no vote hold forbids,
    /// also advances to the candidate's term.
    fn vote_refusal(&mut self, from: PeerId, request: &VoteRequest) -> Option<Refusal> {
        // A transfer token may end the bond, which would otherwise count as a vote hold below.
        self.release_bond(request.token);
        self.on_campaign_while_bound(from);

        // Check the promises before the term. A lease may rest on them (C2), and a candidate that they
        // exclude must not raise this peer's term, which would depose a healthy leader (R11).
        if let Some(bound) = self.vote_hold_remaining(request.token, request.first) {
            return Some(Refusal::Promised(bound));
        }
        // A supported leader takes no vote hold of its own, because it sends few rounds. One that
        // has just woken or lost its support has none yet, and leaves stepping down to check-quorum.
        let is_challenged =
            request.kind == VoteKind::PreVote && matches!(self.role_state, RoleState::Leader(_));
        if request.token.is_none() && (is_challenged || self.supporters().is_some()) {
            return Some(Refusal::Promised(self.round_hold));
        }

        // Compare the logs, by last term and then by length. A committed entry is on some peer of every
        // quorum, and that peer refuses a candidate without it (R3).
        let is_behind = request.last < self.log.last() && !planted(Mutant::VoteForShorterLog);
        match request.kind {
            // A pre-vote binds nothing, so it changes neither the term nor the vote.
            VoteKind::PreVote => {
                (request.campaign <= self.term || is_behind).then_some(Refusal::Behind)
            }
            VoteKind::Vote if request.campaign < self.term => Some(Refusal::Behind),
            VoteKind::Vote => {
                // Enter the term before reading the vote, because that clears the vote of the old term.
                if request.campaign > self.term {
                    self.enter_term(request.campaign);
                }

                // Grant one vote per term (R5), and none once the term has a leader. A repeated request
                // is granted again, because the first reply may have been lost.
                let is_free = match self.vote {
                    None => self.leader.is_none(),
                    Some(vote) => vote == from || planted(Mutant::VotedTwice),
                };
                match (is_behind, is_free) {
                    (true, _) => Some(Refusal::Behind),
                    (false, false) => Some(Refusal::Voted),
                    (false, true) => None,
                }
            }
        }
    }

    pub(crate) fn on_vote_reply(
        &mut self,
        from: PeerId,
        term: Term,
        reply: &VoteReply,
    ) -> Result<(), StepError> {
        if !self.configuration.is_voter(from) {
            return Ok(());
        }
        if term > self.term {
            self.enter_term(term);
        }
        self.learn_commit(reply.commit);
        let (now, limit) = (self.now, self.config.vote_hold);
        let next = Term(self.term.0 + 1);
        // Ignore late replies: a pre-candidate may have been a candidate in this term earlier.
        let campaign = match (&mut self.role_state, reply.kind) {
            (RoleState::PreCandidate(it), VoteKind::PreVote) if reply.campaign == next => it,
            (RoleState::Candidate(it), VoteKind::Vote) if reply.campaign == self.term => it,
            _ => return Ok(()),
        };
        campaign.votes.insert(from, reply.refusal.is_none());
        if let Some(Refusal::Promised(bound)) = reply.refusal {
            let at = now + bound.min(limit);
            campaign.retry_at = Some(campaign.retry_at.map_or(at, |earlier| earlier.min(at)));
        }
        // Schedule the retry before the campaign is lost, because some voters may never reply.
        self.wake_at = campaign.retry_at;
        self.count_votes();
        Ok(())
    }

    /// Raises the commit index to `commit`, which may come from any source, including another
    /// group's log during a merge. Has no effect if the entry is not in this peer's log. Ends a
    /// campaign if this reveals that its votes were counted with a stale configuration.
    pub fn learn_commit(&mut self, commit: EntryId) {
        let is_leader = matches!(self.role_state, RoleState::Leader(_));
        if is_leader || self.log.term(commit.index) != Some(commit.term) {
            return;
        }
        self.log.raise_commit(commit.index);
        if !matches!(self.role_state, RoleState::Follower) && self.has_unapplied_membership() {
            self.change_role(RoleState::Follower);
            self.wake_at = Some(self.now);
        }
    }

    /// Counts the votes and changes role if the election is decided.
    pub(crate) fn count_votes(&mut self) {
        let is_own_durable = self.persistence.is_vote_durable(self.term, self.vote);
        let (campaign, is_real) = match &mut self.role_state {
            RoleState::PreCandidate(campaign) => (campaign, false),
            RoleState::Candidate(campaign) => (campaign, true),
            RoleState::Follower | RoleState::Leader(_) => return,
        };
        if is_real {
            // Other peers' votes can arrive before this peer's own vote is durable. It must not
            // lead a term in which it could vote again after a crash (section 5.2, D1).
            if !is_own_durable {
                return;
            }
            campaign.votes.insert(self.config.id, true);
        }
        let (retry_at, is_first) = (campaign.retry_at, campaign.is_first);
        match self.configuration.vote_result(&campaign.votes) {
            VoteResult::Open => {}
            VoteResult::Won if is_real => self.become_leader(),
            VoteResult::Won => self.become_candidate(None, is_first),
            VoteResult::Lost => {
                self.change_role(RoleState::Follower);
                self.wake_at = retry_at;
            }
        }
    }

    /// Becomes the leader of the current term.
    fn become_leader(&mut self) {
        assert!(
            self.persistence
                .is_vote_durable(self.term, Some(self.config.id)),
            "leads term {} before its own vote is durable",
            self.term
        );
        let term_start = self.log.last().index.next();
        let lead = Leadership::new(self.config.id, &self.configuration, term_start);
        self.change_role(RoleState::Leader(Box::new(lead)));
        self.leader = Some(self.config.id);
        self.append_as_leader(Payload::Empty);
    }

    /// Advances to a later term as a follower with no known leader.
    pub(crate) fn enter_term(&mut self, term: Term) {
        assert!(term > self.term, "term {term} after term {}", self.term);
        // Messages still waiting for the disk belong to an older term and are obsolete.
        self.outbox
            .messages
            .retain(|(_, wait)| *wait == SendTiming::No);
        self.term = term;
        self.vote = None;
        self.leader = None;
        self.pending_timeout_now = None;
        if !matches!(self.role_state, RoleState::Follower) {
            self.change_role(RoleState::Follower);
        }
    }

    /// Steps down to follower in the same term.
    pub(crate) fn step_down(&mut self) {
        self.change_role(RoleState::Follower);
        self.leader = None;
    }

    /// Follows `leader` after a message from it. `term` must not be older than this peer's term.
    pub(crate) fn follow_leader(&mut self, leader: PeerId, term: Term) {
        if term > self.term {
            self.enter_term(term);
        }
        if !matches!(self.role_state, RoleState::Follower) {
            self.change_role(RoleState::Follower);
        }
        self.leader = Some(leader);
        self.hibernating = false;
        self.on_leader_heard();
        self.elapsed = 0;
        self.wake_at = None;
    }

    /// Handles the leader's request to take over leadership.
    pub(crate) fn on_timeout_now(
        &mut self,
        from: PeerId,
        term: Term,
        timeout: TimeoutNow,
    ) -> Result<(), StepError> {
        let token = timeout.token;
        if token.term != term {
            return Err(StepError::Malformed(
                "a token of another term than the sender's",
            ));
        }
        let is_from_leader = term == self.term && self.leader == Some(from);
        if is_from_leader && matches!(self.role_state, RoleState::Follower) {
            self.leave_hibernation();
            self.pending_timeout_now = Some(token);
            self.maybe_campaign_for_transfer();
        }
        Ok(())
    }

    /// Starts the election requested by `TimeoutNow`, once all membership changes known to be
    /// committed are applied. Drops the request if a later round has renewed this peer's vote hold.
    pub(crate) fn maybe_campaign_for_transfer(&mut self) {
        if self.has_unapplied_membership() {
            return;
        }
        self.release_bond(self.pending_timeout_now);
        if let Some(token) = self.pending_timeout_now.take()
            && self.may_campaign()
            && self.wants_leadership()
            && self.vote_hold_remaining(Some(token), false).is_none()
        {
            self.become_candidate(Some(token), false);
        }
    }
}
