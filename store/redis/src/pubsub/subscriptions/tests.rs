use proptest::prelude::*;

use super::*;
use crate::pubsub::limits::DRAIN_BYTES;

fn names(line: &'static str) -> Vec<Bytes> {
    line.split_terminator(' ').map(Bytes::from).collect()
}

fn message(channel: impl Into<Bytes>, payload: impl Into<Bytes>) -> Message {
    Message {
        channel: channel.into(),
        payload: payload.into(),
        is_sharded: false,
    }
}

/// Drains a mailbox, and returns its output with spaces for line ends.
fn read(all: &mut Subscriptions, id: SubscriberId, protocol: Protocol) -> String {
    let mut text = String::new();
    while !all.get(id).mailbox.is_empty() {
        let mut out = BytesMut::new();
        all.drain(id, protocol, &mut out);
        assert!(out.len() <= DRAIN_BYTES);
        text += str::from_utf8(&out).expect("ASCII");
    }
    text.replace("\r\n", " ")
}

fn subscriber(all: &mut Subscriptions, kind: Kind, name: impl Into<Bytes>) -> SubscriberId {
    let id = all.add();
    assert_eq!(all.subscribe(id, kind, &[name.into()]), Ok(()));
    read(all, id, Protocol::Resp2);
    id
}

#[test]
fn confirmations_and_messages_match_redis() {
    let mut all = Subscriptions::new(0);
    let id = all.add();
    for (kind, line) in [
        (Kind::Channel, "a a"),
        (Kind::Shard, "a"),
        (Kind::Pattern, "?"),
    ] {
        assert_eq!(all.subscribe(id, kind, &names(line)), Ok(()));
    }
    assert!(!all.get(id).mailbox.allows_reply());
    assert_eq!(all.deliver(&message("a", "x")), 2);
    all.unsubscribe(id, Kind::Channel, &[]);
    all.unsubscribe(id, Kind::Channel, &[]);
    assert_eq!(
        read(&mut all, id, Protocol::Resp2),
        "*3 $9 subscribe $1 a :1 *3 $9 subscribe $1 a :1 *3 $10 ssubscribe $1 a :1 \
         *3 $10 psubscribe $1 ? :2 *3 $7 message $1 a $1 x *4 $8 pmessage $1 ? $1 a $1 x \
         *3 $11 unsubscribe $1 a :1 *3 $11 unsubscribe $-1 :1 "
    );
    all.unsubscribe(id, Kind::Shard, &names("b a"));
    all.unsubscribe(id, Kind::Shard, &[]);
    assert_eq!(
        read(&mut all, id, Protocol::Resp3),
        ">3 $12 sunsubscribe $1 b :1 >3 $12 sunsubscribe $1 a :0 >3 $12 sunsubscribe _ :0 "
    );
    all.remove(id);
    assert_eq!((all.name_bytes, all.unread_bytes), (0, 0));
}

#[test]
fn a_reset_keeps_the_rest_of_a_partly_drained_push() {
    for room in 1..31 {
        let mut all = Subscriptions::new(0);
        let id = subscriber(&mut all, Kind::Channel, "a");
        all.deliver(&message("a", "x"));
        all.deliver(&message("a", "y"));
        let mut out = BytesMut::zeroed(DRAIN_BYTES - room);
        all.drain(id, Protocol::Resp2, &mut out);
        assert!(!all.get(id).mailbox.allows_reply());
        all.reset(id);
        let mut out = out.split_off(DRAIN_BYTES - room);
        all.drain(id, Protocol::Resp2, &mut out);
        assert_eq!(out, "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nx\r\n");
        assert_eq!(all.unread_bytes, 0);
    }
}

#[test]
fn the_slowest_subscribers_are_closed_at_either_limit() {
    for (bytes_max, fitting) in [(usize::MAX, 31), (0, 15)] {
        let mut all = Subscriptions::new(bytes_max);
        let stuck = [(); 100].map(|()| subscriber(&mut all, Kind::Channel, "a"));
        let other = subscriber(&mut all, Kind::Channel, "b");
        all.deliver(&message("b", "x"));
        let large = message("a", vec![0; 1 << 20]);
        for _ in 0..=fitting {
            assert_eq!(all.deliver(&large), 100);
        }
        assert!(
            stuck
                .iter()
                .all(|id| all.get(*id).closed == Some(CloseReason::Unread))
        );
        assert_eq!(
            read(&mut all, other, Protocol::Resp3),
            ">3 $7 message $1 b $1 x "
        );
        assert_eq!((all.deliver(&large), all.unread_bytes), (0, 0));
    }
}

#[test]
fn a_command_beyond_a_limit_subscribes_to_nothing() {
    let numbers = |last: usize| (0..=last).map(|it| it.to_string().into()).collect();
    let long = vec!["a".into(), Bytes::from(vec![0; NAME_BYTES_MAX + 1])];
    for (bytes_max, kind, names, refusal) in [
        (0, Kind::Channel, long, Refusal::NameLength),
        (0, Kind::Pattern, numbers(PATTERNS_MAX), Refusal::Patterns),
        (
            0,
            Kind::Shard,
            numbers(70_000),
            Refusal::Memory(UNREAD_BYTES_MIN),
        ),
        (
            usize::MAX,
            Kind::Channel,
            numbers(SUBSCRIPTIONS_MAX),
            Refusal::Subscriptions,
        ),
    ] {
        let mut all = Subscriptions::new(bytes_max);
        let id = all.add();
        assert_eq!(all.subscribe(id, kind, &names), Err(refusal));
        assert_eq!((all.name_bytes, all.unread_bytes), (0, 0));
    }
}

#[test]
fn a_too_expensive_pattern_closes_its_subscriber() {
    let (pattern, channel) = (format!("*{}b", "a".repeat(30_000)), "a".repeat(60_000));
    let mut all = Subscriptions::new(0);
    let slow = subscriber(&mut all, Kind::Pattern, pattern.clone());
    subscriber(&mut all, Kind::Pattern, "a*a");
    subscriber(&mut all, Kind::Channel, channel.clone());
    assert_eq!(all.deliver(&message(channel, "x")), 2);
    assert_eq!(all.get(slow).closed, Some(CloseReason::SlowPattern));
    assert_eq!(
        all.list(Kind::Channel, Some(&pattern.into())),
        Answer::TooLarge
    );
}

proptest! {
    #[test]
    fn pattern_fast_paths_agree_with_the_glob_matcher(pattern in r"[ab]{0,2}[ab*?\[\]\\]{0,3}", name in "[ab*]{0,3}") {
        let (pattern, name) = (pattern.as_bytes(), name.as_bytes());
        prop_assert_eq!(matches_within(pattern, name, &mut 100), Some(glob::matches(pattern, name)));
    }
}
