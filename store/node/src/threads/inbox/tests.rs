//! Tests of the inbox's limits.

use std::time::Duration;

use bytes::Bytes;
use tinykv_raft::{
    Append, Entry, EntryId, GroupId, LogIndex, Message, MessageBody, Payload, PeerId, Term,
};
use tinykv_replica::testing::MapMachine;
use tinykv_replica::{Outcome, Peer, PeerBody, PersistToken, Refusal, RegionEpoch, StoreId};

use super::*;
use crate::threads::waiters::refuse;

const MESSAGE_BYTES_MAX: usize = 64 << 20;

fn append(bytes: usize) -> PeerMessage {
    let (from, to) = (PeerId(1), PeerId(2));
    let entry = Entry {
        id: EntryId::default(),
        payload: Payload::Command(Bytes::from(vec![0; bytes])),
    };
    PeerMessage {
        group: GroupId(1),
        from: Peer::voter(from, StoreId(1)),
        to: Peer::voter(to, StoreId(2)),
        epoch: RegionEpoch::FIRST,
        keep_after: LogIndex(0),
        range: None,
        body: PeerBody::Raft(Message {
            from,
            to,
            term: Term(1),
            body: MessageBody::Append(Append {
                previous: EntryId::default(),
                entries: vec![entry],
                commit: LogIndex(0),
                round: tinykv_raft::HeartbeatRound::default(),
            }),
        }),
    }
}

fn take(inbox: &Inbox<MapMachine>) -> Vec<Item<MapMachine>> {
    let mut items = Vec::new();
    inbox.take(&mut items);
    items
}

fn request(inbox: &Inbox<MapMachine>, waiter: u64) -> Result<(), InboxError> {
    let (reply, _) = oneshot::channel();
    inbox.push_request(Event::Tick, WaiterId(waiter), reply)
}

#[test]
fn messages_over_the_limit_are_dropped_and_notices_are_not() {
    let inbox = Inbox::<MapMachine>::new(MESSAGE_BYTES_MAX, || ());
    inbox.push_messages((0..10).map(|_| append(MESSAGE_BYTES_MAX / 8)));
    assert_eq!(inbox.dropped_count(), 3);
    inbox.push_notice(Event::Persisted(PersistToken(1)));
    assert_eq!(take(&inbox).len(), 8);
    inbox.push_messages([append(1)]);
    assert_eq!(inbox.dropped_count(), 3);
    assert_eq!(take(&inbox).len(), 1);
}

#[test]
fn requests_over_the_limit_are_refused() {
    let inbox = Inbox::<MapMachine>::new(MESSAGE_BYTES_MAX, || ());
    for waiter in 0..REQUESTS_MAX as u64 {
        assert_eq!(request(&inbox, waiter), Ok(()));
    }
    assert_eq!(request(&inbox, u64::MAX), Err(InboxError::Full));
    assert_eq!(take(&inbox).len(), REQUESTS_MAX);
    assert_eq!(request(&inbox, u64::MAX), Ok(()));
}

#[test]
fn closing_returns_queued_items_and_refuses_new_items() {
    let inbox = Inbox::<MapMachine>::new(MESSAGE_BYTES_MAX, || ());
    let (reply, mut outcome) = oneshot::channel();
    let pushed = inbox.push_request(Event::Tick, WaiterId(1), reply);
    assert_eq!(pushed, Ok(()));
    for item in inbox.close() {
        if let Item::Request(_, _, reply) = item {
            refuse(reply, Refusal::ShuttingDown);
        }
    }
    let refused = Outcome::DefinitelyNot(Refusal::ShuttingDown);
    assert_eq!(outcome.try_recv(), Ok(refused));
    assert_eq!(request(&inbox, 2), Err(InboxError::Closed));
    inbox.push_notice(Event::Tick);
    assert!(take(&inbox).is_empty());
    assert!(inbox.query(|_| ()).try_recv().is_err());
}

#[test]
fn only_proposals_are_held_back_during_a_sync() {
    let inbox = Inbox::<MapMachine>::new(MESSAGE_BYTES_MAX, || ());
    let propose = || {
        let waiter = WaiterId(1);
        let proposal = tinykv_replica::Proposal {
            group: GroupId(1),
            peer: None,
            term: None,
            command: tinykv_replica::Command::build(RegionEpoch::FIRST, 0, |_| {}),
            deadline: Duration::MAX,
            answer_by: Duration::MAX,
            waiter,
        };
        inbox.defer_proposals();
        assert_eq!(
            inbox.push_request(Event::Propose(proposal), waiter, oneshot::channel().0),
            Ok(())
        );
        assert!(take(&inbox).is_empty());
    };
    propose();
    assert_eq!(request(&inbox, 2), Ok(()));
    assert_eq!(take(&inbox).len(), 1);
    inbox.push_notice(Event::Persisted(PersistToken(1)));
    assert_eq!(take(&inbox).len(), 2);
    propose();
    inbox.release_proposals();
    assert_eq!(take(&inbox).len(), 1);
    propose();
    assert_eq!(inbox.close().len(), 1);
}

#[test]
fn the_thread_is_woken_once_and_only_for_a_run_that_it_needs() {
    let wakes = std::sync::Arc::new(AtomicU64::new(0));
    let counted = std::sync::Arc::clone(&wakes);
    let inbox = Inbox::<MapMachine>::new(MESSAGE_BYTES_MAX, move || {
        counted.fetch_add(1, Ordering::Relaxed);
    });
    let wakes_in_sleep = |awaits_log, event: Event| {
        inbox.sleep(awaits_log, |may_block| {
            assert!(may_block);
            inbox.push_notice(event.clone());
            inbox.push_notice(event);
        });
        assert_eq!(take(&inbox).len(), 2);
        wakes.swap(0, Ordering::Relaxed)
    };
    let synced = || Event::Persisted(PersistToken(1));
    assert_eq!(wakes_in_sleep(false, Event::Tick), 1);
    assert_eq!(wakes_in_sleep(false, synced()), 0);
    assert_eq!(wakes_in_sleep(true, synced()), 1);
    inbox.push_notice(synced());
    inbox.sleep(true, |may_block| assert!(!may_block));
    assert_eq!(wakes.load(Ordering::Relaxed), 0, "it was awake");
}
