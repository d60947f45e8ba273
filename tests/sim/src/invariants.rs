//! The invariants that must hold after every event, under any faults. The ids refer to
//! `docs/guarantees.md` and `docs/contributing/invariants.md`.

mod durable;
mod heartbeats;
mod losses;
mod placement;
mod raw_locks;
mod rounds;
mod support;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::{Configuration, EntryId, GroupId, LogIndex, PeerId, Term};
use tinykv_replica::{ObservedEntry, PeerMessage, ReadGrant, Region, StoreId};

use super::placement::GROUP;
use durable::Durable;
pub(super) use durable::{Promise, RecoveredLog};
use heartbeats::Heartbeats;
use losses::WarnedLoss;
pub(super) use placement::Floor;
use placement::Placement;
use raw_locks::RawLocks;
use rounds::Rounds;

/// Observations of all stores over the whole run, across restarts.
#[derive(Debug, Default)]
pub(super) struct Invariants {
    /// R1: the leader of each group in each term.
    leaders: BTreeMap<(GroupId, Term), PeerId>,
    /// R4: the term of the entry applied at each index, and a hash of its effects, with the first time.
    applied: BTreeMap<(GroupId, LogIndex), ((Term, u64), Duration)>,
    /// R5: each peer's latest term and commit index since its process started.
    progress: BTreeMap<(StoreId, GroupId, PeerId), Progress>,
    /// R6: a leader's commit position when it applied a membership change, and the previous
    /// `conf_ver`.
    committed_in_change: BTreeMap<GroupId, (EntryId, u64)>,
    /// M3: the current leases, with their expiry in true time and their key ranges.
    leases: BTreeMap<(GroupId, StoreId), Lease>,
    /// M2: the latest epoch of each peer on each store.
    epochs: BTreeMap<(StoreId, GroupId, PeerId), (u64, u64)>,
    /// M7: peers whose tombstone is durable.
    destroyed: BTreeSet<(GroupId, PeerId)>,
    /// M1: each region's description at each epoch, which must be the same on all stores.
    described: BTreeMap<(GroupId, u64, u64), Region>,
    /// The parent of each region that a split created.
    parents: BTreeMap<GroupId, GroupId>,
    /// R3: the last entry of each group that any replica has applied.
    committed: BTreeMap<GroupId, EntryId>,
    /// D11: the losses that the operator has accepted, in order.
    pub(super) losses: Vec<WarnedLoss>,
    /// The regions that replace keys that were given up, and whether each awaits its first leader.
    pub(super) replacements: BTreeMap<GroupId, bool>,
    /// The durable state of all disks.
    pub(super) durable: Durable,
    /// The ids, timestamps and routes that placement has served.
    pub(super) placement: Placement,
    /// The recent heartbeats of regions to placement.
    pub(super) heartbeats: Heartbeats,
    /// The locks of raw keys, in the seeds that observe writes.
    pub(super) raw_locks: RawLocks,
    /// The heartbeat rounds that voters have acknowledged to their leaders.
    pub(super) rounds: Rounds,
    /// The promises between stores, and the peers that they bind.
    pub(super) support: support::Support,
}

/// A peer's state at the last check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) term: Term,
    pub(super) commit: LogIndex,
    pub(super) leads: bool,
    /// The membership version of the peer's region.
    pub(super) conf_ver: u64,
}

/// The time of a read request, and the group's commit index and configuration at that time.
#[derive(Clone, Debug)]
pub(super) struct ReadStart {
    at: Duration,
    committed: LogIndex,
    configuration: Option<Configuration>,
}

/// A leader's term and configuration, as seen by its own store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leadership<'a> {
    pub(super) term: Term,
    pub(super) configuration: &'a Configuration,
}

/// A lease to serve reads of a region's range.
#[derive(Debug)]
struct Lease {
    until: Duration,
    region: Region,
}

impl Invariants {
    /// Forgets the log of placement's lost group. Its ids and timestamps still bind the new one (M13).
    pub(super) fn on_rebuild(&mut self, group: GroupId) {
        self.forget_group(group);
        self.placement.on_rebuild();
    }

