//! Several nodes in one process, over loopback sockets and real files.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tempfile::TempDir;
use tinykv_engine::EngineOptions;
use tinykv_node::handle::{NodeHandle, RequestTarget};
use tinykv_node::hooks::Hooks;
use tinykv_node::node::{Node, NodeParts};
use tinykv_node::options::NodeOptions;
use tinykv_node::scrape;
use tinykv_node::storage::Storage;
use tinykv_node::transport::{Destination, Resolver};
use tinykv_process::failure::Failure;
use tinykv_process::identity::{DataDir, Role};
use tinykv_process::pages;
use tinykv_process::process::Stop;
use tinykv_process::server::Listener;
use tinykv_process::spawn::{FatalHandler, Tasks};
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::testing::{MapMachine, engine_key};
use tinykv_replica::{
    AdminAction, Answer, BirthParams, Command, ObservedEntry, Outcome, Peer, PeerChange, Refusal,
    Region, RegionChange, RegionEpoch, RegionState, ShardConfig, SplitIds, StoreId,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tonic::service::Routes;

use crate::faulty::FaultyEnv;

const CLUSTER: u64 = 7;
/// Timeout for a condition to become true. A lack of descriptors lasts for 20 retries, which can
/// take a second each.
const PATIENCE: Duration = Duration::from_secs(60);
/// Interval at which a condition is polled while no node reports changes.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// The current address of each store, shared by all nodes of a test.
#[derive(Clone, Default)]
struct Addresses {
    known: Arc<Mutex<BTreeMap<StoreId, SocketAddr>>>,
}

impl Resolver for Addresses {
    fn resolve(&self, store: StoreId) -> BoxFuture<'_, Option<Destination>> {
        let address = self.known.lock().get(&store).copied();
        let destination = address.map(|address| Destination {
            address: address.to_string(),
            incarnation: None,
            start_number: None,
            process: 0,
        });
        futures::future::ready(destination).boxed()
    }
}

/// A node and its server.
pub(crate) struct Running {
    node: Node<MapMachine>,
    stop: Stop,
    tasks: Tasks,
}

/// A group of nodes; what it made on disk goes with it.
pub(crate) struct Cluster {
    home: TempDir,
    addresses: Addresses,
    running: BTreeMap<u64, Running>,
    /// Disks that fail on demand.
    disks: BTreeMap<u64, Arc<FaultyEnv>>,
    engine: EngineOptions,
    /// Ticks of 50 ms without a request after which groups sleep.
    hibernate_after_ticks: Option<u32>,
    lease_reads: bool,
    uses_support: bool,
    failures: Arc<Mutex<BTreeMap<u64, Failure>>>,
    changes: Changes,
}

/// Hears whenever something happens on any node: a region changes, an entry is applied, a node
/// fails.
#[derive(Clone, Default)]
struct Changes(watch::Sender<()>);

impl Hooks for Changes {
    fn on_region_changed(&self, _change: &RegionChange) {
        self.0.send_replace(());
    }

    fn on_observed(&self, _observed: &ObservedEntry) {
        self.0.send_replace(());
    }

    fn on_damaged(&self, _group: GroupId, _peer: PeerId) {
        self.0.send_replace(());
    }
}

impl Cluster {
    /// Starts nodes 1 to `count`.
    pub(crate) async fn start(count: u64) -> Cluster {
        let mut engine = EngineOptions::default();
        engine.wal.segment_bytes = 1 << 20;
        engine.lsm.memtable_bytes_max = 1 << 20;
        engine.lsm.cache_bytes_max = 8 << 20;
        Cluster::start_with(count, engine).await
    }

    /// Starts nodes 1 to `count` with logs of a megabyte and a half.
    pub(crate) async fn start_with_short_logs(count: u64) -> Cluster {
        let mut engine = EngineOptions::default();
        engine.wal.segment_bytes = 256 << 10;
        engine.wal.segments_target = 2;
        engine.wal.segments_max = 6;
        engine.lsm.cache_bytes_max = 8 << 20;
        Cluster::start_with(count, engine).await
    }

    /// As [`Cluster::start`], with other settings of log and engine.
    async fn start_with(count: u64, engine: EngineOptions) -> Cluster {
        let mut cluster = Cluster::new(engine);
        for store in 1..=count {
            cluster.start_node(store).await;
        }
        cluster
    }

