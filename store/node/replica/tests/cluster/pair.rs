//! Tests of a leader that relies on the support between stores, and therefore sends few messages.

use std::time::Duration;

use tinykv_raft::{
    AppendOutcome, AppendReply, LogIndex, Message, MessageBody, PeerId, Seq, SupportEpoch,
};
use tinykv_replica::{
    AdminAction, AdminRequest, BirthParams, Command, Event, HibernationMessage, Peer, PeerBody,
    PeerChange, PeerRole, Proposal, RegionEpoch, Shard, ShardConfig, StoreId, SupportChange,
    WaiterId,
};

use crate::lists::{Lists, encode_append};
use crate::single::{GROUP, HERE, Single, message, raft, state};

/// A leader that uses the support of stores, and a learner that acknowledges everything.
struct Pair {
    leader: Single,
    /// The epoch to which the learner is bound.
    support: Option<SupportEpoch>,
    /// The messages to the learner so far.
    sent: Vec<PeerBody>,
    /// The commits that were listed for the stores' heartbeats. The learner never gets them.
    listed: Vec<LogIndex>,
}

impl Pair {
    const LEARNER: Peer = Peer {
        id: PeerId(2),
        store: StoreId(2),
        role: PeerRole::Learner,
    };

    fn new() -> Pair {
        let mut config = ShardConfig::new(HERE.store, 1);
        config.uses_support = true;
        config.defers_commit_notices = true;
        let leader = Single {
            shard: Shard::new(config, Box::new(|_| Lists::default())),
            ..Single::new()
        };
        let mut pair = Pair {
            leader,
            support: None,
            sent: Vec::new(),
            listed: Vec::new(),
        };
        let state = state(&[HERE, Pair::LEARNER]);
        pair.run(Event::Create(BirthParams { peer: HERE, state }));
        pair
    }

    /// Returns a pair whose learner's store supports the leader, which therefore ticks slowly.
    fn supported() -> Pair {
        let (mut pair, epoch) = (Pair::new(), SupportEpoch(1));
        pair.support = Some(epoch);
        pair.run(Event::Support(
            Pair::LEARNER.store,
            SupportChange::Received(epoch),
        ));
        pair
    }

    /// Runs an event, and then five ticks with the learner's replies.
    fn run(&mut self, event: Event) {
        self.deliver(event);
        for _ in 0..5 {
            self.deliver(Event::Tick);
            self.acknowledge();
        }
    }

    /// Delivers the learner's reply to all appends so far.
    fn acknowledge(&mut self) {
        let seq = self.sent.iter().rev().find_map(|body| match body {
            PeerBody::Raft(Message {
                body: MessageBody::Append(append),
                ..
            }) => Some(append.round.seq),
            _ => None,
        });
        let status = self.leader.shard.status(GROUP).expect("it lives").raft;
        let reply = MessageBody::AppendReply(AppendReply {
            support: self.support,
            seq: seq.unwrap_or(Seq(0)),
            outcome: AppendOutcome::Accepted {
                matched: status.last.index,
                durable: status.last.index,
            },
        });
        let reply = raft(Pair::LEARNER, status.hard_state.term.0, reply);
        let reply = message(Pair::LEARNER, RegionEpoch::FIRST, reply);
        self.deliver(Event::Message(reply));
    }

    fn deliver(&mut self, event: Event) {
        let effects = self.leader.run(event);
        self.sent
            .extend(effects.messages.into_iter().map(|it| it.body));
        self.listed
            .extend(effects.commits.iter().map(|(_, _, entry)| entry.index));
    }

    /// Lets time pass without any reply.
    fn wait(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.leader.now += Duration::from_millis(50);
            self.deliver(Event::Tick);
        }
    }

    /// Commits and replicates one write, and returns its index.
    fn write(&mut self) -> LogIndex {
        let command = Command::build(RegionEpoch::FIRST, 6, |out| encode_append(b"k", 1, out));
        self.deliver(Event::Propose(Proposal {
            group: GROUP,
            peer: None,
            term: None,
            command,
            deadline: Duration::from_secs(60),
            answer_by: Duration::from_secs(60),
            waiter: WaiterId(1),
        }));
        self.acknowledge();
        let status = self.leader.shard.status(GROUP).expect("it lives");
        status.applied.index
    }

    /// Returns whether an append has told the learner that `index` is committed.
    fn has_announced(&self, index: LogIndex) -> bool {
        self.sent.iter().any(|body| match body {
            PeerBody::Raft(Message {
                body: MessageBody::Append(append),
                ..
            }) => append.commit >= index,
            _ => false,
        })
    }
}

/// A successor that has forgotten its leader would ignore `TimeoutNow`, and wait for its vote hold.
#[test]
fn a_replaced_leader_calls_its_successor_before_it_disowns_it() {
    let mut pair = Pair::new();
    pair.run(Event::Admin(AdminRequest {
        group: GROUP,
        action: AdminAction::ChangePeers {
            epoch: RegionEpoch::FIRST,
            changes: vec![
                PeerChange::Promote(Pair::LEARNER.id),
                PeerChange::Remove(HERE.id),
            ],
        },
        deadline: Duration::from_secs(60),
        waiter: None,
    }));
    let farewells = pair.sent.iter().filter_map(|body| match body {
        PeerBody::Raft(raft) if matches!(raft.body, MessageBody::TimeoutNow(_)) => Some("call"),
        PeerBody::Hibernation(HibernationMessage::Disown) => Some("disown"),
        _ => None,
    });
    assert_eq!(Vec::from_iter(farewells), ["call", "disown"]);
}

#[test]
fn a_leader_rarely_calls_an_absent_peer_until_its_store_answers() {
    let mut pair = Pair::new();
    let calls_in = |pair: &mut Pair, ticks: u32| {
        pair.sent.clear();
        pair.wait(ticks);
        pair.sent.len()
    };
    assert!(calls_in(&mut pair, 20) >= 9, "the first second");
    calls_in(&mut pair, 40);
    let calls = calls_in(&mut pair, 1_200);
    assert!((1..=12).contains(&calls), "{calls} calls in a minute");
    let silent = pair.leader.shard.status(GROUP).expect("it lives").silent;
    assert!(silent[0].1 > Duration::from_secs(60), "{silent:?}");

    let support = SupportChange::Received(SupportEpoch(1));
    pair.deliver(Event::Support(Pair::LEARNER.store, support));
    assert!(calls_in(&mut pair, 20) >= 9, "after the return");
}

#[test]
fn a_commit_waits_for_the_next_append_only_if_writes_are_frequent() {
    let mut pair = Pair::supported();
    pair.write();
    pair.wait(1);
    let frequent = pair.write();
    pair.wait(9);
    assert!(!pair.listed.contains(&frequent));
    pair.wait(1);
    assert_eq!(pair.listed.last(), Some(&frequent));

    pair.wait(10);
    let rare = pair.write();
    pair.wait(1);
    assert_eq!(pair.listed.last(), Some(&rare));
}

/// A list is not acknowledged, so the leader cannot know whether it has arrived.
#[test]
fn a_heartbeat_confirms_a_listed_commit_within_five_seconds() {
    let mut pair = Pair::supported();
    let index = pair.write();
    pair.wait(10);
    assert_eq!(pair.listed, [index]);
    assert!(!pair.has_announced(index));
    pair.wait(100);
    assert!(pair.has_announced(index));
}
