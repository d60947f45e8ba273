//! The follower's side of replication: receiving appends and snapshots.

use tinykv_mutants::{Mutant, planted};

use crate::error::StepError;
use crate::message::{Append, AppendOutcome, AppendReply, MessageBody, Seq};
use crate::raft::{Raft, RoleState, SendTiming, is_membership};
use crate::support::SupportEpoch;
use crate::types::{Entry, EntryId, LogIndex, Payload, PeerId, SnapshotMetadata, Term};

/// Maximum log index accepted from the network, far below overflow.
const INDEX_MAX: LogIndex = LogIndex(1 << 62);

impl Raft {
    pub(crate) fn on_append(
        &mut self,
        from: PeerId,
        term: Term,
        append: Append,
        support: Option<SupportEpoch>,
    ) -> Result<(), StepError> {
        check_well_formed(&append, term)?;
        if term < self.term {
            self.reply(from, Seq(0), AppendOutcome::StaleTerm, SendTiming::No);
            return Ok(());
        }
        self.check_leader(from, term)?;
        self.check_committed(from, &append)?;
        let (had_leader, commit) = (self.leader.is_some(), append.commit);
        self.follow_leader(from, term);
        let seq = self.hold_votes(append.round);
        if let Some(epoch) = support.filter(|_| seq > Seq(0)) {
            self.bind(from, epoch);
        }
        let (outcome, wait) = if self.installing.is_some() {
            (AppendOutcome::Busy, SendTiming::No)
        } else if self.configuration.voters.is_empty() {
            // Applying membership changes to an empty configuration would make a newly added peer
            // the only known voter.
            (AppendOutcome::NeedsSnapshot, SendTiming::No)
        } else {
            self.accept(append)
        };
        if !had_leader || !matches!(outcome, AppendOutcome::Accepted { .. }) {
            self.caught_up_at = None;
        }
        // A heartbeat that matches any log has no commit index.
        if (LogIndex(1)..=self.log.commit()).contains(&commit) {
            self.caught_up_at.get_or_insert(commit);
        }
        self.reply(from, seq, outcome, wait);
        Ok(())
    }

    /// Checks that the term has no other leader (R1).
    fn check_leader(&self, from: PeerId, term: Term) -> Result<(), StepError> {
        match self.leader {
            Some(leader) if term == self.term && leader != from => {
                Err(StepError::TwoLeaders { from, term, leader })
            }
            _ => Ok(()),
        }
    }

