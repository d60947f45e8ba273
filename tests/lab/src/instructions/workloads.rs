//! The counted workloads, which cover the code paths of every put and get in a client and in a store.

use std::hint::black_box;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::{Error, Options, RawClient};
use tinykv_engine::{Durability, Standalone, StandaloneOptions};
use tinykv_harness::Cluster;
use tinykv_node::transport::{decode_messages, encode_messages};
use tinykv_raft::{
    Append, Config, Configuration, Entry, EntryId, GroupId, HeartbeatRound, Initial, LogIndex,
    Message, MessageBody, Payload, PeerId, Raft, Seq, Term,
};
use tinykv_replica::{Peer, PeerBody, PeerMessage, RegionEpoch, StoreId};

use super::rounds::{self, Part};
use super::{Workload, counted};

const VALUE: [u8; 100] = [b'v'; 100];
const LEADER: PeerId = PeerId(1);
const FOLLOWER: PeerId = PeerId(2);
/// Time for which a follower withholds its vote after a message from its leader.
const VOTE_HOLD: Duration = Duration::from_millis(500);

/// All counted workloads.
pub(crate) const WORKLOADS: [Workload; 10] = [
    Workload {
        name: "client_get",
        operations: 1_000,
        run: |count| client(count, async |it| it.get("key").await.map(drop)),
    },
    Workload {
        name: "client_put",
        operations: 1_000,
        run: |count| client(count, async |it| it.put("key", &VALUE[..]).await),
    },
    Workload {
        name: "engine_put",
        operations: 20_000,
        run: engine_put,
    },
    Workload {
        name: "engine_get",
        operations: 20_000,
        run: engine_get,
    },
    Workload {
        name: "raft_append",
        operations: 20_000,
        run: raft_append,
    },
    Workload {
        name: "encode",
        operations: 20_000,
        run: encode,
    },
    Workload {
        name: "decode",
        operations: 20_000,
        run: decode,
    },
    Workload {
        name: "round_put",
        operations: 5_000,
        run: |count| rounds::measure(count, Part::All),
    },
    Workload {
        name: "round_put_log",
        operations: 5_000,
        run: |count| rounds::measure(count, Part::Log),
    },
    Workload {
        name: "round_put_flush",
        operations: 5_000,
        run: |count| rounds::measure(count, Part::Flush),
    },
];

/// Measures a call to a real store. There is one caller, because the size of batches depends on timing.
fn client(count: u32, call: impl AsyncFn(&RawClient) -> Result<(), Error>) {
    const WARM_UP_CALLS: u32 = 50;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let mut cluster = Cluster::new(&crate::program::ctl().expect("built"), 1, 1).expect("a plan");
    cluster.start_all().expect("started");
    let client = RawClient::new(
        &cluster.placements(),
        Options {
            deadline: Duration::from_mins(1),
        },
    );
    let repeat = async |count| {
        for _ in 0..count {
            call(&client).await.expect("served");
        }
    };
    runtime
        .block_on(client.put("key", &VALUE[..]))
        .expect("written");
    runtime.block_on(repeat(WARM_UP_CALLS));
    counted(|| runtime.block_on(repeat(count)));
}

/// Returns `count` keys in pseudorandom order.
fn keys(count: u32) -> Vec<Bytes> {
    let keys = (0..count).map(|number| format!("key{:013}", number.wrapping_mul(2_654_435_761)));
    keys.map(Bytes::from).collect()
}

fn with_store(work: impl FnOnce(&Standalone)) {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Standalone::open_dir(dir.path(), StandaloneOptions::default());
    work(&store.expect("a new store"));
}

fn put(store: &Standalone, keys: Vec<Bytes>) {
    for key in keys {
        let value = Bytes::from_static(&VALUE);
        store
            .put(key, value, Durability::Buffered)
            .expect("written");
    }
}

/// Measures a small write to the log and the memtable.
fn engine_put(count: u32) {
    let keys = keys(count);
    with_store(|store| counted(|| put(store, keys)));
}

/// Measures a read from a table whose blocks are cached.
fn engine_get(count: u32) {
    let keys = keys(count);
    let get = |store: &Standalone| {
        for key in &keys {
            let value = store.get(key).expect("read");
            assert!(value.is_some_and(|value| value.len() == VALUE.len()));
        }
    };
    with_store(|store| {
        put(store, keys.clone());
        store.flush().expect("flushed");
        get(store);
        counted(|| get(store));
    });
}

/// Returns the leader's append message for the entry at `index`, with the previous entry committed.
fn append(index: u64) -> Message {
    let id = |index| EntryId {
        term: Term(if index == 0 { 0 } else { 1 }),
        index: LogIndex(index),
    };
    let entry = Entry {
        id: id(index),
        payload: Payload::Command(Bytes::from_static(&VALUE)),
    };
    Message {
        from: LEADER,
        to: FOLLOWER,
        term: Term(1),
        body: MessageBody::Append(Append {
            previous: id(index - 1),
            entries: vec![entry],
            commit: LogIndex(index - 1),
            round: HeartbeatRound {
                seq: Seq(index),
                vote_hold: VOTE_HOLD,
            },
        }),
    }
}

/// Measures a follower that receives an entry, persists it, responds, and applies the previous one.
fn raft_append(count: u32) {
    let configuration = Configuration {
        voters: [LEADER, FOLLOWER, PeerId(3)].into(),
        ..Configuration::default()
    };
    let initial = Initial::new(configuration, Duration::ZERO);
    let mut raft = Raft::new(Config::new(FOLLOWER, 1), initial);
    let messages: Vec<Message> = (1..=u64::from(count)).map(append).collect();
    let mut ready = tinykv_raft::Ready::default();
    counted(|| {
        for message in messages {
            raft.step(message, Duration::ZERO)
                .expect("a fitting message");
            while raft.fill_ready(&mut ready, Duration::ZERO) {
                raft.on_persisted(ready.number);
                if let Some(last) = ready.committed.last() {
                    raft.on_applied(last.id.index);
                }
                black_box(&ready);
            }
        }
    });
    assert_eq!(raft.applied(), LogIndex(u64::from(count) - 1));
}

/// Returns one append message between stores.
fn peer_messages() -> [PeerMessage; 1] {
    let peer = |id: PeerId| Peer::voter(id, StoreId(id.0));
    [PeerMessage {
        group: GroupId(7),
        from: peer(LEADER),
        to: peer(FOLLOWER),
        epoch: RegionEpoch::FIRST,
        keep_after: LogIndex(1),
        range: None,
        body: PeerBody::Raft(append(9)),
    }]
}

/// Measures encoding a message between stores.
fn encode(count: u32) {
    let messages = peer_messages();
    counted(|| {
        for _ in 0..count {
            black_box(encode_messages(black_box(&messages)));
        }
    });
}

/// Measures decoding a message between stores.
fn decode(count: u32) {
    let encoded = encode_messages(&peer_messages());
    counted(|| {
        for _ in 0..count {
            let decoded = decode_messages(black_box(&encoded)).expect("as encoded");
            assert_eq!(decoded.len(), 1);
        }
    });
}
