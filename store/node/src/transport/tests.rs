//! Two ends over a loopback socket.

mod bad_input;
mod direct;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use futures::FutureExt;
use snapshot::{SnapshotFiles, SnapshotReceiver};
use tempfile::TempDir;
use tinykv_env::OsEnv;
use tinykv_lsm::{Changes, LsmOptions};
use tinykv_process::identity::{DataDir, Role};
use tinykv_process::process::Stop;
use tinykv_process::server::Listener;
use tinykv_process::spawn::{FatalHandler, Threads};
use tinykv_process::version::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN};
use tinykv_raft::{GroupId, LogIndex, PeerId, Term};
use tinykv_replica::{
    Evidence, LeaderState, Peer, PeerBody, PeerState, QuestionId, RegionEpoch, ReplicaAnswer,
};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::service::Routes;

use super::*;
use crate::pool::Pool;

/// Timeout for a condition to become true.
const PATIENCE: Duration = Duration::from_secs(20);

/// The messages and events that one end has received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Received {
    groups: Vec<u64>,
    unreachable: BTreeSet<StoreId>,
    dead: BTreeSet<StoreId>,
    fresh: Vec<StoreId>,
    lost: Vec<StoreId>,
}

#[derive(Default)]
struct Heard {
    received: watch::Sender<Received>,
    /// Direct connections that the reading thread has yet to take over.
    connections: Mutex<Vec<IncomingConnection>>,
}

impl Heard {
    /// Returns the messages and events received so far.
    fn now(&self) -> Received {
        self.received.borrow().clone()
    }

    /// Waits until the received messages and events satisfy `enough`.
    async fn until(&self, what: &str, enough: impl FnMut(&Received) -> bool) {
        let mut received = self.received.subscribe();
        let outcome = tokio::time::timeout(PATIENCE, received.wait_for(enough)).await;
        assert!(outcome.is_ok(), "waited in vain: {what}; {:?}", self.now());
    }
}

impl Sink for Heard {
    fn listen(&self, _lane: u8, incoming: IncomingConnection) {
        self.connections.lock().push(incoming);
    }

    fn deliver(&self, messages: Drain<'_, PeerMessage>) {
        // The heartbeats that overtake a backlog are not part of the order.
        let groups = messages
            .filter(|it| it.carries_entries() || !matches!(it.body, PeerBody::Raft(_)))
            .map(|message| message.group.0);
        self.received
            .send_modify(|received| received.groups.extend(groups));
    }

    fn on_store_unreachable(&self, store: StoreId) {
        self.received.send_modify(|received| {
            received.unreachable.insert(store);
        });
    }

    fn on_store_dead(&self, store: StoreId) {
        self.received.send_modify(|received| {
            received.dead.insert(store);
        });
    }

    fn on_store_fresh(&self, store: StoreId) {
        self.received
            .send_modify(|received| received.fresh.push(store));
    }

    fn on_store_lost(&self, store: StoreId) {
        self.received
            .send_modify(|received| received.lost.push(store));
    }
}

#[derive(Clone, Default)]
struct Addresses(Arc<Mutex<BTreeMap<StoreId, SocketAddr>>>);

impl Resolver for Addresses {
    fn resolve(&self, store: StoreId) -> BoxFuture<'_, Option<Destination>> {
        let address = self.0.lock().get(&store).copied();
        let destination = address.map(|address| Destination {
            address: format!("http://{address}"),
            incarnation: None,
            start_number: None,
            process: 0,
        });
        futures::future::ready(destination).boxed()
    }
}

struct End {
    transport: Transport,
    heard: Arc<Heard>,
    /// Whether there is room for snapshots.
    has_space: Arc<AtomicBool>,
    /// The number of further checks that find compaction behind.
    checks_behind: Arc<Mutex<u32>>,
    tasks: Tasks,
    stop: Stop,
    pool: Pool,
    threads: Threads,
    _dir: TempDir,
}

impl End {
    async fn start(store: u64, cluster_id: u64, start_number: u64, at: &Addresses) -> End {
        End::start_with(store, cluster_id, start_number, at, true).await
    }

