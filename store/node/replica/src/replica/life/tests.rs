//! Runs random event sequences in search of an invalid transition, at which `transition_to` panics.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use proptest::arbitrary::any;
use proptest::collection::vec;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use tinykv_raft::{
    Append, EntryId, Fetch, FetchPurpose, GroupId, HeartbeatRound, LogIndex, Message, MessageBody,
    PeerId, Snapshot, SnapshotMetadata, Term,
};

use super::{DamagedPhase, LifecycleState, Origin, StopReason};
use crate::effects::{EntryFetch, PersistToken, SnapshotHandle};
use crate::event::{
    AdminAction, AdminRequest, BirthParams, Event, InstallError, LocalBody, LocalMessage, PeerBody,
    PeerMessage, ReceivedSnapshot,
};
use crate::machine::{KeyRange, Lookup, ReadError, Reader};
use crate::merge::AbsorbedGroup;
use crate::region::{Peer, Region, RegionEpoch, RegionState, StoreId};
use crate::shard::Shard;
use crate::split::SplitIds;
use crate::testing::MapMachine;
use crate::{Effects, ShardConfig};

const HERE: StoreId = StoreId(1);
const LEFT: GroupId = GroupId(1);
const RIGHT: GroupId = GroupId(2);
const BORDER: &[u8] = b"m";
/// The first id of a child.
const CHILDREN: u64 = 10;
const LATE: Duration = Duration::from_secs(3_600);

/// An empty engine.
struct Nothing;

impl Reader for Nothing {
    fn get(&self, _: &[u8]) -> Lookup {
        Lookup::Missing
    }

    fn load(&self, _: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(None)
    }

    fn scan(&self, _: &KeyRange) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        Ok(Vec::new())
    }
}

/// A store and the events that its shell has yet to deliver.
struct World {
    shard: Shard<MapMachine>,
    now: Duration,
    /// The next peer of each group without one.
    next_peers: BTreeMap<GroupId, PeerId>,
    ids: u64,
    /// Increases with every message from another leader.
    term: u64,
    unpersisted: VecDeque<PersistToken>,
    answers: VecDeque<Event>,
    local: VecDeque<LocalMessage>,
    seen: BTreeSet<&'static str>,
}

impl World {
    fn new() -> World {
        let config = ShardConfig::new(HERE, 1);
        World {
            shard: Shard::new(config, Box::new(|_| MapMachine)),
            now: Duration::from_secs(1),
            next_peers: BTreeMap::new(),
            ids: CHILDREN,
            term: 10,
            unpersisted: VecDeque::new(),
            answers: VecDeque::new(),
            local: VecDeque::new(),
            seen: BTreeSet::new(),
        }
    }

    fn run(&mut self, event: Event) {
        self.now += Duration::from_millis(50);
        let effects = self.shard.run_once(&mut vec![event], self.now, &Nothing);
        self.take(effects);
        for group in self.shard.groups().collect::<Vec<_>>() {
            self.seen.insert(name(self.shard.lifecycle(group)));
        }
    }

    fn take(&mut self, effects: Effects<Option<Bytes>>) {
        self.unpersisted.extend(effects.persist);
        self.local.extend(effects.local);
        for install in effects.snapshot_installs {
            self.answers.push_back(Event::SnapshotInstalled {
                group: install.group,
                peer: install.peer.id,
                snapshot: install.snapshot,
                result: Ok(()),
            });
        }
        for destroy in effects.destroys {
            self.answers.push_back(Event::Destroyed {
                group: destroy.group,
                peer: destroy.peer,
            });
        }
    }

    /// Makes both regions lead, and starts merging one into the other.
    fn begin_merge(&mut self) {
        for _ in 0..60 {
            self.run(Event::Tick);
            while let Some(token) = self.unpersisted.pop_front() {
                self.run(Event::Persisted(token));
            }
        }
        self.merge(RIGHT);
    }

    /// Runs one step. `what` selects the step, and `which` its group and outcome.
    fn step(&mut self, what: u8, which: u8) {
        let group = self.group(which);
        match what {
            0..=3 => self.run(Event::Tick),
            4..=7 => {
                if let Some(token) = self.unpersisted.pop_front() {
                    self.run(Event::Persisted(token));
                }
            }
            8..=10 => {
                if let Some(message) = self.local.pop_front() {
                    self.run(Event::Local(message));
                }
            }
            11 | 12 => self.answer(which),
            13 => self.create(group),
            14 => self.call(group, MessageBody::Append(append())),
            15 => self.snapshot(group, which),
            16 => {
                let peer = self.here(group);
                self.run(unreadable(group, peer));
            }
            17 => {
                let peer = self.here(group);
                self.run(Event::Destroy { group, peer });
            }
            18 => self.gone(group),
            19 => self.split(group),
            20 => self.merge(group),
            21 => self.flush(),
            _ => self.say(group, which),
        }
    }