    /// Starts nodes 1 to `count` whose groups sleep when they were idle for half a second. They trust no
    /// lease.
    pub(crate) async fn start_sleepy(count: u64) -> Cluster {
        let mut cluster = Cluster::new(EngineOptions::default());
        cluster.hibernate_after_ticks = Some(10);
        cluster.lease_reads = false;
        for store in 1..=count {
            cluster.start_node(store).await;
        }
        cluster
    }

    /// Starts nodes 1 to `count` that support each other's leaders.
    pub(crate) async fn start_supported(count: u64) -> Cluster {
        let mut cluster = Cluster::new(EngineOptions::default());
        cluster.uses_support = true;
        for store in 1..=count {
            cluster.start_node(store).await;
        }
        cluster
    }

    /// Starts nodes 1 to `count` of which none serves a read under a lease.
    pub(crate) async fn start_without_lease_reads(count: u64) -> Cluster {
        let mut cluster = Cluster::new(EngineOptions::default());
        cluster.lease_reads = false;
        for store in 1..=count {
            cluster.start_node(store).await;
        }
        cluster
    }

    fn new(engine: EngineOptions) -> Cluster {
        Cluster {
            home: tempfile::tempdir().expect("temp dir"),
            addresses: Addresses::default(),
            running: BTreeMap::new(),
            disks: BTreeMap::new(),
            engine,
            hibernate_after_ticks: None,
            lease_reads: true,
            uses_support: false,
            failures: Arc::default(),
            changes: Changes::default(),
        }
    }

    /// Starts a node on its directory, which may be new.
    pub(crate) async fn start_node(&mut self, store: u64) {
        let path = self.home.path().join(format!("store-{store}"));
        let (failures, changes) = (Arc::clone(&self.failures), self.changes.clone());
        let fatal = FatalHandler::new(move |failure| {
            failures.lock().entry(store).or_insert(failure);
            changes.0.send_replace(());
        });
        let disk = Arc::new(FaultyEnv::default());
        self.disks.insert(store, Arc::clone(&disk));
        let (dir, storage) = open(disk, &path, store, self.engine.clone());
        let runtime = tokio::runtime::Handle::current();
        let node = Node::start(NodeParts {
            dir,
            storage,
            options: NodeOptions {
                shards: 2,
                pool_threads: 2,
                maintenance_threads: 2,
                disk_reserve_bytes: 0,
                lease_reads: self.lease_reads,
                ..NodeOptions::default()
            },
            shard: ShardConfig {
                observe: true,
                uses_support: self.uses_support,
                hibernate_after_ticks: self.hibernate_after_ticks,
                ..ShardConfig::new(StoreId(store), 0)
            },
            factory: Arc::new(|_| MapMachine),
            resolver: Arc::new(self.addresses.clone()),
            hooks: Arc::new(self.changes.clone()),
            runtime: runtime.clone(),
            fatal: fatal.clone(),
        })
        .expect("the node starts");
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        let listener = Listener::bind(loopback).await.expect("a free port").start();
        let listener = listener.with_direct(node.peer_service().direct_handler());
        let address = listener.address();
        self.addresses.known.lock().insert(StoreId(store), address);
        let services = Routes::new(node.peer_service().into_server());
        let mut registry = Registry::default();
        scrape::register(&mut registry, &node.handle());
        let pages = pages::router(Arc::new(registry));
        let stop = Stop::new();
        let stopped = stop.clone();
        let tasks = Tasks::new(runtime, fatal);
        tasks.spawn("server", async move {
            listener.serve(services, pages, stopped.requested()).await;
        });
        let running = Running { node, stop, tasks };
        self.running.insert(store, running);
    }

    /// Ends a node as a crash would.
    pub(crate) async fn kill(&mut self, store: u64) {
        let running = self.running.remove(&store).expect("it runs");
        running.node.halt().await;
        running.stop.request();
        running.tasks.join(Duration::from_secs(5)).await;
    }

    /// Ends a node in good order.
    pub(crate) async fn shut_down(&mut self, store: u64) {
        let running = self.running.remove(&store).expect("it runs");
        running.node.shutdown().await;
        running.stop.request();
        running.tasks.join(Duration::from_secs(5)).await;
    }