    /// Starts an end that serves direct connections, or only gRPC as behind an HTTP proxy.
    async fn start_with(
        store: u64,
        cluster_id: u64,
        start_number: u64,
        at: &Addresses,
        is_direct: bool,
    ) -> End {
        let identity = Identity {
            role: Role::Store,
            cluster_id,
            member_id: store,
            incarnation: store,
            start_number,
        };
        let fatal = FatalHandler::new(|failure| panic!("{failure}"));
        let tasks = Tasks::new(Handle::current(), fatal.clone());
        let heard = Arc::new(Heard::default());
        let sink = Arc::<Heard>::clone(&heard);
        let dir = tempfile::tempdir().expect("temp dir");
        // Without an identity, the record is kept only in memory.
        let data_dir = DataDir::open(OsEnv::shared(), &dir.path().join("data"), Role::Store);
        let transport = Transport::new(TransportParts {
            identity,
            record: data_dir.expect("a new directory").record(),
            resolver: Arc::new(at.clone()),
            hooks: Arc::new(()),
            sink,
            shards: 1,
            queue_bytes_max: 64 << 20,
            tasks: tasks.clone(),
            metrics: NodeMetrics::default(),
            env: OsEnv::shared(),
        });
        let path = dir.path().join("snapshots");
        let files = SnapshotFiles::open(
            OsEnv::shared(),
            path,
            LsmOptions::default(),
            &BTreeSet::new(),
        )
        .expect("a folder");
        let threads = Threads::new(fatal);
        let pool = Pool::start(&threads, 1, Changes::default()).expect("a thread");
        let has_space = Arc::new(AtomicBool::new(true));
        let room = Arc::clone(&has_space);
        let checks_behind = Arc::new(Mutex::new(0_u32));
        let checks = Arc::clone(&checks_behind);
        let is_behind = move || {
            let mut left = checks.lock();
            left.checked_sub(1).inspect(|it| *left = *it).is_some()
        };
        let receiver = SnapshotReceiver::new(
            StoreId(store),
            files,
            pool.clone(),
            |_| Vec::new(),
            move |_| room.load(Ordering::Relaxed),
            is_behind,
            |_| {},
        );
        let service = PeerService::new(&transport, receiver);
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut listener = Listener::bind(loopback).await.expect("a free port").start();
        if is_direct {
            listener = listener.with_direct(service.clone().direct_handler());
            let (transport, heard) = (transport.clone(), Arc::clone(&heard));
            threads
                .spawn("reader", move || read(&transport, &heard))
                .expect("a thread");
        }
        at.0.lock().insert(StoreId(store), listener.address());
        let stop = Stop::new();
        let stopped = stop.clone();
        tasks.spawn("server", async move {
            let services = Routes::new(service.into_server());
            let until = async move { stopped.requested().await };
            listener.serve(services, Router::new(), until).await;
        });
        End {
            transport,
            heard,
            has_space,
            checks_behind,
            tasks,
            stop,
            pool,
            threads,
            _dir: dir,
        }
    }

    async fn end(self) {
        self.transport.stop();
        self.stop.request();
        self.tasks.join(Duration::from_secs(5)).await;
        self.pool.close();
        let threads = self.threads;
        let joined = tokio::task::spawn_blocking(move || threads.join());
        joined.await.expect("joined");
    }
}

/// Reads direct connections as a shard's thread does, until the transport stops.
fn read(transport: &Transport, heard: &Heard) {
    let (mut listening, _wake) = IncomingConnections::new().expect("a poll");
    while !transport.shared.stop.is_cancelled() {
        heard
            .connections
            .lock()
            .drain(..)
            .for_each(|it| listening.add(it));
        listening.wait(Duration::from_millis(10));
        listening.read(transport);
    }
}

fn message(from: u64, to: u64, group: u64) -> PeerMessage {
    PeerMessage {
        group: GroupId(group),
        from: Peer::voter(PeerId(from), StoreId(from)),
        to: Peer::voter(PeerId(to), StoreId(to)),
        epoch: RegionEpoch::FIRST,
        keep_after: LogIndex(0),
        range: None,
        body: PeerBody::Probe,
    }
}

