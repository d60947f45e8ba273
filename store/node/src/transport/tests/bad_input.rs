//! Tests with input from foreign or malfunctioning senders.

use bytes::Bytes;
use tinykv_proto::peer::deliver_request::Kind;
use tinykv_proto::peer::peer_client::PeerClient;
use tinykv_proto::peer::{
    DeliverRequest, Frame, Hello, SnapshotRequest, snapshot_request::Kind as SnapshotKind,
};
use tinykv_raft::{
    Append, Entry, EntryId, HeartbeatRound, Message, MessageBody, Payload, Snapshot,
    SnapshotMetadata, Term,
};
use tinykv_replica::RegionState;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::*;
use connection::frame_payload;

/// The store that is spoken to; the speaker says that it is store 2.
struct Listener {
    end: End,
    client: PeerClient<Channel>,
}

impl Listener {
    async fn start() -> Listener {
        let addresses = Addresses::default();
        let end = End::start(1, 7, 1, &addresses).await;
        let address = addresses.0.lock()[&StoreId(1)];
        let channel = Channel::from_shared(format!("http://{address}")).expect("an address");
        let client = PeerClient::new(channel.connect().await.expect("it listens"))
            .max_encoding_message_size(usize::MAX);
        Listener { end, client }
    }

    /// Sends these and ends the stream; how it was taken.
    async fn deliver(&self, elements: Vec<Kind>) -> Result<(), Code> {
        let requests = elements.into_iter();
        let requests = requests.map(|kind| DeliverRequest { kind: Some(kind) });
        let stream = tokio_stream::iter(requests.collect::<Vec<_>>());
        let answer = self.client.clone().deliver(stream).await;
        answer.map(|_| ()).map_err(|status| status.code())
    }

    async fn send_snapshot(&self, elements: Vec<SnapshotKind>) -> Result<(), Code> {
        let requests = elements.into_iter();
        let requests = requests.map(|kind| SnapshotRequest { kind: Some(kind) });
        let stream = tokio_stream::iter(requests.collect::<Vec<_>>());
        let answer = self.client.clone().send_snapshot(stream).await;
        answer.map(|_| ()).map_err(|status| status.code())
    }

    fn refused(&self, reason: &'static str) -> u64 {
        self.end
            .transport
            .shared
            .metrics
            .rejection_counter(reason)
            .get()
    }

    /// Asserts that the input is rejected and counted once under `reason`, and that the next stream
    /// is processed normally.
    async fn refuses(&self, reason: &'static str, elements: Vec<Kind>, code: Code) {
        let before = self.refused(reason);
        assert_eq!(self.deliver(elements).await, Err(code), "{reason}");
        assert_eq!(self.refused(reason), before + 1, "{reason}");
        self.hears_the_next().await;
    }

    async fn hears_the_next(&self) {
        let heard = self.end.heard.now().groups.len();
        let good = vec![said(hello()), framed(&[message(2, 1, 9)])];
        assert_eq!(self.deliver(good).await, Ok(()));
        assert_eq!(self.end.heard.now().groups.len(), heard + 1);
    }
}

fn hello() -> Hello {
    Hello {
        version: WIRE_VERSION,
        version_max: WIRE_VERSION,
        cluster_id: 7,
        from: 2,
        from_incarnation: 2,
        from_start_number: 5,
        to: 1,
        to_incarnation: 1,
        from_address: String::new(),
        from_starts: Vec::new(),
    }
}

fn said(hello: Hello) -> Kind {
    Kind::Hello(hello)
}

fn framed(messages: &[PeerMessage]) -> Kind {
    Kind::Frame(frame_payload(codec::encode_messages(messages)))
}

fn raft(body: MessageBody) -> PeerMessage {
    PeerMessage {
        body: PeerBody::Raft(Message {
            from: PeerId(2),
            to: PeerId(1),
            term: Term(3),
            body,
        }),
        ..message(2, 1, 5)
    }
}

#[tokio::test]
async fn invalid_hellos_are_refused_with_their_reason() {
    let one = Listener::start().await;
    one.hears_the_next().await;
    let (to, from) = (3, 1);
    let cases = [
        (
            "version",
            Hello {
                version: 9,
                ..hello()
            },
        ),
        (
            "other_cluster",
            Hello {
                cluster_id: 8,
                ..hello()
            },
        ),
        ("other_store", Hello { to, ..hello() }),
        (
            "other_store",
            Hello {
                to_incarnation: 9,
                ..hello()
            },
        ),
        ("impostor", Hello { from, ..hello() }),
        (
            "outdated",
            Hello {
                from_incarnation: 9,
                ..hello()
            },
        ),
        (
            "outdated",
            Hello {
                from_start_number: 4,
                ..hello()
            },
        ),
    ];
    for (reason, hello) in cases {
        let elements = vec![said(hello), framed(&[message(2, 1, 5)])];
        one.refuses(reason, elements, Code::FailedPrecondition)
            .await;
    }
    let without = vec![framed(&[message(2, 1, 5)])];
    one.refuses("out_of_order", without, Code::InvalidArgument)
        .await;
    let twice = vec![said(hello()), said(hello())];
    one.refuses("out_of_order", twice, Code::InvalidArgument)
        .await;
    assert!(one.end.heard.now().groups.iter().all(|group| *group == 9));
    one.end.end().await;
}