    /// Checks that the append agrees with the locally committed entries, which every later leader
    /// must have (R3).
    fn check_committed(&self, from: PeerId, append: &Append) -> Result<(), StepError> {
        let commit = self.log.commit();
        let ids = append.entries.iter().map(|entry| entry.id);
        for received in std::iter::once(append.previous).chain(ids) {
            if received.index > commit {
                break;
            }
            match self.log.term(received.index) {
                Some(term) if term != received.term => {
                    let committed = EntryId {
                        term,
                        index: received.index,
                    };
                    return Err(StepError::CommittedConflict {
                        from,
                        received,
                        committed,
                    });
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Appends the entries if they fit the log, and returns how far the log matches the leader's.
    fn accept(&mut self, append: Append) -> (AppendOutcome, SendTiming) {
        let Append {
            previous,
            mut entries,
            commit,
            ..
        } = append;
        let own_commit = self.log.commit();
        let upto = LogIndex(previous.index.0 + entries.len() as u64);

        // Committed entries match the leader's (R3), so an append that ends among them is accepted at
        // once. Its `previous` may be compacted, and would then fail the check below.
        if upto <= own_commit {
            let durable = own_commit.min(self.persistence.durable());
            return (
                AppendOutcome::Accepted {
                    matched: own_commit,
                    durable,
                },
                SendTiming::No,
            );
        }

        // Find the point at which the logs agree, before changing anything. That is the commit index if
        // the append starts below it. Otherwise `previous` must match, which proves that all earlier
        // entries do (R2).
        if previous.index < own_commit {
            entries.retain(|entry| entry.id.index > own_commit);
        } else if self.log.term(previous.index) != Some(previous.term)
            && !(planted(Mutant::PreviousUnchecked) && self.log.last().index >= previous.index)
        {
            // The hint lets the leader skip whole terms, instead of one entry per round trip.
            let hint = self.log.last_of_term(previous.index, previous.term);
            return (
                AppendOutcome::Rejected {
                    previous: previous.index,
                    hint,
                },
                SendTiming::No,
            );
        }

        // Append. Only a conflicting entry truncates the log, so a delayed append cannot remove later
        // entries that this peer has acknowledged.
        let is_heartbeat = entries.is_empty();
        for entry in entries.drain(..) {
            self.append_entry(entry);
        }
        if !is_heartbeat {
            self.outbox.spare_entries = entries;
        }

        // Commit no further than `upto`. Local entries after it are unchecked, and may be those of a
        // deposed leader.
        self.log.raise_commit(commit.min(upto));

        // The leader counts `durable` towards a commit (R6). A heartbeat's reply reports only what is
        // durable already, so that a slow disk delays no read or lease. The reply to entries reports
        // them all, and therefore waits for their write.
        if is_heartbeat {
            let durable = upto.min(self.persistence.durable());
            (
                AppendOutcome::Accepted {
                    matched: upto,
                    durable,
                },
                SendTiming::No,
            )
        } else {
            let wait = if planted(Mutant::AckBeforeFsync) {
                SendTiming::No
            } else {
                SendTiming::Persist
            };
            (
                AppendOutcome::Accepted {
                    matched: upto,
                    durable: upto,
                },
                wait,
            )
        }
    }

    /// Appends one entry unless it is already present. A conflicting entry is removed together with
    /// all entries after it.
    fn append_entry(&mut self, entry: Entry) {
        match self.log.term(entry.id.index) {
            Some(term) if term == entry.id.term || planted(Mutant::ConflictKept) => return,
            Some(_) => self.truncate_from(entry.id.index),
            None => {}
        }
        if is_membership(&entry) {
            self.memberships.insert(entry.id.index);
        }
        self.log.push(entry);
    }

    fn truncate_from(&mut self, from: LogIndex) {
        self.log.drop_from(from);
        self.persistence.on_truncate(from.previous());
        self.memberships.split_off(&from);
        self.unseen_upto = self.unseen_upto.min(from.previous());
    }

    /// Replies to the leader. Consecutive acknowledgements in one drain are merged into one.
    fn reply(&mut self, to: PeerId, seq: Seq, outcome: AppendOutcome, wait: SendTiming) {
        let (term, support) = (self.term, self.bound_epoch());
        if let AppendOutcome::Accepted { matched: upto, .. } = outcome
            && wait == SendTiming::Persist
            && let Some((last, SendTiming::Persist)) = self.outbox.messages.last_mut()
            && (last.to, last.term) == (to, term)
            && let MessageBody::AppendReply(earlier) = &mut last.body
            && let AppendOutcome::Accepted { matched, durable } = &mut earlier.outcome
        {
            if seq >= earlier.seq {
                (earlier.seq, earlier.support) = (seq, support);
            }
            *matched = upto.max(*matched);
            *durable = upto.max(*durable);
            return;
        }
        self.send(
            to,
            MessageBody::AppendReply(AppendReply {
                seq,
                outcome,
                support,
            }),
            wait,
        );
    }

    /// Handles a snapshot whose data has arrived.
    pub(crate) fn on_snapshot(
        &mut self,
        from: PeerId,
        term: Term,
        metadata: SnapshotMetadata,
    ) -> Result<(), StepError> {
        let last = metadata.last;
        if last.index == LogIndex(0) || last.index > INDEX_MAX || last.term > term {
            return Err(StepError::Malformed(
                "a snapshot with an invalid last index or term",
            ));
        }
        metadata
            .configuration
            .check()
            .map_err(StepError::Malformed)?;
        if term < self.term {
            self.reply(from, Seq(0), AppendOutcome::StaleTerm, SendTiming::No);
            return Ok(());
        }
        self.check_leader(from, term)?;
        self.follow_leader(from, term);
        if self.installing.is_some() {
            self.reply(from, Seq(0), AppendOutcome::Busy, SendTiming::No);
            return Ok(());
        }
        let is_in_log = self.log.term(last.index) == Some(last.term);
        if (last.index <= self.log.commit() || is_in_log)
            && !planted(Mutant::SnapshotOverNewerState)
        {
            // A snapshot must never replace newer local state (R9).
            if is_in_log {
                self.log.raise_commit(last.index);
            }
            let matched = last.index.max(self.log.commit());
            let durable = matched.min(self.persistence.durable());
            self.reply(
                from,
                Seq(0),
                AppendOutcome::Accepted { matched, durable },
                SendTiming::No,
            );
            return Ok(());
        }
        self.log.restore(last);
        self.persistence.replace(last.index);
        self.memberships.clear();
        self.unseen_upto = LogIndex(0);
        self.outbox.fetched.clear();
        self.outbox.is_fetching = false;
        self.outbox.install = Some(metadata.clone());
        self.installing = Some(metadata);
        Ok(())
    }

    /// Records that the snapshot from [`Ready::install`](crate::Ready) is installed and durable.
    pub fn on_snapshot_installed(&mut self, metadata: &SnapshotMetadata) {
        assert!(
            self.installing.as_ref() == Some(metadata),
            "installed {metadata:?} instead of {:?}",
            self.installing
        );
        self.installing = None;
        self.log.set_applied(metadata.last.index);
        self.configuration = metadata.configuration.clone();
        if let Some(leader) = self.leader
            && matches!(self.role_state, RoleState::Follower)
        {
            let (matched, durable) = (metadata.last.index, metadata.last.index);
            self.reply(
                leader,
                Seq(0),
                AppendOutcome::Accepted { matched, durable },
                SendTiming::No,
            );
        }
    }
}

/// Checks that the append is well formed for a leader of `term`.
fn check_well_formed(append: &Append, term: Term) -> Result<(), StepError> {
    if append.previous.index > INDEX_MAX || append.entries.len() as u64 > INDEX_MAX.0 {
        return Err(StepError::Malformed("index out of range"));
    }
    let mut last = append.previous;
    if last.index == LogIndex(0) && last.term != Term(0) {
        return Err(StepError::Malformed("a nonzero term at index 0"));
    }
    for entry in &append.entries {
        if entry.id.index != last.index.next() {
            return Err(StepError::Malformed("a gap between entries"));
        }
        if entry.id.term < last.term {
            return Err(StepError::Malformed("terms that go back"));
        }
        if let Payload::Membership(change) = &entry.payload {
            change.check().map_err(StepError::Malformed)?;
        }
        last = entry.id;
    }
    if last.term > term {
        return Err(StepError::Malformed(
            "entries of a later term than the sender's",
        ));
    }
    Ok(())
}