#[tokio::test]
async fn messages_arrive_in_order_and_a_dead_process_is_noticed_at_once() {
    let addresses = Addresses::default();
    let one = End::start(1, 7, 1, &addresses).await;
    let two = End::start(2, 7, 1, &addresses).await;
    let numbers: Vec<u64> = (0..500).collect();
    for group in &numbers {
        one.transport.send(vec![message(1, 2, *group)]);
    }
    let all = |received: &Received| received.groups.len() == 500;
    two.heard.until("all messages", all).await;
    assert_eq!(two.heard.now().groups, numbers);
    assert!(one.heard.now().unreachable.is_empty());
    two.end().await;
    let noticed = |received: &Received| {
        received.dead.contains(&StoreId(2)) && received.unreachable.contains(&StoreId(2))
    };
    one.heard
        .until("the death is noticed without a message", noticed)
        .await;

    // After a refused connection, the sender keeps later messages for its next attempt.
    let again = End::start(2, 7, 2, &addresses).await;
    one.transport.send(vec![message(1, 2, 1000)]);
    let back = |received: &Received| received.groups.contains(&1000);
    again.heard.until("the connection comes back", back).await;
    one.end().await;
    again.end().await;
}

#[tokio::test]
async fn stores_connect_both_ways_although_only_one_has_learned_of_the_raise() {
    let addresses = Addresses::default();
    let one = End::start(1, 7, 1, &addresses).await;
    let two = End::start(2, 7, 1, &addresses).await;
    for (end, version) in [(&one, CLUSTER_VERSION_MIN), (&two, CLUSTER_VERSION_MAX)] {
        end.transport
            .shared
            .record
            .adopt_version(version)
            .expect("adopted");
    }
    one.transport.send(vec![message(1, 2, 5)]);
    two.transport.send(vec![message(2, 1, 5)]);
    for end in [&one, &two] {
        end.heard.until("the message", |it| it.groups == [5]).await;
    }
    one.end().await;
    two.end().await;
}

#[tokio::test]
async fn a_receiver_detects_that_the_sender_restarted() {
    let addresses = Addresses::default();
    let one = End::start(1, 7, 1, &addresses).await;
    for start_number in [1, 2] {
        assert!(one.heard.now().dead.is_empty());
        let two = End::start(2, 7, start_number, &addresses).await;
        two.transport.send(vec![message(2, 1, start_number)]);
        let arrived = |received: &Received| received.groups.contains(&start_number);
        one.heard.until("the message", arrived).await;
        two.end().await;
    }
    assert!(one.heard.now().dead.contains(&StoreId(2)));
    one.end().await;
}

#[tokio::test]
async fn a_store_is_reached_at_its_newly_announced_address() {
    let addresses = Addresses::default();
    let one = End::start(1, 7, 1, &addresses).await;
    let two = End::start(2, 7, 1, &addresses).await;
    one.transport.send(vec![message(1, 2, 5)]);
    let arrived = |received: &Received| received.groups.contains(&5);
    two.heard.until("the message", arrived).await;

    let nobody = SocketAddr::from(([127, 0, 0, 1], 1));
    addresses.0.lock().insert(StoreId(2), nobody);
    two.transport.send(vec![message(2, 1, 6)]);
    let is_missed = |received: &Received| received.unreachable.contains(&StoreId(2));
    one.heard
        .until("the end of the connection", is_missed)
        .await;
    one.end().await;
    two.end().await;
}

#[tokio::test]
async fn unknown_stores_and_impostors_are_refused() {
    let addresses = Addresses::default();
    let one = End::start(1, 7, 1, &addresses).await;
    let stranger = End::start(2, 8, 1, &addresses).await;
    stranger.transport.send(vec![message(2, 1, 5)]);
    let refused = |received: &Received| received.unreachable.contains(&StoreId(1));
    stranger.heard.until("the refusal", refused).await;
    assert!(one.heard.now().groups.is_empty());
    stranger.end().await;
    let friend = End::start(3, 7, 1, &addresses).await;
    friend
        .transport
        .send(vec![message(2, 1, 6), message(3, 1, 7)]);
    let spoke = |received: &Received| !received.groups.is_empty();
    one.heard.until("its own message", spoke).await;
    assert_eq!(one.heard.now().groups, [7], "it spoke for another store");
    friend.end().await;
    one.end().await;
}