    /// From now on every sync of the store's disk fails.
    pub(crate) fn break_disk(&self, store: u64) {
        self.disks[&store].fail_syncs();
    }

    /// Takes all free descriptors from a store, or gives them back.
    pub(crate) fn set_lacks_descriptors(&self, store: u64, lacks: bool) {
        self.disks[&store].set_lacks_descriptors(lacks);
    }

    /// Waits until `times` calls of a store have failed for lack of descriptors.
    pub(crate) async fn has_refused_descriptors(&self, store: u64, times: u64) {
        self.disks[&store].has_refused(times).await;
    }

    /// Waits until a store reports a fatal failure, then stops the rest of it.
    pub(crate) async fn fails(&mut self, store: u64) -> Failure {
        let failure = self
            .eventually("the failure of a store", async || {
                self.failures.lock().remove(&store)
            })
            .await;
        self.kill(store).await;
        self.failures.lock().clear();
        failure
    }

    /// Ends everything; nothing may have failed unnoticed.
    pub(crate) async fn end(mut self) {
        assert_eq!(*self.failures.lock(), BTreeMap::new());
        let stores: Vec<u64> = self.running.keys().copied().collect();
        for store in stores {
            self.kill(store).await;
        }
    }

    /// A running node.
    pub(crate) fn node(&self, store: u64) -> NodeHandle<MapMachine> {
        self.running[&store].node.handle()
    }

    /// Brings a group to life on these stores; peer ids are ten times the store's.
    pub(crate) fn create(&self, group: u64, stores: &[u64]) {
        let region = Region {
            id: GroupId(group),
            start: Bytes::from(format!("g{group}/")),
            end: Bytes::from(format!("g{group}0")),
            epoch: RegionEpoch::FIRST,
            peers: stores.iter().map(|store| voter(*store)).collect(),
        };
        for store in stores {
            self.node(*store).create(BirthParams {
                peer: voter(*store),
                state: RegionState {
                    region: region.clone(),
                    open: true,
                    machine: Bytes::new(),
                    ..RegionState::default()
                },
            });
        }
    }

    /// Waits until `groups` groups hibernate on each of the stores.
    pub(crate) async fn hibernating(&self, stores: &[u64], groups: usize) {
        for store in stores {
            let mut hibernating = self.node(*store).watch_hibernating_count();
            let sleep = hibernating.wait_for(|hibernating| *hibernating == groups);
            let in_time = tokio::time::timeout(PATIENCE, sleep).await.is_ok();
            assert!(in_time, "store {store}: {} sleep", *hibernating.borrow());
        }
    }

    /// A figure of a store as its page of metrics shows it; 0 if it is not there.
    pub(crate) async fn metric(&self, store: u64, name: &str) -> u64 {
        let address = self.addresses.known.lock()[&StoreId(store)];
        let mut stream = TcpStream::connect(address).await.expect("it listens");
        let request = "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        let written = stream.write_all(request.as_bytes()).await;
        written.expect("it reads");
        let mut page = String::new();
        let read = stream.read_to_string(&mut page).await;
        read.expect("it answers");
        assert!(page.starts_with("HTTP/1.1 200"), "{page}");
        let figure = page.lines().find_map(|line| line.strip_prefix(name));
        figure.map_or(0, |figure| figure.trim().parse().expect("a number"))
    }

    /// Has the leader of a group take a learner in, and waits until it is a member.
    pub(crate) async fn add_learner(&self, group: u64, store: u64) {
        let learner = Peer::learner(voter(store).id, StoreId(store));
        self.change(group, PeerChange::AddLearner(learner)).await;
    }

    /// Has the leader of a group change its membership, as soon as it is ready to.
    pub(crate) async fn change(&self, group: u64, change: PeerChange) {
        let leader = self.node(self.leader(group).await);
        let entry = leader.directory().group(GroupId(group)).expect("it leads");
        let epoch = entry.view().state.as_ref().expect("it serves").region.epoch;
        let action = AdminAction::ChangePeers {
            epoch,
            changes: vec![change],
        };
        let deadline = target(&leader, group).deadline;
        loop {
            let action = action.clone();
            match leader.admin(GroupId(group), action, deadline).await {
                Outcome::Ok(Answer::Changed(_)) => return,
                Outcome::DefinitelyNot(Refusal::Busy { wait, .. }) => {
                    tokio::time::sleep(wait).await;
                }
                refused => panic!("{refused:?}"),
            }
        }
    }