    fn forget_group(&mut self, group: GroupId) {
        self.leaders.retain(|key, _| key.0 != group);
        self.applied.retain(|key, _| key.0 != group);
        self.leases.retain(|key, _| key.0 != group);
        self.described.retain(|key, _| key.0 != group);
        self.committed_in_change.remove(&group);
        self.committed.remove(&group);
        self.durable.forget_group(group);
        self.rounds.forget_group(group);
        self.support.forget_group(group);
    }

    /// Checks that a group has at most one leader per term (R1).
    pub(super) fn on_leader(
        &mut self,
        now: Duration,
        group: GroupId,
        term: Term,
        peer: PeerId,
    ) -> Result<(), String> {
        if self.destroyed.contains(&(group, peer)) {
            return Err(format!("M7: dead peer {peer} leads group {group}"));
        }
        self.accept_replacement(now, group);
        match self.leaders.insert((group, term), peer) {
            Some(other) if other != peer => Err(format!(
                "R1: group {group} has leaders {other} and {peer} in term {term}"
            )),
            _ => Ok(()),
        }
    }

    /// Checks that every replica always applies the same entry at an index, with the same effect
    /// (R4).
    pub(super) fn on_applied(
        &mut self,
        now: Duration,
        store: StoreId,
        observed: &ObservedEntry,
    ) -> Result<(), String> {
        let EntryId { term, index } = observed.entry;
        let committed = self.committed.entry(observed.group).or_default();
        *committed = (*committed).max(observed.entry);
        let effect = fingerprint(observed);
        match *self
            .applied
            .entry((observed.group, index))
            .or_insert(((term, effect), now))
        {
            (before, _) if before != (term, effect) => Err(format!(
                "R4: group {} applied {:?} at index {index} and now {:?} on store {store}: {:?}",
                observed.group,
                before,
                (term, effect),
                observed.events
            )),
            _ => Ok(()),
        }
    }

    /// Checks that term and commit index never decrease while a process runs (R5), and that a
    /// destroyed peer is never recreated, not even uninitialized (M7). Returns the previous
    /// progress.
    pub(super) fn on_progress(
        &mut self,
        store: StoreId,
        group: GroupId,
        peer: PeerId,
        now: Progress,
    ) -> Result<Option<Progress>, String> {
        if self.destroyed.contains(&(group, peer)) {
            return Err(format!(
                "M7: dead peer {peer} of group {group} is there again on store {store}"
            ));
        }
        let before = self.progress.insert((store, group, peer), now);
        if let Some(before) = before
            && (before.term, before.leads, now.leads) == (now.term, true, true)
            && before.conf_ver != now.conf_ver
        {
            let (term, index) = (now.term, now.commit);
            let upto = EntryId { term, index };
            self.committed_in_change
                .insert(group, (upto, before.conf_ver));
        }
        match before {
            Some(before) if now.term < before.term || now.commit < before.commit => Err(format!(
                "R5: peer {peer} of group {group} went back from {before:?} to {now:?}"
            )),
            _ => Ok(before),
        }
    }

    /// Checks that a leader commits by counting replicas only for entries of its own term that are
    /// durable on a majority of voters (R6, R7).
    pub(super) fn on_commit(
        &self,
        region: &Region,
        now: Progress,
        term_at: Option<Term>,
    ) -> Result<(), String> {
        let Progress { term, commit, .. } = now;
        if term_at.is_some_and(|found| found != term) {
            return Err(format!(
                "R7: the leader of group {} in term {term} commits {commit}, of term {term_at:?}",
                region.id
            ));
        }
        let entry = EntryId {
            term,
            index: commit,
        };
        self.durable.check_acknowledged(entry, [Some(region), None])
    }

    /// Forgets the volatile state of a restarting store. A restart may lose terms that were never
    /// sent, the commit index and unflushed applied entries. R1, R4 and the checker cover the state
    /// that was acknowledged.
    pub(super) fn on_restart(&mut self, store: StoreId) {
        self.leases.retain(|(_, holder), _| *holder != store);
        self.progress.retain(|(of, ..), _| *of != store);
        self.epochs.retain(|(of, ..), _| *of != store);
        self.placement.on_restart(store);
    }

