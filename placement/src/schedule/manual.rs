//! Validates manual operator requests as they arrive.
//!
//! A request becomes either a decision with the rule [`Rule::Manual`] or a refusal whose message
//! suggests a fix. While its operator runs, nothing else is planned for the region. Afterwards the
//! rules skip the region for [`MANUAL_COOLDOWN`](crate::view::MANUAL_COOLDOWN) as long as all its voters are healthy, so that a manual
//! change is not undone within seconds. Only a [pin](super::pins) keeps it longer. A request ignores
//! the pins, because it replaces them.

mod merging;
mod moving;
mod refusal;

use std::time::Duration;

use bytes::Bytes;
use tinykv_raft::GroupId;
use tinykv_replica::{Peer, PeerRole, StoreId};

use super::ClusterModel;
use super::additions::PendingAdditions;
use super::cluster::Cluster;
use super::locations::Locations;
use super::memory::{PendingMemory, split_bytes};
use super::operator::PEERS_MAX;
use super::reason::{Fact, Reason, Rule};
use super::{Action, Decision};
use crate::state::Settings;
use crate::view::{Purpose, RegionView, StoreState};

pub use refusal::ManualRefusal;

/// Maximum number of keys in one split. It matches the number that a region's leader executes at
/// once.
pub const SPLIT_KEYS_MAX: usize = tinykv_keys::SPLIT_KEYS_MAX;

/// Maximum length of a split key in bytes. It exceeds the routing key of the longest permitted key.
pub(crate) const SPLIT_KEY_BYTES_MAX: usize = 128 << 10;

/// A manually requested action on a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ManualRequest {
    /// Splits the region.
    Split {
        /// Stored (routing) keys strictly inside the region, in ascending order. If empty, the
        /// region is split in the middle.
        keys: Vec<Bytes>,
    },
    /// Transfers leadership to another peer.
    TransferLeader {
        /// The store of the new leader.
        to: StoreId,
    },
    /// Adds a voter.
    AddPeer {
        /// The store for the new voter.
        to: StoreId,
    },
    /// Removes a peer.
    RemovePeer {
        /// The store of the peer to remove.
        from: StoreId,
    },
    /// Moves a peer to another store.
    MovePeer {
        /// The source store, or `None` to choose one.
        from: Option<StoreId>,
        /// The target store, or `None` to choose one.
        to: Option<StoreId>,
    },
    /// Merges the region into a neighbour.
    Merge {
        /// The neighbour to merge into.
        target: GroupId,
    },
}

impl ManualRequest {
    /// Returns the target region if the request is a merge.
    pub fn target(&self) -> Option<GroupId> {
        match self {
            ManualRequest::Merge { target } => Some(*target),
            _ => None,
        }
    }
}

/// Converts a request into a decision, or returns the reason for rejecting it.
pub fn decide(
    view: &ClusterModel,
    settings: &Settings,
    id: GroupId,
    request: &ManualRequest,
    now: Duration,
) -> Result<Decision, ManualRefusal> {
    let region = check_available(view, id)?;
    let cluster = Cluster::new(view, settings, now);
    let case = RequestChecker { cluster, region };
    if case.is_met(request) {
        // A replica on a dead or draining store does not stay there.
        if let ManualRequest::TransferLeader { to }
        | ManualRequest::AddPeer { to }
        | ManualRequest::MovePeer { to: Some(to), .. } = *request
        {
            case.check_up(to)?;
        }
        return Err(ManualRefusal::AlreadyMet { region: id });
    }
    let action = match request {
        ManualRequest::Split { keys } => case.split(keys)?,
        ManualRequest::TransferLeader { to } => case.transfer(*to)?,
        ManualRequest::AddPeer { to } => {
            case.check_target(*to, None)?;
            if region.region.peers.len() >= PEERS_MAX {
                return Err(ManualRefusal::TooManyPeers { region: id });
            }
            Action::AddReplica { to: *to }
        }
        ManualRequest::RemovePeer { from } => case.remove(*from)?,
        ManualRequest::MovePeer { from, to } => case.move_peer(*from, *to)?,
        ManualRequest::Merge { target } => case.merge(*target)?,
    };
    Ok(Decision {
        region: id,
        epoch: region.region.epoch,
        action,
        reason: case.reason(),
    })
}

/// Returns the region if it can currently accept a manual operator.
pub fn check_available(view: &ClusterModel, id: GroupId) -> Result<&RegionView, ManualRefusal> {
    let Some(region) = view.regions.get(&id) else {
        return Err(ManualRefusal::UnknownRegion { region: id });
    };
    if let Some(operator) = view.operators.get(&id) {
        return Err(ManualRefusal::Busy {
            region: id,
            operator: operator.id,
            kind: operator.action.name(),
            rule: operator.reason.rule,
        });
    }
    if region.leader.is_none() {
        return Err(ManualRefusal::NoLeader { region: id });
    }
    if region.is_joint() {
        return Err(ManualRefusal::Joint { region: id });
    }
    Ok(region)
}