    fn group(&self, which: u8) -> GroupId {
        let others: Vec<GroupId> = self.shard.groups().filter(|it| it.0 > 2).collect();
        match which % 4 {
            0 | 1 => LEFT,
            2 => RIGHT,
            _ => others
                .get(usize::from(which) / 4 % others.len().max(1))
                .copied()
                .unwrap_or(RIGHT),
        }
    }

    /// Returns the group's local peer, or one that may be created.
    fn here(&mut self, group: GroupId) -> PeerId {
        if let Some(peer) = self.shard.peer(group) {
            self.next_peers.remove(&group);
            return peer.id;
        }
        self.ids += 1;
        *self.next_peers.entry(group).or_insert(PeerId(self.ids))
    }

    fn state(&self, group: GroupId, peers: Vec<Peer>) -> RegionState {
        let border = Bytes::from_static(BORDER);
        let (start, end) = match (self.region(group), group) {
            (Some(region), _) => (region.start, region.end),
            (None, LEFT) => (Bytes::new(), border),
            (None, _) => (border, Bytes::new()),
        };
        let region = Region {
            id: group,
            start,
            end,
            epoch: RegionEpoch::FIRST,
            peers,
        };
        RegionState {
            region,
            open: true,
            ..RegionState::default()
        }
    }

    fn create(&mut self, group: GroupId) {
        let peer = Peer::voter(self.here(group), HERE);
        let state = self.state(group, vec![peer]);
        self.run(Event::Create(BirthParams { peer, state }));
    }

    fn envelope(&mut self, group: GroupId, body: PeerBody) -> PeerMessage {
        let status = self.shard.status(group);
        let epoch = status.map_or(RegionEpoch::FIRST, |it| it.epoch);
        PeerMessage {
            group,
            from: OTHER,
            to: Peer::learner(self.here(group), HERE),
            epoch: RegionEpoch {
                conf_ver: epoch.conf_ver + 1,
                ..epoch
            },
            keep_after: LogIndex(0),
            range: Some(self.state(group, Vec::new()).region.range()),
            body,
        }
    }

    fn raft(&mut self, group: GroupId, body: MessageBody) -> PeerMessage {
        self.term += 1;
        let message = Message {
            from: OTHER.id,
            to: PeerId(0),
            term: Term(self.term),
            body,
        };
        let mut envelope = self.envelope(group, PeerBody::Raft(message));
        if let PeerBody::Raft(message) = &mut envelope.body {
            message.to = envelope.to.id;
        }
        envelope
    }

    fn call(&mut self, group: GroupId, body: MessageBody) {
        let message = self.raft(group, body);
        self.run(Event::Message(message));
    }

    fn gone(&mut self, group: GroupId) {
        let mut message = self.envelope(group, PeerBody::Gone);
        message.epoch.conf_ver += 9;
        self.run(Event::Message(message));
    }

    /// Delivers a snapshot of the region, which may have absorbed its neighbour.
    fn snapshot(&mut self, group: GroupId, which: u8) {
        let here = Peer::learner(self.here(group), HERE);
        let mut state = self.state(group, vec![here, OTHER]);
        let status = self.shard.status(group);
        let epoch = status.map_or(RegionEpoch::FIRST, |it| it.epoch);
        state.region.epoch = RegionEpoch {
            conf_ver: epoch.conf_ver + 1,
            version: epoch.version + 1,
        };
        if which >= 128 && group == LEFT {
            state.region.end = Bytes::new();
            let absorbed = self.shard.groups().filter(|it| *it != LEFT);
            state.merges.absorbed = absorbed
                .map(|group| AbsorbedGroup {
                    group,
                    version: state.region.epoch.version,
                    is_inherited: false,
                })
                .collect();
        }
        let metadata = SnapshotMetadata {
            last: EntryId {
                term: Term(self.term + 1),
                index: LogIndex(self.term * 100),
            },
            configuration: state.region.configuration(),
        };
        let message = self.raft(group, MessageBody::Snapshot(Snapshot { metadata }));
        let received = ReceivedSnapshot {
            message,
            state,
            handle: SnapshotHandle(self.term),
        };
        self.run(Event::SnapshotReceived(Box::new(received)));
    }

    /// Reports the success or failure of the shell's oldest pending job.
    fn answer(&mut self, which: u8) {
        let Some(mut answer) = self.answers.pop_front() else {
            return;
        };
        if let Event::SnapshotInstalled { result, .. } = &mut answer {
            *result = match which % 4 {
                0 => Err(InstallError::Overlap(RIGHT)),
                1 => Err(InstallError::Damaged(ReadError(
                    "a broken table".to_owned(),
                ))),
                _ => Ok(()),
            };
        }
        self.run(answer);
    }

    fn ask(&mut self, group: GroupId, action: AdminAction) {
        self.run(Event::Admin(AdminRequest {
            group,
            action,
            deadline: LATE,
            waiter: None,
        }));
    }