    /// Checks that no two stores can serve lease reads of one key at the same true time (M3). This
    /// covers peers of one region, as well as a parent and its split child. `until` is the lease's
    /// expiry in true time.
    pub(super) fn on_lease(
        &mut self,
        now: Duration,
        store: StoreId,
        region: &Region,
        until: Duration,
    ) -> Result<(), String> {
        for ((group, holder), other) in &self.leases {
            // The placement group has a separate key space.
            let same_space = (*group == GROUP) == (region.id == GROUP);
            let both = *holder != store && other.until > now && until > now;
            if same_space && both && other.region.overlaps(region) {
                return Err(format!(
                    "M3: store {holder} holds a lease of group {group} until {:?} and store \
                     {store} one of group {} until {until:?}, now is {now:?}, and both cover some \
                     key: {:?}, {region:?}",
                    other.until, region.id, other.region
                ));
            }
        }
        let region = region.clone();
        self.leases
            .insert((region.id, store), Lease { until, region });
        Ok(())
    }

    /// Records that a store has given up its lease.
    pub(super) fn on_lease_released(&mut self, store: StoreId, group: GroupId) {
        self.leases.remove(&(group, store));
    }

    /// Records that a peer's tombstone is durable.
    pub(super) fn on_destroyed(&mut self, group: GroupId, peer: PeerId) {
        self.destroyed.insert((group, peer));
    }

    /// Checks that a peer's epoch never decreases (M2), that all stores agree on a region at each
    /// epoch (M1, M4), and that destroyed peers never return (M7).
    pub(super) fn on_region(
        &mut self,
        store: StoreId,
        peer: PeerId,
        region: &Region,
    ) -> Result<(), String> {
        if self.destroyed.contains(&(region.id, peer)) {
            return Err(format!(
                "M7: dead peer {peer} of group {} is in service again on store {store}",
                region.id
            ));
        }
        self.describe(region)?;
        let epoch = (region.epoch.version, region.epoch.conf_ver);
        // A lease covers the store's current view of the region, which shrinks in a split.
        if let Some(lease) = self.leases.get_mut(&(region.id, store)) {
            lease.region = region.clone();
        }
        match self.epochs.insert((store, region.id, peer), epoch) {
            Some((version, conf_ver)) if version > epoch.0 || conf_ver > epoch.1 => Err(format!(
                "M2: region {} on store {store} went back from epoch {version}.{conf_ver} to \
                 {}.{}",
                region.id, epoch.0, epoch.1
            )),
            _ => Ok(()),
        }
    }

    fn describe(&mut self, region: &Region) -> Result<(), String> {
        let epoch = (region.id, region.epoch.version, region.epoch.conf_ver);
        match self.described.get(&epoch) {
            Some(known) if known == region => Ok(()),
            Some(known) => Err(format!(
                "M1: region {} at epoch {} is {known:?} here and {region:?} there",
                region.id, region.epoch
            )),
            None => {
                self.described.insert(epoch, region.clone());
                Ok(())
            }
        }
    }

    /// Checks that a new leader has every entry that any replica has applied (R3), and was elected
    /// by voters (R8). `term` is the term of the election. `term_at` returns the term at an index
    /// of the leader's log, or `None` if that entry was truncated.
    pub(super) fn on_election(
        &self,
        group: GroupId,
        term: Term,
        leader: PeerId,
        configuration: &Configuration,
        term_at: impl Fn(LogIndex) -> Option<Term>,
    ) -> Result<(), String> {
        if let Some(committed) = self.committed.get(&group) {
            let found = term_at(committed.index);
            if found.is_some_and(|found| found != committed.term) {
                return Err(format!(
                    "R3: peer {leader} leads group {group} in term {term} and has an entry of \
                     term {found:?} where {committed:?} was applied"
                ));
            }
        }
        self.durable
            .check_election(group, term, leader, configuration)
    }