struct RequestChecker<'a> {
    cluster: Cluster<'a>,
    region: &'a RegionView,
}

impl RequestChecker<'_> {
    /// Returns whether the region already has the leader or the peers that the request asks for.
    fn is_met(&self, request: &ManualRequest) -> bool {
        let votes = |store| self.region.voters().any(|it| it.store == store);
        let has_left = |store| {
            self.cluster.view.stores.contains_key(&store)
                && self.region.region.peer_on(store).is_none()
        };
        match *request {
            ManualRequest::TransferLeader { to } => {
                self.region.leader.is_some_and(|it| it.store == to)
            }
            ManualRequest::AddPeer { to } => votes(to),
            ManualRequest::RemovePeer { from } => has_left(from),
            ManualRequest::MovePeer { from, to } => {
                to.is_some_and(votes) && from.is_none_or(has_left)
            }
            ManualRequest::Split { .. } | ManualRequest::Merge { .. } => false,
        }
    }

    fn split(&self, keys: &[Bytes]) -> Result<Action, ManualRefusal> {
        let region = &self.region.region;
        if keys.len() > SPLIT_KEYS_MAX {
            return Err(ManualRefusal::TooManyKeys { count: keys.len() });
        }
        for key in keys {
            if key.len() > SPLIT_KEY_BYTES_MAX {
                return Err(ManualRefusal::KeyTooLong { bytes: key.len() });
            }
            if *key == region.start || (*key == region.end && !key.is_empty()) {
                return Err(ManualRefusal::KeyAtBorder {
                    region: region.id,
                    key: key.clone(),
                });
            }
            if !region.contains(key) {
                return Err(ManualRefusal::KeyOutside {
                    region: region.id,
                    key: key.clone(),
                });
            }
        }
        for [previous, key] in keys.array_windows() {
            let key = key.clone();
            match previous.cmp(&key) {
                std::cmp::Ordering::Less => {}
                std::cmp::Ordering::Equal => return Err(ManualRefusal::KeyTwice { key }),
                std::cmp::Ordering::Greater => {
                    return Err(ManualRefusal::KeysNotAscending { key });
                }
            }
        }
        self.check_replicas(self.region, usize::MAX)?;
        let memory = PendingMemory::new(self.cluster, &[]);
        memory.check_split(region, split_bytes(keys), Purpose::Balance)?;
        Ok(Action::Split {
            keys: keys.to_vec(),
        })
    }

    /// Checks that the region has no damaged peer, and between the configured number and
    /// `voters_max` voters. Repairs take priority, and a manual operator would block them.
    fn check_replicas(&self, known: &RegionView, voters_max: usize) -> Result<(), ManualRefusal> {
        let region = known.region.id;
        let (voters, wanted) = (
            known.voters().count(),
            self.cluster.view.voters_wanted(known),
        );
        if !(wanted as usize..=voters_max).contains(&voters) {
            return Err(ManualRefusal::Incomplete {
                region,
                voters,
                wanted,
            });
        }
        match self.cluster.first_damaged(known) {
            None => Ok(()),
            Some(damaged) => Err(ManualRefusal::Damaged {
                region,
                store: damaged.store,
                peer: damaged.id,
            }),
        }
    }

    fn transfer(&self, to: StoreId) -> Result<Action, ManualRefusal> {
        let peer = self.peer_on(to)?;
        let (region, store) = (self.region.region.id, to);
        let leader = self
            .region
            .leader
            .expect("an available region has a leader");
        self.check_up(to)?;
        if self.cluster.view.evicted.contains(&to) {
            return Err(ManualRefusal::Evicted { store });
        }
        self.check_space(to)?;
        if !self.is_healthy(peer) {
            return Err(ManualRefusal::CannotLead {
                region,
                store,
                peer: peer.id,
            });
        }
        self.check_rule(to, |it| it.rule_allows_leader(self.region, to))?;
        Ok(Action::TransferLeader {
            from: leader.store,
            to,
        })
    }

    /// Checks the removal of a peer. A learner can always be removed. A voter can be removed if a
    /// majority of the configured voters remain and a majority of the remaining ones are healthy.
    fn remove(&self, from: StoreId) -> Result<Action, ManualRefusal> {
        let peer = self.peer_on(from)?;
        let staying: Vec<Peer> = self
            .region
            .voters()
            .filter(|voter| voter.id != peer.id)
            .collect();
        let wanted = self.cluster.view.voters_wanted(self.region);
        let enough = peer.role == PeerRole::Learner || staying.len() > wanted as usize / 2;
        let id = peer.id;
        if !enough || !self.cluster.may_remove(self.region, id) {
            return Err(ManualRefusal::VoterNeeded {
                region: self.region.region.id,
                store: from,
                left: staying.len(),
                healthy: staying
                    .iter()
                    .filter(|voter| self.is_healthy(**voter))
                    .count(),
                wanted,
            });
        }
        let leads = self.region.leader.is_some_and(|leader| leader.id == id);
        let successor = self.cluster.successor(self.region, id);
        Ok(Action::RemovePeer {
            peer: id,
            from,
            leader_to: successor.filter(|_| leads).map(|voter| voter.store),
        })
    }

    fn peer_on(&self, store: StoreId) -> Result<Peer, ManualRefusal> {
        if !self.cluster.view.stores.contains_key(&store) {
            return Err(ManualRefusal::UnknownStore { store });
        }
        let region = &self.region.region;
        region
            .peer_on(store)
            .ok_or_else(|| ManualRefusal::HasNoPeer {
                region: region.id,
                store,
                on: self.stores(),
            })
    }

    /// Checks that a new peer may be placed on `store`, given that `leaving` is removed.
    fn check_target(&self, store: StoreId, leaving: Option<Peer>) -> Result<(), ManualRefusal> {
        let Some(known) = self.cluster.view.stores.get(&store) else {
            return Err(ManualRefusal::UnknownStore { store });
        };
        let region = &self.region.region;
        if let Some(there) = region.peer_on(store) {
            self.spare_stores()?;
            return Err(ManualRefusal::HasPeer {
                region: region.id,
                store,
                peer: there.id,
                on: self.stores(),
            });
        }
        self.check_up(store)?;
        if known.stats.is_stopping {
            return Err(ManualRefusal::StoreStopping { store });
        }
        self.check_space(store)?;
        self.check_room(store, Purpose::Required)?;
        self.check_rule(store, |it| match leaving {
            // The replacement of a failed peer comes before a preference.
            Some(peer) if self.is_healthy(peer) => it.rule_allows_move(self.region, peer, store),
            _ => it.is_allowed(self.region, store),
        })?;
        let staying = region.peers.iter().copied();
        let staying = staying.filter(|peer| Some(peer.id) != leaving.map(|leaving| leaving.id));
        let locations = Locations::new(self.cluster);
        match self.cluster.settings.isolation_level {
            Some(level) if locations.is_too_close(store, staying) => Err(ManualRefusal::TooClose {
                region: region.id,
                store,
                level,
                on: self.stores(),
            }),
            _ => Ok(()),
        }
    }

    fn check_rule(
        &self,
        store: StoreId,
        allows: impl Fn(Cluster<'_>) -> bool,
    ) -> Result<(), ManualRefusal> {
        match self.cluster.rule_of(self.region) {
            Some(rule) if !allows(self.cluster) => Err(ManualRefusal::AgainstRule {
                region: self.region.region.id,
                store,
                rule: format!("{} ({rule})", rule.name()),
            }),
            _ => Ok(()),
        }
    }

    fn check_up(&self, store: StoreId) -> Result<(), ManualRefusal> {
        match self.cluster.state(store) {
            StoreState::Up => Ok(()),
            state => Err(ManualRefusal::StoreNotUp { store, state }),
        }
    }

    fn check_space(&self, store: StoreId) -> Result<(), ManualRefusal> {
        let known = self.cluster.view.stores.get(&store);
        if known.is_some_and(|known| known.stats.is_out_of_space) {
            Err(ManualRefusal::OutOfSpace { store })
        } else {
            Ok(())
        }
    }

    fn check_room(&self, store: StoreId, purpose: Purpose) -> Result<(), ManualRefusal> {
        let additions = PendingAdditions::new(self.cluster, &[], purpose);
        additions.check_memory(store, self.region)?;
        if additions.fits(store, self.region) {
            return Ok(());
        }
        Err(ManualRefusal::NoRoom {
            store,
            needed_mib: self.region.stats.size_bytes.div_ceil(1 << 20),
            room_mib: additions.room(store, purpose).max(0).cast_unsigned() >> 20,
        })
    }

    fn is_healthy(&self, peer: Peer) -> bool {
        self.cluster.is_healthy(self.region, peer)
    }

    fn stores(&self) -> Vec<StoreId> {
        let peers = &self.region.region.peers;
        peers.iter().map(|peer| peer.store).collect()
    }

    fn reason(&self) -> Reason {
        let facts = [
            (
                "wanted",
                self.cluster.view.voters_wanted(self.region) as usize,
            ),
            ("voters", self.region.voters().count()),
        ];
        Reason::new(
            Rule::Manual,
            Fact::list(facts.map(|(name, value)| (name, value as u64))),
        )
    }
}