#[tokio::test]
async fn malformed_frames_close_only_their_stream() {
    let one = Listener::start().await;
    let entry = Entry {
        id: EntryId {
            term: Term(3),
            index: LogIndex(4),
        },
        payload: Payload::Command(Bytes::from_static(b"a command")),
    };
    let append = raft(MessageBody::Append(Append {
        previous: EntryId::default(),
        entries: vec![entry],
        commit: LogIndex(1),
        round: HeartbeatRound::default(),
    }));
    let intact = codec::encode_messages(&[append]);
    // The length of the command, the last number before its bytes, counts more than there is.
    let mut absurd = intact.to_vec();
    let length_at = absurd.len() - b"a command".len() - 4;
    absurd[length_at..length_at + 4].copy_from_slice(&u32::MAX.to_le_bytes());
    let cut = intact.slice(..intact.len() - 1);
    let longer = [&intact[..], b"x"].concat();
    let unknown_format = [&[99], &intact[1..]].concat();
    let many = [&intact[..1], &u32::MAX.to_le_bytes()].concat();
    let malformed = [
        Bytes::from(absurd),
        cut,
        Bytes::from(longer),
        Bytes::from(unknown_format),
        Bytes::from(many),
        Bytes::new(),
    ];
    for payload in malformed {
        let elements = vec![said(hello()), Kind::Frame(frame_payload(payload))];
        one.refuses("malformed", elements, Code::InvalidArgument)
            .await;
    }
    let broken = Frame {
        crc32c: 1,
        payload: intact,
    };
    let elements = vec![said(hello()), Kind::Frame(broken)];
    one.refuses("checksum", elements, Code::DataLoss).await;
    let huge = frame_payload(Bytes::from(vec![0; GRPC_BYTES_MAX + 1]));
    let elements = vec![said(hello()), Kind::Frame(huge)];
    one.refuses("too_large", elements, Code::OutOfRange).await;
    one.end.end().await;
}

#[tokio::test]
async fn misplaced_messages_are_dropped_without_closing_the_stream() {
    let one = Listener::start().await;
    let snapshot = raft(MessageBody::Snapshot(Snapshot {
        metadata: SnapshotMetadata::default(),
    }));
    let cases = [
        ("foreign_peer", message(3, 1, 5)),
        ("misaddressed", message(2, 3, 5)),
        ("snapshot_without_data", snapshot.clone()),
    ];
    for (count, (reason, bad)) in cases.into_iter().enumerate() {
        let good = message(2, 1, 6);
        let elements = vec![said(hello()), framed(&[bad, good.clone()]), framed(&[good])];
        assert_eq!(one.deliver(elements).await, Ok(()), "{reason}");
        assert_eq!(one.refused(reason), 1, "{reason}");
        assert_eq!(one.end.heard.now().groups, vec![6; 2 * (count + 1)]);
    }
    one.end.end().await;
}

#[tokio::test]
async fn a_snapshot_stream_must_begin_with_a_valid_hello_and_header() {
    let one = Listener::start().await;
    let hello = || SnapshotKind::Hello(hello());
    let nonsense = || frame_payload(Bytes::from_static(b"nonsense"));
    let cases = [
        ("out_of_order", vec![SnapshotKind::Chunk(nonsense())]),
        (
            "out_of_order",
            vec![hello(), SnapshotKind::Chunk(nonsense())],
        ),
        ("malformed", vec![hello(), SnapshotKind::Header(nonsense())]),
    ];
    for (reason, elements) in cases {
        let before = one.refused(reason);
        let answer = one.send_snapshot(elements).await;
        assert_eq!(answer, Err(Code::InvalidArgument), "{reason}");
        assert_eq!(one.refused(reason), before + 1, "{reason}");
    }
    let broken = Frame {
        crc32c: 1,
        ..nonsense()
    };
    let answer = one.send_snapshot(vec![hello(), SnapshotKind::Header(broken)]);
    assert_eq!(answer.await, Err(Code::DataLoss));
    assert_eq!(one.refused("checksum"), 1);
    one.end.end().await;
}

#[tokio::test]
async fn a_snapshot_is_refused_at_once_while_the_disk_has_no_room() {
    let one = Listener::start().await;
    let hello = || SnapshotKind::Hello(hello());
    one.end.has_space.store(false, Ordering::Relaxed);
    // The stream stays open: nothing of the snapshot is waited for.
    let (_more, rest) = tokio::sync::mpsc::channel(1);
    let first = SnapshotRequest {
        kind: Some(hello()),
    };
    let stream = tokio_stream::once(first).chain(ReceiverStream::new(rest));
    let refused = one.client.clone().send_snapshot(stream).await;
    let code = refused.map(|_| ()).map_err(|status| status.code());
    assert_eq!(code, Err(Code::ResourceExhausted));
    one.end.has_space.store(true, Ordering::Relaxed);
    let answer = one.send_snapshot(vec![hello()]).await;
    assert_eq!(answer, Err(Code::InvalidArgument), "its header was awaited");
    one.end.end().await;
}

#[tokio::test]
async fn a_snapshot_does_not_end_until_compaction_has_caught_up() {
    let one = Listener::start().await;
    let mut state = RegionState::default();
    state.region.id = GroupId(5);
    let message = raft(MessageBody::Snapshot(Snapshot {
        metadata: SnapshotMetadata::default(),
    }));
    let header = codec::encode_snapshot_header(&codec::SnapshotHeader { message, state });
    *one.end.checks_behind.lock() = 3;
    let answer = one.send_snapshot(vec![
        SnapshotKind::Hello(hello()),
        SnapshotKind::Header(frame_payload(header)),
        SnapshotKind::End(frame_payload(Bytes::new())),
    ]);
    assert_eq!(answer.await, Err(Code::InvalidArgument), "its end was read");
    assert_eq!(*one.end.checks_behind.lock(), 0);
    one.end.end().await;
}
