use bytes::Bytes;
use tinykv_types::unit::Message;

use super::*;
use crate::pubsub::frame::Kind;
use crate::pubsub::limits::{BACKLOG_AGE_MAX, RESPONSE_TIMEOUT};
use crate::pubsub::mailbox::CloseReason;

pub(super) const CHANNEL: Bytes = Bytes::from_static(b"news");

const START: Duration = Duration::ZERO;

pub(super) fn broker(store: u64, process: u64) -> Broker {
    let origin = Origin {
        cluster: 7,
        store: StoreId(store),
        process,
        address: store.to_string(),
    };
    Broker::new(origin, 0)
}

pub(super) fn list(stores: impl Iterator<Item = u64>) -> BTreeMap<StoreId, String> {
    stores.map(|it| (StoreId(it), it.to_string())).collect()
}

pub(super) fn publish(payload: impl Into<Bytes>) -> Request {
    Request::Publish(Message {
        channel: CHANNEL,
        payload: payload.into(),
        is_sharded: false,
    })
}

/// Returns a publisher, a store with one subscriber, and the first message in flight between them.
fn pair() -> (Broker, Broker, Transmission) {
    let (mut here, mut there) = (broker(0, 0), broker(1, 1));
    let id = there.subscriptions.add();
    assert_eq!(
        there.subscriptions.subscribe(id, Kind::Channel, &[CHANNEL]),
        Ok(())
    );
    here.submit(&publish("first"));
    assert_eq!((here.next_answer(), here.deadline()), (None, None));
    here.on_stores(&list(0..2));
    let sent = here.take_due_batches(START).remove(0);
    (here, there, sent)
}

/// Delivers a batch and its response, and returns the next batch.
fn exchange(
    here: &mut Broker,
    there: &mut Broker,
    sent: &Transmission,
    now: Duration,
) -> Option<Transmission> {
    here.on_link(
        sent.link,
        Ok(there.on_batch(&sent.frame).expect("accepted")),
        now,
    );
    here.take_due_batches(now).pop()
}

fn answers(broker: &mut Broker) -> Vec<Answer> {
    std::iter::from_fn(|| Some(broker.next_answer()?.1)).collect()
}

#[test]
fn requests_queued_during_a_batch_are_sent_together() {
    let (mut here, mut there, first) = pair();
    for _ in 0..100 {
        here.submit(&publish("more"));
        assert!(here.take_due_batches(START).is_empty());
    }
    let second = exchange(&mut here, &mut there, &first, START).expect("a batch");
    assert!(exchange(&mut here, &mut there, &second, START).is_none());
    assert_eq!(answers(&mut here), vec![Answer::Recipients(1); 101]);
}

#[test]
fn a_silent_store_is_skipped_and_loses_messages_only_after_a_long_pause() {
    for (pause, closed) in [
        (2 * RESPONSE_TIMEOUT, 0),
        (RESPONSE_TIMEOUT + BACKLOG_AGE_MAX, 1),
    ] {
        let (mut here, mut there, first) = pair();
        assert_eq!(
            (here.next_answer(), here.deadline()),
            (None, Some(RESPONSE_TIMEOUT))
        );
        here.take_due_batches(RESPONSE_TIMEOUT);
        here.submit(&Request::FlushScripts);
        here.submit(&publish("second"));
        assert_eq!(
            answers(&mut here),
            [Answer::Recipients(0), Answer::Done, Answer::Recipients(0)]
        );
        here.take_due_batches(pause);
        let second = exchange(&mut here, &mut there, &first, pause).expect("a batch");
        assert_eq!(second.frame.items[0], Request::FlushScripts);
        exchange(&mut here, &mut there, &second, pause);
        assert_eq!(there.subscriptions.closed_count(CloseReason::Gap), closed);
        assert_eq!(here.skipped_store_count(), 0);
    }
}

#[test]
fn a_store_without_pubsub_is_skipped_until_it_sends_a_greeting() {
    let (mut here, _, first) = pair();
    here.on_link(first.link, Err(LinkError::Unsupported), START);
    here.submit(&publish("second"));
    assert_eq!((answers(&mut here).len(), here.deadline()), (2, None));
    let mut upgraded = broker(1, 2);
    upgraded.on_stores(&list(0..2));
    let greeting = upgraded.take_due_batches(START).remove(0);
    exchange(&mut upgraded, &mut here, &greeting, START);
    here.submit(&publish("third"));
    assert_eq!(here.next_answer(), None);
    assert_eq!(
        here.take_due_batches(START)[0].frame.items,
        [publish("third")]
    );
}

#[test]
fn a_store_is_forgotten_once_it_is_unlisted_and_unreachable() {
    let (mut here, _, first) = pair();
    here.on_stores(&list(0..1));
    here.on_link(first.link, Err(LinkError::Broken), START);
    assert_eq!(here.skipped_store_count(), 1);
    here.on_stores(&list(0..1));
    assert_eq!((here.skipped_store_count(), here.deadline()), (0, None));
}

#[test]
fn damaged_and_misdirected_frames_are_rejected() {
    let (_, mut there, Transmission { mut frame, .. }) = pair();
    frame.items.extend([
        Request::Greet,
        Request::FlushScripts,
        Request::Reload,
        Request::CountOutdated,
        Request::List(Kind::Channel, None),
        Request::List(Kind::Pattern, Some(CHANNEL)),
        Request::Count(Kind::Shard, vec![CHANNEL]),
    ]);
    let mut response = there.on_batch(&frame).expect("accepted");
    response.items.push(Answer::TooLarge);
    assert_eq!(Frame::decode(response.encode()), Ok(response));
    let encoded = frame.encode();
    assert_eq!(Frame::decode(encoded.clone()).as_ref(), Ok(&frame));
    for at in 0..encoded.len() {
        assert_eq!(
            Frame::<Request>::decode(encoded.slice(..at)),
            Err(BadFrame::Malformed)
        );
        let mut damaged = encoded.to_vec();
        damaged[at] ^= 0xFF;
        assert_ne!(Frame::decode(damaged.into()).as_ref(), Ok(&frame));
    }
    assert_eq!(broker(2, 2).on_batch(&frame), Err(BadFrame::Misdirected));
    frame.from.cluster += 1;
    assert_eq!(there.on_batch(&frame), Err(BadFrame::Misdirected));
}
