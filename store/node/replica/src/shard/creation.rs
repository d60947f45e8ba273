//! The rules for creating a peer on this store in response to a message.
//!
//! Three messages can create a peer: an append from a leader that lists it as a member, a vote
//! request from another peer of the same split child, and a snapshot. The peer must not have a
//! tombstone, no other local group may hold its keys, and it must be new.
//!
//! # Lost peers
//!
//! Log damage may erase every record of a peer, so that this store does not know that the peer ever
//! existed, voted or acknowledged entries. If recreated, it would do so again with an empty state
//! (D6). The role in a message does not identify such a peer, because a leader that has not applied
//! its promotion still lists it as a learner. The id does. Ids increase and are never reused, so an
//! id allocated after the damage was found is higher than that of every earlier local peer
//! ([`Event::NewPeersFrom`](crate::Event)). If a store's log was ever damaged
//! ([`ShardConfig::log_was_damaged`](crate::ShardConfig)), these rules apply after each start:
//!
//! * A peer whose id is at least the allocated one is new.
//! * An unknown peer with a lower id may have existed on this store. Its birth record marks it as
//!   damaged, so it is reported and replaced like any damaged peer. This also affects some peers
//!   that had simply not been created yet, at the cost of a snapshot.
//! * Until the id is allocated, voters are assumed to have existed, and learners wait.
//!
//! These rules do not apply to children of a local split. Every parent that the damage affected is
//! marked as damaged and applies nothing, and later parents are new when their children's ids are
//! allocated.

use tinykv_mutants::{Mutant, planted};

use super::Shard;
use crate::effects::DropReason;
use crate::event::PeerMessage;
use crate::machine::StateMachine;
use crate::record::BirthRecord;
use crate::region::Peer;
use crate::replica::Replica;
use crate::run::Run;
use crate::tombstone::Stage;

impl<S: StateMachine> Shard<S> {
    /// Creates the peer that a message is addressed to, if that is allowed.
    pub(super) fn create_by_message(
        &mut self,
        message: &PeerMessage,
        creates: bool,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<(), DropReason> {
        if !creates || message.epoch.conf_ver == 0 {
            return Err(DropReason::UnknownGroup);
        }
        if self
            .tombstones
            .get(&message.group)
            .is_some_and(|tombstone| tombstone.stage != Stage::Closed)
        {
            return Err(DropReason::YoungerPeer);
        }
        // The tombstone may be on another shard, if the message was queued here before a split.
        if self.range_owners.is_destroyed(message.group, message.to.id)
            && !planted(Mutant::DeadPeerRevived)
        {
            return Err(DropReason::DeadPeer);
        }
        // A message that creates a peer must state its range. The range must not overlap a region
        // that has yet to be split, or one whose data is not yet dropped.
        let Some(range) = &message.range else {
            return Err(DropReason::UnknownGroup);
        };
        let may_have_lived = self.may_have_existed(message.to)?;
        let claim = self.range_owners.claim_first(message.group, range);
        claim.map_err(DropReason::Overlap)?;
        let birth = BirthRecord {
            peer: message.to,
            epoch: message.epoch,
            start: range.start.clone(),
            state: None,
            parent: None,
            may_have_existed: may_have_lived,
        };
        let machine = (self.factory)(message.group);
        let replica = Replica::create_by_message(message.group, &birth, machine, run);
        self.replicas.insert(message.group, replica);
        Ok(())
    }

    fn may_have_existed(&self, peer: Peer) -> Result<bool, DropReason> {
        match self.new_peers_from {
            _ if !self.config.log_was_damaged => Ok(false),
            Some(first) => Ok(peer.id < first),
            None if peer.role.votes() => Ok(true),
            None => Err(DropReason::NotKnownNew),
        }
    }
}
