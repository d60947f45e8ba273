//! Tests of a single shard that is fed events from its shell and other stores step by step.

use std::time::Duration;

use bytes::Bytes;
use tinykv_raft::{
    Append, AppendOutcome, AppendReply, EntryId, GroupId, HeartbeatRound, LogIndex, Message,
    MessageBody, PeerId, Seq, Snapshot, SnapshotMetadata, SupportEpoch, Term, VoteKind,
    VoteRequest,
};
use tinykv_replica::{
    AdminAction, AdminRequest, BirthParams, Command, DropReason, Effects, Event, FIRST_ENTRY,
    InstallError, KeyRange, Lookup, Peer, PeerBody, PeerMessage, Proposal, ReadError, Reader,
    ReceivedSnapshot, Region, RegionEpoch, RegionState, RoutingRange, Shard, ShardConfig,
    SnapshotHandle, SplitIds, StoreId, SupportChange, WaiterId,
};
use tinykv_wal::Record;

use crate::lists::{Lists, encode_append};

pub(crate) const GROUP: GroupId = GroupId(7);
pub(crate) const HERE: Peer = Peer {
    id: PeerId(1),
    store: StoreId(1),
    role: tinykv_replica::PeerRole::Voter,
};

/// An engine with nothing in it.
pub(crate) struct Empty;

impl Reader for Empty {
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

pub(crate) struct Single {
    pub(crate) shard: Shard<Lists>,
    pub(crate) now: Duration,
}

impl Single {
    pub(crate) fn new() -> Single {
        let mut config = ShardConfig::new(HERE.store, 1);
        config.checks_short_path = true;
        config.memory_bytes_max = 1;
        Single {
            shard: Shard::new(config, Box::new(|_| Lists::default())),
            now: Duration::from_secs(1),
        }
    }

