//! Client requests to a leader: proposals, reads and leader transfers.

use std::time::Duration;

use bytes::Bytes;

use crate::error::{ProposeError, ReadError, TransferError};
use crate::leadership::{READS_MAX, Transfer};
use crate::message::Seq;
use crate::raft::{Raft, RoleState};
use crate::ready::ReadId;
use crate::types::{Entry, EntryId, Payload, PeerId};

impl Raft {
    /// Appends a command to the log if this peer is the leader. The returned id identifies the
    /// command permanently. The command has taken effect once an entry with that id is applied, and
    /// is lost if a different entry is applied at that index.
    pub fn propose(&mut self, command: Bytes) -> Result<EntryId, ProposeError> {
        let leader = self.leader;
        let RoleState::Leader(lead) = &self.role_state else {
            return Err(ProposeError::NotLeader { leader });
        };
        if lead.transfer.is_some() {
            return Err(ProposeError::Transferring);
        }
        let payload = Payload::Command(command);
        let size = Entry {
            id: EntryId::default(),
            payload: payload.clone(),
        }
        .size();
        let full = lead.uncommitted_bytes + size > self.config.uncommitted_bytes_max;
        if full && lead.uncommitted_bytes > 0 {
            return Err(ProposeError::Busy);
        }
        Ok(self.append_as_leader(payload))
    }

    /// Defers notifying followers of the last proposed entry's commit until the next append or
    /// heartbeat. This saves two of the four messages per follower that a single command needs.
    pub fn defer_commit_notice(&mut self) {
        let last = self.log.last().index;
        if let RoleState::Leader(lead) = &mut self.role_state {
            if lead.deferred_commits.end != last {
                lead.deferred_commits.start = last;
            }
            lead.deferred_commits.end = last.next();
        }
    }

    /// Requests the index at which a read arriving at `now` is linearizable (§6.4). The result
    /// appears in [`Ready::reads`](crate::Ready) or [`Ready::failed_reads`](crate::Ready).
    pub fn read_index(&mut self, id: ReadId, now: Duration) -> Result<(), ReadError> {
        self.advance_clock(now);
        self.wake_leader();
        let leader = self.leader;
        let RoleState::Leader(lead) = &mut self.role_state else {
            return Err(ReadError::NotLeader { leader });
        };
        if lead.transfer.is_some() {
            return Err(ReadError::Transferring);
        }
        if lead.pending_reads() >= READS_MAX {
            return Err(ReadError::Busy);
        }
        lead.push_read(id, self.log.commit());
        Ok(())
    }

    /// Wakes the group and sends every peer a message. Returns the first round that begins after this
    /// call, or `None` if this peer does not lead.
    pub fn request_round(&mut self, now: Duration) -> Option<Seq> {
        self.advance_clock(now);
        self.wake_leader();
        self.send_heartbeats();
        match &self.role_state {
            RoleState::Leader(lead) => Some(lead.seq.next()),
            _ => None,
        }
    }

    /// Returns whether this peer leads, and `peer` has answered `round` or a later one.
    pub fn has_answered(&self, peer: PeerId, round: Seq) -> bool {
        matches!(&self.role_state, RoleState::Leader(lead)
            if lead.progress.get(&peer).is_some_and(|it| it.echoed >= round))
    }

    /// Transfers leadership to another voter. The leader rejects proposals and reads, gives up its
    /// lease, waits for the target to catch up, and then asks it to campaign. The transfer is
    /// aborted after `election_ticks_min` ticks.
    pub fn transfer_leader(&mut self, target: PeerId, now: Duration) -> Result<(), TransferError> {
        self.advance_clock(now);
        self.wake_leader();
        let leader = self.leader;
        let RoleState::Leader(lead) = &mut self.role_state else {
            return Err(TransferError::NotLeader { leader });
        };
        if let Some(transfer) = &lead.transfer {
            return Err(TransferError::Transferring(transfer.target));
        }
        if target == self.config.id || !self.configuration.voters.contains(&target) {
            return Err(TransferError::NotAVoter(target));
        }
        lead.transfer = Some(Transfer::new(target));
        Ok(())
    }
}