    /// Checks an outgoing message. A leader must hold no lease when it transfers leadership (R12).
    /// For D1, D6 and R5, see [`Durable::on_send`].
    pub(super) fn on_send(&mut self, now: Duration, message: &PeerMessage) -> Result<(), String> {
        if durable::is_leader_transfer(message) {
            let lease = self.leases.get(&(message.group, message.from.store));
            if lease.is_some_and(|lease| lease.until > now) {
                return Err(format!(
                    "R12: store {} hands over group {} while it may serve reads",
                    message.from.store, message.group
                ));
            }
        }
        self.rounds.on_send(now, message)?;
        self.support.on_send(now, message)?;
        self.durable.on_send(message)
    }

    /// Captures a group's state when a read is requested, to check the read index later.
    pub(super) fn read_start(
        &self,
        now: Duration,
        group: GroupId,
        configuration: Option<Configuration>,
    ) -> ReadStart {
        let committed = self.committed.get(&group);
        ReadStart {
            at: now,
            committed: committed.map_or(LogIndex(0), |entry| entry.index),
            configuration,
        }
    }

    /// Checks a granted read index (R10). It must cover every entry committed before the request,
    /// and must be applied locally. The leader must have committed an entry in its own term, and a
    /// quorum must have confirmed it since the request. `term_at` is the term of the entry at the
    /// read index, if the log still has it.
    pub(super) fn on_read(
        &self,
        group: GroupId,
        grant: &ReadGrant,
        asked: &ReadStart,
        applied: LogIndex,
        leading: Option<Leadership<'_>>,
        term_at: Option<Term>,
    ) -> Result<(), String> {
        if grant.index < asked.committed || grant.index > applied {
            return Err(format!(
                "R10: group {group} lets read at {}, applied is {applied}, {asked:?}",
                grant.index
            ));
        }
        let Some(Leadership {
            term,
            configuration,
        }) = leading
        else {
            return Ok(());
        };
        if term_at.is_some_and(|found| found != term) {
            return Err(format!(
                "R10: the leader of group {group} in term {term} lets read at {}, of term \
                 {term_at:?}",
                grant.index
            ));
        }
        // The shard run that granted the read may have changed the membership afterwards.
        let check = |configuration| self.rounds.check_read(group, term, configuration, asked.at);
        match (check(configuration), &asked.configuration) {
            (Err(_), Some(before)) => check(before),
            (checked, _) => checked,
        }
    }

    /// Checks that an acknowledged entry is durable on a majority (R6); see
    /// [`Durable::check_acknowledged`].
    ///
    /// Entries that were already committed when the leader applied a membership change were counted
    /// earlier, and may have waited to be applied. Their quorum is unknown here, so those of the
    /// leader's own term are not checked. Those of an earlier term may be durable on a majority of
    /// the previous membership instead.
    pub(super) fn on_acknowledged(
        &self,
        group: GroupId,
        entry: EntryId,
        regions: [Option<&Region>; 2],
    ) -> Result<(), String> {
        let change = self.committed_in_change.get(&group);
        let change =
            change.filter(|(upto, _)| entry.term <= upto.term && entry.index <= upto.index);
        let checked = self.durable.check_acknowledged(entry, regions);
        match change {
            Some((upto, _)) if entry.term == upto.term => Ok(()),
            Some((_, conf_ver)) => checked.or_else(|violation| {
                let is_before = |it: &&Region| it.id == group && it.epoch.conf_ver == *conf_ver;
                let before = self.described.values().find(is_before).ok_or(violation)?;
                self.durable.check_acknowledged(entry, [Some(before), None])
            }),
            None => checked,
        }
    }

    /// Records the parent and the future child of a requested split.
    pub(super) fn on_child(&mut self, parent: GroupId, child: GroupId) {
        self.parents.insert(child, parent);
    }

    /// Returns the region from which `child` was split.
    pub(super) fn parent(&self, child: GroupId) -> Option<GroupId> {
        self.parents.get(&child).copied()
    }
}

fn fingerprint(observed: &ObservedEntry) -> u64 {
    let events = observed.events.iter();
    fnv(events.flat_map(|event| event.key.iter().copied().chain([event.kind as u8])))
}

/// FNV-1a.
fn fnv(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