    /// Runs one event. Its records are durable immediately.
    pub(crate) fn run(&mut self, event: Event) -> Effects<Vec<u32>> {
        self.now += Duration::from_millis(1);
        let mut inbox = vec![event];
        let effects = self.shard.run_once(&mut inbox, self.now, &Empty);
        if let Some(token) = effects.persist {
            let after = self.run(Event::Persisted(token));
            assert!(effects.entry_fetches.is_empty() || after.entry_fetches.is_empty());
            if effects.entry_fetches.is_empty() && effects.snapshot_installs.is_empty() {
                return Effects {
                    entry_fetches: after.entry_fetches,
                    snapshot_installs: after.snapshot_installs,
                    ..effects
                };
            }
        }
        effects
    }
}

pub(crate) fn state(peers: &[Peer]) -> RegionState {
    RegionState {
        region: Region {
            id: GROUP,
            start: Bytes::new(),
            end: Bytes::new(),
            epoch: RegionEpoch::FIRST,
            peers: peers.to_vec(),
        },
        open: true,
        machine: Bytes::new(),
        ..RegionState::default()
    }
}

pub(crate) fn message(from: Peer, epoch: RegionEpoch, body: PeerBody) -> PeerMessage {
    PeerMessage {
        group: GROUP,
        from,
        to: HERE,
        epoch,
        keep_after: LogIndex(0),
        range: Some(RoutingRange::default()),
        body,
    }
}

pub(crate) fn raft(from: Peer, term: u64, body: MessageBody) -> PeerBody {
    PeerBody::Raft(Message {
        from: from.id,
        to: HERE.id,
        term: Term(term),
        body,
    })
}

/// A leader of the keys before `z` that counts a learner among its peers.
fn leading(learner: Peer) -> Single {
    let mut single = Single::new();
    let mut state = state(&[HERE, learner]);
    state.region.end = Bytes::from_static(b"z");
    single.run(Event::Create(BirthParams { peer: HERE, state }));
    single
}

/// Returns a reply in which a peer acknowledges the log up to `upto`.
fn accepts(single: &Single, from: Peer, upto: LogIndex) -> Event {
    let reply = AppendReply {
        support: None,
        seq: Seq(0),
        outcome: AppendOutcome::Accepted {
            matched: upto,
            durable: upto,
        },
    };
    let status = single.shard.status(GROUP).expect("it lives here");
    let term = status.raft.hard_state.term.0;
    let body = raft(from, term, MessageBody::AppendReply(reply));
    Event::Message(message(from, RegionEpoch::FIRST, body))
}

/// Log damage may erase a peer completely, and only a message with its range can create it again.
#[test]
fn the_leader_resends_the_range_to_an_unresponsive_peer() {
    let other = Peer::learner(PeerId(2), StoreId(2));
    let mut single = leading(other);
    let last = single.shard.status(GROUP).expect("it lives").raft.last;
    let calls_with_keys = |single: &mut Single, ticks: u32| -> Vec<bool> {
        let calls = (0..ticks).flat_map(|_| single.run(Event::Tick).messages);
        calls.map(|call| call.range.is_some()).collect()
    };
    assert!(calls_with_keys(&mut single, 20).contains(&true), "unheard");
    single.run(accepts(&single, other, last.index));
    let answered = calls_with_keys(&mut single, 2);
    assert!(!answered.is_empty() && !answered.contains(&true));
    assert_eq!(calls_with_keys(&mut single, 50).last(), Some(&true));
}

/// Returns a leader whose learner needs old entries, and the event that reports them as compacted.
fn leading_with_compacted_log() -> (Single, Event) {
    let other = Peer::learner(PeerId(2), StoreId(2));
    let mut single = leading(other);
    for number in 1..10 {
        let command = Command::build(RegionEpoch::FIRST, 6, |out| {
            encode_append(b"k", number, out)
        });
        single.run(Event::Propose(Proposal {
            group: GROUP,
            peer: None,
            term: None,
            command,
            deadline: Duration::from_secs(60),
            answer_by: Duration::from_secs(60),
            waiter: WaiterId(u64::from(number)),
        }));
    }
    let status = single.shard.status(GROUP).expect("it lives here");
    assert_eq!(status.applied.index, status.raft.last.index);
    let accepted = accepts(&single, other, FIRST_ENTRY.index);
    let mut effects = single.run(accepted);
    let request = effects.entry_fetches.pop().expect("old entries are wanted");
    let no_entries = Event::EntriesFetched {
        request,
        entries: Ok(Vec::new()),
    };
    (single, no_entries)
}

#[test]
fn a_peer_that_needs_compacted_entries_gets_a_snapshot_immediately() {
    let (mut single, no_entries) = leading_with_compacted_log();
    let after = single.run(no_entries);
    assert!(after.entry_fetches.is_empty(), "it asks again");
    assert_eq!(after.snapshot_sends.len(), 1);
}

/// The shell takes a snapshot after it has written the run's batch. A receiver that got an earlier index
/// would apply some entries twice.
#[test]
fn a_snapshot_names_the_last_entry_of_a_run_that_resumes_after_a_split() {
    let (mut single, no_entries) = leading_with_compacted_log();

    // A split whose child exists already, as after a restart, needs no further run. Only the id
    // matters, and the parent's keys cannot be claimed twice.
    let mut child = state(&[Peer::voter(PeerId(11), HERE.store)]);
    child.region.id = GroupId(8);
    child.region.start = Bytes::from_static(b"z");
    single.run(Event::Create(BirthParams {
        peer: child.region.peers[0],
        state: child,
    }));
    let split = Event::Admin(AdminRequest {
        group: GROUP,
        action: AdminAction::Split {
            epoch: RegionEpoch::FIRST,
            keys: vec![Bytes::from_static(b"m")],
            ids: vec![SplitIds {
                region: GroupId(8),
                peers: vec![PeerId(11), PeerId(12)],
            }],
        },
        deadline: Duration::from_secs(60),
        waiter: None,
    });
    let proposed = single.shard.run_once(&mut vec![split], single.now, &Empty);

    // One run commits the split, and finds that the learner needs a snapshot.
    let persisted = Event::Persisted(proposed.persist.expect("the split is proposed"));
    let mut inbox = vec![persisted, no_entries];
    let effects = single.shard.run_once(&mut inbox, single.now, &Empty);
    let status = single.shard.status(GROUP).expect("it lives here");
    assert_eq!(status.applied, status.raft.last);
    assert_eq!(effects.snapshot_sends[0].metadata.last, status.applied);
}

/// Returns the ticks after which a follower campaigns, if its store withdraws its support `delay` after
/// the leader's last heartbeat. The leader's store has then been silent for nine ticks.
fn ticks_until_campaign(delay: Duration) -> usize {
    const TICK: Duration = Duration::from_millis(50);
    let leader = Peer::voter(PeerId(2), StoreId(2));
    let epoch = SupportEpoch(1);
    let mut single = Single::new();
    single.run(Event::Create(BirthParams {
        peer: HERE,
        state: state(&[HERE, leader, Peer::voter(PeerId(3), StoreId(3))]),
    }));
    single.now += Duration::from_secs(1);
    single.run(Event::Support(leader.store, SupportChange::Given(epoch)));
    let heartbeat = MessageBody::Append(Append {
        previous: FIRST_ENTRY,
        entries: Vec::new(),
        commit: FIRST_ENTRY.index,
        round: HeartbeatRound {
            seq: Seq(1),
            vote_hold: 4 * TICK,
        },
    });
    let heartbeat = message(leader, RegionEpoch::FIRST, raft(leader, 3, heartbeat));
    single.run(Event::Message(heartbeat));

    single.now += delay;
    let withdrawal = SupportChange::Withdrawn {
        epoch,
        hold_until: single.now,
        silence: 9 * TICK,
    };
    single.run(Event::Support(leader.store, withdrawal));
    let is_vote_request = |it: &PeerMessage| match &it.body {
        PeerBody::Raft(raft) => matches!(raft.body, MessageBody::VoteRequest(_)),
        _ => false,
    };
    let campaign = (1..=20).find(|_| {
        single.now += TICK;
        single.run(Event::Tick).messages.iter().any(is_vote_request)
    });
    campaign.expect("it campaigns within its longest timeout")
}

#[test]
fn the_silence_of_a_store_does_not_count_against_a_leader_that_has_just_woken() {
    let after_silence = ticks_until_campaign(Duration::from_millis(450));
    let after_heartbeat = ticks_until_campaign(Duration::from_millis(10));
    assert_eq!(after_heartbeat, after_silence + 9);
}

/// A learner-to-be whose snapshot is being installed.
fn installing() -> (Single, EntryId) {
    let leader = Peer::voter(PeerId(5), StoreId(2));
    let here = Peer::learner(HERE.id, HERE.store);
    let mut single = Single::new();
    let append = Append {
        previous: EntryId::default(),
        entries: Vec::new(),
        commit: LogIndex(0),
        round: HeartbeatRound::default(),
    };
    let body = raft(leader, 3, MessageBody::Append(append));
    single.run(Event::Message(message(leader, RegionEpoch::FIRST, body)));
    let last = EntryId {
        term: Term(3),
        index: LogIndex(40),
    };
    let state = state(&[here, leader]);
    let metadata = SnapshotMetadata {
        last,
        configuration: state.region.configuration(),
    };
    let body = raft(leader, 3, MessageBody::Snapshot(Snapshot { metadata }));
    let received = ReceivedSnapshot {
        message: message(leader, RegionEpoch::FIRST, body),
        state,
        handle: SnapshotHandle(9),
    };
    let effects = single.run(Event::SnapshotReceived(Box::new(received)));
    assert_eq!(effects.snapshot_installs.len(), 1);
    (single, last)
}

fn finish(single: &mut Single, snapshot: EntryId, error: InstallError) -> Effects<Vec<u32>> {
    single.run(Event::SnapshotInstalled {
        group: GROUP,
        peer: HERE.id,
        snapshot,
        result: Err(error),
    })
}

pub(crate) fn is_destroyed(effects: &Effects<Vec<u32>>) -> bool {
    let records = &effects.wal.records;
    records
        .iter()
        .any(|record| matches!(record, Record::Tombstone { .. }))
}

#[test]
fn a_peer_damaged_by_its_snapshot_can_be_destroyed() {
    let (mut single, last) = installing();
    let error = InstallError::Damaged(ReadError("a broken table".to_owned()));
    assert_eq!(finish(&mut single, last, error).damaged.len(), 1);
    let (group, peer) = (GROUP, HERE.id);
    assert!(is_destroyed(&single.run(Event::Destroy { group, peer })));
}

#[test]
fn a_damaged_peer_is_destroyed_when_dismissed() {
    let (mut single, last) = installing();
    let error = InstallError::Damaged(ReadError("a broken table".to_owned()));
    finish(&mut single, last, error);
    let leader = Peer::voter(PeerId(5), StoreId(2));
    let later = RegionEpoch {
        conf_ver: 9,
        ..RegionEpoch::FIRST
    };
    let gone = message(leader, later, PeerBody::Gone);
    assert!(is_destroyed(&single.run(Event::Message(gone))));
}

/// A sibling's message creates no peer before the split is applied locally, because the keys still
/// belong to the parent.
#[test]
fn a_message_creates_no_child_before_the_split_is_applied() {
    let mut single = Single::new();
    let parent = Event::Create(BirthParams {
        peer: HERE,
        state: state(&[HERE]),
    });
    single.run(parent);
    let child = GroupId(8);
    let leader = Peer::voter(PeerId(25), StoreId(2));
    let here = Peer::voter(PeerId(26), HERE.store);
    let body = |body| {
        PeerBody::Raft(Message {
            from: leader.id,
            to: here.id,
            term: Term(2),
            body,
        })
    };
    let append = MessageBody::Append(Append {
        previous: FIRST_ENTRY,
        entries: Vec::new(),
        commit: FIRST_ENTRY.index,
        round: HeartbeatRound::default(),
    });
    let vote = MessageBody::VoteRequest(VoteRequest {
        kind: VoteKind::Vote,
        campaign: Term(2),
        last: FIRST_ENTRY,
        token: None,
        first: true,
    });
    for said in [append, vote] {
        let range = RoutingRange {
            start: Bytes::from_static(b"m"),
            end: Bytes::new(),
        };
        let message = PeerMessage {
            group: child,
            from: leader,
            to: here,
            epoch: RegionEpoch::FIRST,
            keep_after: LogIndex(0),
            range: Some(range),
            body: body(said.clone()),
        };
        let effects = single.run(Event::Message(message.clone()));
        assert_eq!(effects.dropped[0].reason, DropReason::Overlap(GROUP));
        assert!(effects.wal.is_empty() && single.shard.peer(child).is_none());
        let silent = PeerMessage {
            range: None,
            ..message
        };
        let effects = single.run(Event::Message(silent));
        assert_eq!(effects.dropped[0].reason, DropReason::UnknownGroup);
    }
}

#[test]
fn a_blocked_installation_is_not_abandoned() {
    let (mut single, last) = installing();
    finish(&mut single, last, InstallError::Overlap(GroupId(8)));
    let effects = single.run(Event::Tick);
    assert_eq!(effects.snapshot_installs.len(), 1);
}

#[test]
fn a_learner_has_to_catch_up_because_it_may_have_been_promoted() {
    let (peer, leader) = (
        Peer::learner(HERE.id, HERE.store),
        Peer::voter(PeerId(2), StoreId(2)),
    );
    let mut single = Single::new();
    single.run(Event::Create(BirthParams {
        peer,
        state: state(&[peer, leader]),
    }));
    for (commit, behind) in [(FIRST_ENTRY.index.next(), 1), (FIRST_ENTRY.index, 0)] {
        let heartbeat = MessageBody::Append(Append {
            previous: FIRST_ENTRY,
            entries: Vec::new(),
            commit,
            round: HeartbeatRound::default(),
        });
        let body = raft(leader, FIRST_ENTRY.term.0 + 1, heartbeat);
        single.run(Event::Message(message(leader, RegionEpoch::FIRST, body)));
        assert_eq!(single.shard.catch_up_counts().behind, behind);
    }
}