#[tokio::test]
async fn a_full_queue_drops_messages() {
    let queue = queue::PeerQueue::new(StoreId(2), 0, 64 << 20, OsEnv::shared());
    let size = message_size(&message(1, 2, 0));
    let fits = (64 << 20) / size;
    for group in 0..fits + 10 {
        queue.push(message(1, 2, group as u64));
    }
    assert_eq!(queue.dropped_count(), 10);
    assert_eq!(
        queue.take().await.messages.len(),
        (1usize << 20).div_ceil(size)
    );
    queue.push(message(1, 2, 0));
    assert_eq!(queue.dropped_count(), 10);
}

/// Two stores exchange heartbeats as long as one of them wants to know, and a start of either is
/// lost before the next is fresh.
#[tokio::test]
async fn watched_stores_are_lost_on_exit_and_fresh_after_a_restart() {
    let addresses = Addresses::default();
    let one = End::start(1, 7, 1, &addresses).await;
    let two = End::start(2, 7, 1, &addresses).await;
    one.transport.set_watched(0, vec![StoreId(2)]);
    let fresh = |received: &Received| received.fresh == [StoreId(2)] && received.lost.is_empty();
    one.heard.until("the neighbour is fresh", fresh).await;
    let received = |end: &End| {
        end.transport
            .shared
            .metrics
            .heartbeat_counter("received")
            .get()
    };
    assert!(received(&one) > 0 && received(&two) > 0);
    assert!(two.heard.now().fresh.is_empty(), "it did not ask");

    two.end().await;
    let ticks = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(50));
        loop {
            ticks.tick().await;
            one.transport.tick();
        }
    };
    let events = async {
        let lost = |received: &Received| received.lost == [StoreId(2)];
        one.heard.until("the neighbour is lost", lost).await;
        let two = End::start(2, 7, 2, &addresses).await;
        let again = |received: &Received| received.fresh == [StoreId(2), StoreId(2)];
        one.heard.until("the neighbour is back", again).await;
        assert_eq!(one.heard.now().lost, [StoreId(2)]);
        two
    };
    let two = tokio::select! {
        two = events => two,
        () = ticks => unreachable!("ticks do not end"),
    };
    one.transport.set_watched(0, Vec::new());
    assert_eq!(one.heard.now().lost, [StoreId(2), StoreId(2)], "unwatched");
    one.end().await;
    two.end().await;
}

#[test]
fn each_shard_has_a_lane_while_the_descriptors_suffice() {
    let lanes = |peers| [1, 16, 256].map(|shards| super::lane_count(shards, peers));
    assert_eq!(lanes(7), [1, 1, 1]);
    assert_eq!(lanes(50), [1, 4, 4]);
    assert_eq!(lanes(115), [1, 8, 8]);
    assert_eq!(lanes(2_000), [1, 16, 20]);
    assert_eq!(lanes(100_000), [1, 16, 64]);
}

#[test]
fn reads_have_a_lane_only_if_descriptors_are_plentiful() {
    assert!(!super::fits_read_lane(1, 115));
    assert!(super::fits_read_lane(1, 499));
    assert!(super::fits_read_lane(64, 8_000));
}

#[test]
fn every_question_and_answer_survives_its_encoding() {
    let id = QuestionId {
        boot: 3,
        number: 9,
        sent_at: Duration::from_nanos(77),
    };
    let commit = EntryId {
        term: Term(5),
        index: LogIndex(12),
    };
    let state = |leader| {
        ReplicaAnswer::State(PeerState {
            peer: PeerId(2),
            term: Term(5),
            leader,
        })
    };
    let leader = LeaderState {
        commit,
        conf_ver: 4,
    };
    let answers = [
        state(Some(leader)),
        state(None),
        ReplicaAnswer::Lease(commit),
        ReplicaAnswer::Refusal,
    ];
    let replicas = (1..).map(GroupId).zip(answers).collect();
    let questions = [Evidence::Terms, Evidence::Lease].map(|evidence| ReadMessage::Question {
        id,
        evidence,
        groups: vec![GroupId(1), GroupId(7)],
    });
    for message in questions
        .into_iter()
        .chain([ReadMessage::Answer { id, replicas }])
    {
        let encoded = read_message_to_proto(message.clone());
        assert_eq!(read_message_from_proto(encoded), message);
    }
}