    /// Writes 200 values of 16 KiB while a store is away, under these prefixes in turn, through
    /// logs that are shorter; returns one of the values.
    pub(crate) async fn outgrow_log(&self, founded: u64, prefixes: &[&str]) -> String {
        let large = "x".repeat(16 << 10);
        for (number, prefix) in (0..200).zip(prefixes.iter().cycle()) {
            self.put(founded, &format!("{prefix}{number:03}"), &large)
                .await;
        }
        large
    }

    /// Cuts the region that holds this key in two there; the new one gets this id.
    pub(crate) async fn split(&self, founded: u64, key: &str, child: u64) {
        let key = routing_key(founded, key);
        loop {
            let (store, group) = self.server_of(&key).await;
            let leader = self.node(store);
            let entry = leader.directory().group(GroupId(group)).expect("it leads");
            let region = entry
                .view()
                .state
                .as_ref()
                .expect("it serves")
                .region
                .clone();
            let peers = 1..=region.peers.len() as u64;
            let ids = SplitIds {
                region: GroupId(child),
                peers: peers.map(|peer| PeerId(child * 100 + peer)).collect(),
            };
            let action = AdminAction::Split {
                epoch: region.epoch,
                keys: vec![key.clone()],
                ids: vec![ids],
            };
            let deadline = target(&leader, group).deadline;
            match leader.admin(GroupId(group), action, deadline).await {
                Outcome::Ok(Answer::Split(parts)) => {
                    assert_eq!(parts[1].id, GroupId(child));
                    assert_eq!((&parts[0].end, &parts[1].start), (&key, &key));
                    return;
                }
                Outcome::DefinitelyNot(_) => {}
                other => panic!("a strange answer to a split: {other:?}"),
            }
        }
    }

    /// Asks the source region's leader to merge it into its neighbour, and retries until it is
    /// frozen.
    pub(crate) async fn freeze(&self, source: u64, target: u64) {
        while !self.try_freeze(source, target).await {}
    }

    async fn try_freeze(&self, source: u64, neighbour: u64) -> bool {
        let leader = self.node(self.leader(source).await);
        let (Some(from), Some(to)) = (region(&leader, source), region(&leader, neighbour)) else {
            return false;
        };
        let action = AdminAction::Merge {
            epoch: from.region.epoch,
            target: to.region.clone(),
        };
        let deadline = target(&leader, source).deadline;
        let frozen = leader.admin(GroupId(source), action, deadline).await;
        matches!(frozen, Outcome::Ok(Answer::Changed(_)))
    }

    /// Makes a region a part of its neighbour, and waits until nothing of it is left anywhere.
    pub(crate) async fn merge(&self, source: u64, target: u64) {
        let is_over = |store: &u64| {
            let node = self.node(*store);
            let has =
                region(&node, target).is_some_and(|it| it.merges.has_absorbed(GroupId(source)));
            has && region(&node, source).is_none()
        };
        // A frozen region serves no requests until the merge's outcome is known.
        let is_over_or_serves = async || {
            if self.running.keys().all(is_over) {
                return Some(true);
            }
            for store in self.running.keys() {
                if self.serves(*store, source).await {
                    return Some(false);
                }
            }
            None
        };
        while !self.eventually("the merge", is_over_or_serves).await {
            self.try_freeze(source, target).await;
        }
    }

    /// Waits until a group has one leader that serves, and names its store.
    pub(crate) async fn leader(&self, group: u64) -> u64 {
        self.eventually("a leader that serves", async || {
            for store in self.running.keys() {
                if self.serves(*store, group).await {
                    return Some(*store);
                }
            }
            None
        })
        .await
    }

    /// Waits until a key is served, and returns the serving store and group.
    pub(crate) async fn server_of(&self, key: &[u8]) -> (u64, u64) {
        self.eventually("somebody who serves the key", async || {
            for store in self.running.keys() {
                let entry = self.node(*store).directory().find(key);
                if let Some(entry) = entry
                    && self.serves(*store, entry.group().0).await
                {
                    return Some((*store, entry.group().0));
                }
            }
            None
        })
        .await
    }

