//! Direct connections, and the fallback on gRPC.

use bytes::{BufMut, Bytes, BytesMut};
use tinykv_process::connections::DIRECT_MARK;
use tinykv_proto::peer::Hello;
use tinykv_raft::{Append, Entry, EntryId, HeartbeatRound, Message, MessageBody, Payload, Term};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

fn append(group: u64, bytes: usize) -> PeerMessage {
    let payload = Payload::Command(Bytes::from(vec![7; bytes]));
    let body = MessageBody::Append(Append {
        previous: EntryId::default(),
        entries: vec![Entry {
            id: EntryId::default(),
            payload,
        }],
        commit: LogIndex(0),
        round: HeartbeatRound::default(),
    });
    let body = PeerBody::Raft(Message {
        from: PeerId(1),
        to: PeerId(2),
        term: Term(1),
        body,
    });
    PeerMessage {
        body,
        ..message(1, 2, group)
    }
}

#[tokio::test]
async fn appends_queued_while_a_store_was_down_are_discarded() {
    let addresses = Addresses::default();
    let one = End::start(1, 7, 1, &addresses).await;
    one.transport.send(vec![message(1, 2, 1)]);
    let is_missed = |received: &Received| received.unreachable.contains(&StoreId(2));
    one.heard.until("the failure", is_missed).await;

    let two = End::start(2, 7, 1, &addresses).await;
    one.transport.send(vec![append(2, 10), message(1, 2, 3)]);
    two.heard
        .until("the probe", |it| it.groups.contains(&3))
        .await;
    one.transport.send(vec![append(4, 10)]);
    two.heard
        .until("a new append", |it| it.groups.contains(&4))
        .await;
    assert_eq!(two.heard.now().groups, [3, 4]);
    one.end().await;
    two.end().await;
}

#[tokio::test]
async fn both_protocols_keep_order_when_the_socket_buffer_fills() {
    for (is_direct, protocol) in [(true, "direct"), (false, "grpc")] {
        let addresses = Addresses::default();
        let one = End::start(1, 7, 1, &addresses).await;
        let two = End::start_with(2, 7, 1, &addresses, is_direct).await;
        one.transport.send([message(1, 2, 0)]);
        two.heard
            .until("the first message", |it| it.groups == [0])
            .await;
        one.transport.set_watched(0, vec![StoreId(2)]);
        one.heard
            .until("a heartbeat", |it| !it.fresh.is_empty())
            .await;
        let size = |group| {
            if group % 10 == 0 {
                3 << 20
            } else {
                1_000 * group as usize
            }
        };
        one.transport
            .send((1..=60).map(|group| append(group, size(group))));
        two.heard
            .until("all messages", |it| it.groups.iter().copied().eq(0..=60))
            .await;
        assert_eq!(
            one.transport
                .shared
                .metrics
                .connection_counter(protocol)
                .get(),
            2,
            "a lane and the control lane by {protocol}"
        );
        one.end().await;
        two.end().await;
    }
}

#[tokio::test]
async fn a_bad_hello_or_frame_ends_the_connection_with_its_reason() {
    let addresses = Addresses::default();
    let two = End::start(2, 7, 1, &addresses).await;
    let address = addresses.0.lock()[&StoreId(2)];
    let hello = Hello {
        version: WIRE_VERSION,
        cluster_id: 7,
        from: 1,
        from_incarnation: 1,
        from_start_number: 1,
        to: 2,
        ..Hello::default()
    };
    let frame = |write: &dyn Fn(&mut BytesMut)| {
        let mut out = BytesMut::new();
        write(&mut out);
        out.to_vec()
    };
    let good = frame(&|out| frames::put_hello(out, 0, &hello));
    let foreign = frame(&|out| {
        frames::put_hello(
            out,
            0,
            &Hello {
                cluster_id: 8,
                ..hello.clone()
            },
        )
    });
    let record = &two.transport.shared.record;
    record.adopt_version(CLUSTER_VERSION_MAX).expect("adopted");
    let of_last_release = Hello {
        version: 1,
        ..hello.clone()
    };
    let old = frame(&|out| frames::put_hello(out, 0, &of_last_release));
    let mut flipped = frame(&|out| {
        frames::put_frame(out, |out| {
            out.put_slice(&encode_messages(&[message(1, 2, 9)]))
        })
    });
    flipped[20] ^= 1;
    let cut_short = frame(&|out| frames::put_frame(out, |out| out.put_slice(&[codec::FORMAT, 1])));
    let for_reads = frame(&|out| frames::put_hello(out, READ_LANE, &hello));
    let cases = [
        (for_reads.clone(), flipped.clone(), "checksum"),
        (
            for_reads.clone(),
            vec![0xff; frames::HEADER_BYTES],
            "too_large",
        ),
        (for_reads, good.clone(), "out_of_order"),
        (foreign, Vec::new(), "other_cluster"),
        (old, Vec::new(), "version"),
        (frame(&frames::put_ping), Vec::new(), "out_of_order"),
        (good.clone(), flipped, "checksum"),
        (good.clone(), cut_short, "malformed"),
        (good.clone(), vec![0xff; frames::HEADER_BYTES], "too_large"),
        (good.clone(), good, "out_of_order"),
    ];
    for (first, then, reason) in cases {
        let counter = two.transport.shared.metrics.rejection_counter(reason);
        let before = counter.get();
        let mut stream = TcpStream::connect(address).await.expect("connects");
        stream
            .write_all(&[&[DIRECT_MARK], &first[..]].concat())
            .await
            .expect("writes");
        if !then.is_empty() {
            assert_eq!(stream.read_u8().await.expect("an answer"), frames::ACCEPTED);
            stream.write_all(&then).await.expect("writes");
        }
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.expect("is closed");
        assert!(
            answer.len() > 10 && answer[0] == frames::REFUSED,
            "{reason}: {answer:?}"
        );
        assert_eq!(counter.get(), before + 1, "{reason}");
    }
    assert!(two.heard.now().groups.is_empty());
    two.end().await;
}