    fn region(&self, group: GroupId) -> Option<Region> {
        let state = self.shard.status(group)?.state?;
        Some(state.region.clone())
    }

    fn split(&mut self, group: GroupId) {
        let Some(region) = self.region(group) else {
            return;
        };
        self.ids += 10;
        let first = self.ids;
        let peers = (first..).take(region.peers.len()).map(PeerId).collect();
        self.ids += 10;
        let key = Bytes::from([&region.start[..], b"a"].concat());
        let ids = SplitIds {
            region: GroupId(first),
            peers,
        };
        let action = AdminAction::Split {
            epoch: region.epoch,
            keys: vec![key],
            ids: vec![ids],
        };
        self.ask(group, action);
    }

    fn merge(&mut self, group: GroupId) {
        let target = match group {
            LEFT => RIGHT,
            _ => LEFT,
        };
        if let (Some(source), Some(target)) = (self.region(group), self.region(target)) {
            let epoch = source.epoch;
            self.ask(group, AdminAction::Merge { epoch, target });
        }
    }

    fn flush(&mut self) {
        let groups: Vec<GroupId> = self.shard.groups().collect();
        let applied = groups.into_iter().filter_map(|group| {
            let status = self.shard.status(group)?;
            Some((group, status.applied.index))
        });
        let flushed = applied.collect();
        self.run(Event::Flushed(flushed));
    }

    /// Delivers a message that a merge target on another shard may send at any time.
    fn say(&mut self, group: GroupId, which: u8) {
        let body = match which % 4 {
            0 => LocalBody::StopForSnapshot,
            1 => LocalBody::Resume,
            2 => LocalBody::TargetGone,
            _ => LocalBody::DestroySource { recorded: None },
        };
        self.run(Event::Local(LocalMessage {
            from: GroupId(5),
            to: group,
            body,
        }));
    }
}

const OTHER: Peer = Peer {
    id: PeerId(5),
    store: StoreId(2),
    role: crate::region::PeerRole::Voter,
};

fn append() -> Append {
    Append {
        previous: EntryId::default(),
        entries: Vec::new(),
        commit: LogIndex(0),
        round: HeartbeatRound::default(),
    }
}

fn unreadable(group: GroupId, peer: PeerId) -> Event {
    let fetch = Fetch {
        purpose: FetchPurpose::Apply,
        term: Term(1),
        from: LogIndex(2),
        upto: LogIndex(2),
        bytes_max: 1,
    };
    let request = EntryFetch { group, peer, fetch };
    let entries = Err(ReadError("a bad sector".to_owned()));
    Event::EntriesFetched { request, entries }
}

fn name(life: &LifecycleState) -> &'static str {
    match life {
        LifecycleState::Creating(Origin::Bootstrap) => "founded",
        LifecycleState::Creating(Origin::Message) => "called",
        LifecycleState::Creating(Origin::Split) => "split off",
        LifecycleState::AwaitingSplit => "awaiting the split",
        LifecycleState::Initializing => "initializing",
        LifecycleState::Uninitialized => "uninitialized",
        LifecycleState::Active => "active",
        LifecycleState::Installing(_) => "installing",
        LifecycleState::Stopped(StopReason::Applied) => "stopped",
        LifecycleState::Stopped(StopReason::ForSnapshot) => "stopped for a snapshot",
        LifecycleState::PendingRemoval => "to be removed",
        LifecycleState::Removing(_) => "removing",
        LifecycleState::Damaged(DamagedPhase::Creating(_)) => "damaged at once",
        LifecycleState::Damaged(DamagedPhase::Waiting) => "damaged",
        LifecycleState::Damaged(DamagedPhase::Installing(_)) => "damaged while installing",
        LifecycleState::Damaged(DamagedPhase::Stopped(_)) => "damaged and stopped",
        LifecycleState::Damaged(DamagedPhase::Removing(_)) => "damaged and removing",
    }
}

#[test]
fn no_order_of_events_causes_an_illegal_transition() {
    let config = Config {
        cases: 2_000,
        rng_seed: RngSeed::Fixed(7),
        failure_persistence: None,
        ..Config::default()
    };
    let seen = RefCell::new(BTreeSet::new());
    let steps = (any::<bool>(), vec((0..24_u8, 0..=u8::MAX), 1..200));
    let outcome = TestRunner::new(config).run(&steps, |(merges, steps)| {
        let mut world = World::new();
        world.create(LEFT);
        world.create(RIGHT);
        if merges {
            world.begin_merge();
        }
        for (what, which) in steps {
            world.step(what, which);
        }
        seen.borrow_mut().extend(world.seen);
        Ok(())
    });
    if let Err(problem) = outcome {
        panic!("{problem}");
    }
    let seen = seen.into_inner();
    // Without a restart no run ends with a peer that awaits the split.
    assert_eq!(seen.len(), 16, "only these states were seen: {seen:?}");
}