    /// Whether a store leads a group and a quorum says so, too.
    async fn serves(&self, store: u64, group: u64) -> bool {
        let node = self.node(store);
        let entry = node.directory().group(GroupId(group));
        entry.is_some_and(|entry| entry.view().leads)
            && matches!(node.read(target(&node, group), None).await, Outcome::Ok(_))
    }

    /// Writes a key in the initial range of group `founded`, through the key's current leader.
    pub(crate) async fn put(&self, founded: u64, key: &str, value: &str) {
        let key = routing_key(founded, key);
        let command = [&key[..], b"=", value.as_bytes()].concat();
        loop {
            let (store, group) = self.server_of(&key).await;
            let leader = self.node(store);
            let entry = leader.directory().group(GroupId(group)).expect("it leads");
            let epoch = entry.view().state.as_ref().expect("it serves").region.epoch;
            let command = Command::new(epoch, &command);
            match leader.propose(target(&leader, group), command).await {
                Outcome::Ok(Answer::Applied { .. }) => return,
                Outcome::Ok(other) => panic!("a strange answer: {other:?}"),
                Outcome::DefinitelyNot(_) => {}
                Outcome::Undetermined(doubt) => panic!("{key:?}: {doubt:?}"),
            }
        }
    }

    /// Returns a store's local value for a key, regardless of what other stores have applied.
    pub(crate) fn value(&self, store: u64, founded: u64, key: &str) -> Option<Bytes> {
        let snapshot = self.node(store).lsm().snapshot();
        let key = engine_key(&routing_key(founded, key));
        snapshot.get(&key).expect("the engine reads")
    }

    /// Waits until a store holds a value.
    pub(crate) async fn holds(&self, store: u64, group: u64, key: &str, value: &str) {
        let what = format!("{key}={value} on store {store}");
        let holds = async || (self.value(store, group, key)? == value).then_some(());
        self.eventually(&what, holds).await;
    }

    /// Waits for a condition, with a timeout. The condition is checked whenever a node reports
    /// changes.
    pub(crate) async fn eventually<T>(
        &self,
        what: &str,
        condition: impl AsyncFn() -> Option<T>,
    ) -> T {
        let mut changes = self.changes.0.subscribe();
        let found = async {
            loop {
                if let Some(found) = condition().await {
                    return found;
                }
                // A read may be refused for a while without a change at its end.
                let _or_none = tokio::time::timeout(LOOK_INTERVAL, changes.changed()).await;
            }
        };
        match tokio::time::timeout(PATIENCE, found).await {
            Ok(found) => found,
            Err(_) => panic!("waited in vain for {what}"),
        }
    }
}

/// A region as a store shows it.
fn region(node: &NodeHandle<MapMachine>, group: u64) -> Option<Arc<RegionState>> {
    let entry = node.directory().group(GroupId(group))?;
    entry.view().state.clone()
}

/// A request to a group, with time enough.
pub(crate) fn target(node: &NodeHandle<MapMachine>, group: u64) -> RequestTarget {
    let deadline = node.now() + PATIENCE;
    RequestTarget {
        group: GroupId(group),
        peer: None,
        term: None,
        deadline,
        answer_by: deadline,
    }
}

/// The peer of a store in every group.
pub(crate) fn voter(store: u64) -> Peer {
    Peer::voter(PeerId(store * 10), StoreId(store))
}

fn open(
    disk: Arc<FaultyEnv>,
    path: &Path,
    store: u64,
    engine: EngineOptions,
) -> (DataDir, Storage) {
    let mut dir = DataDir::open(disk, path, Role::Store).expect("data directory");
    if dir.identity().is_none() {
        dir.establish(CLUSTER, store).expect("identity");
    }
    let storage = Storage::open(&dir, engine).expect("storage");
    (dir, storage)
}

/// The routing key of a key in the first range of a group. Splits and merges do not change it.
pub(crate) fn routing_key(founded: u64, key: &str) -> Bytes {
    Bytes::from(format!("g{founded}/{key}"))
}
