//! Jobs on a machine that lacks space, descriptors or memory.

use std::assert_matches;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use tinykv_engine::EngineOptions;
use tinykv_env::{Call, Fault, SimEnv, SystemError};
use tinykv_lsm::{Changes, SstWriter, WriteBatch};
use tinykv_process::identity::{DataDir, Role};
use tinykv_process::spawn::{FatalHandler, Tasks, Threads};
use tinykv_raft::{
    Entry, EntryId, Fetch, FetchPurpose, HardState, LogIndex, Payload, PeerId, Term,
};
use tinykv_replica::testing::MapMachine;
use tinykv_replica::{BirthRecord, InstallRecord, Peer, Region, RegionEpoch, RegionState, StoreId};
use tinykv_wal::{Batch, Record, Wal};
use tokio::runtime::Handle;

use super::*;
use crate::metrics::NodeMetrics;
use crate::storage::Storage;
use crate::threads::inbox::{Inbox, Item};
use crate::threads::throttle::Throttle;
use crate::transport::{Destination, Resolver, Sink, Transport, TransportParts};

const GROUP: GroupId = GroupId(5);
const PEER: PeerId = PeerId(11);
const SNAPSHOT: EntryId = EntryId {
    term: Term(3),
    index: LogIndex(40),
};
const HANDLE: SnapshotHandle = SnapshotHandle(0xabc);

/// A process without others.
struct Alone;

impl Resolver for Alone {
    fn resolve(&self, _store: StoreId) -> futures::future::BoxFuture<'_, Option<Destination>> {
        Box::pin(futures::future::ready(None))
    }
}

impl Sink for Alone {
    fn deliver(&self, _messages: std::vec::Drain<'_, tinykv_replica::PeerMessage>) {}
    fn listen(&self, _lane: u8, _incoming: crate::transport::IncomingConnection) {}
    fn on_store_unreachable(&self, _store: StoreId) {}
    fn on_store_dead(&self, _store: StoreId) {}
    fn on_store_fresh(&self, _store: StoreId) {}
    fn on_store_lost(&self, _store: StoreId) {}
}

/// A shard's jobs on a simulated disk, done by one thread.
struct Bench {
    env: SimEnv,
    jobs: Jobs<MapMachine>,
    threads: Threads,
    _dir: DataDir,
    wal: Wal,
}

impl Bench {
    /// A learner waits for a snapshot that is on disk, and the engine holds something unflushed.
    fn new() -> Bench {
        let env = SimEnv::new(1);
        let mut dir = DataDir::open(env.shared(), Path::new("store"), Role::Store).expect("new");
        dir.establish(7, 1).expect("identity");
        let Storage {
            engine, mut wal, ..
        } = Storage::open(&dir, options()).expect("storage");
        begin_installation(&dir, &mut wal);
        let mut batch = WriteBatch::new();
        batch.put("another", "unflushed");
        engine.lsm().write(&batch).expect("written");

        let fatal = FatalHandler::new(|failure| panic!("{failure}"));
        let threads = Threads::new(fatal.clone());
        let pool = Pool::start(&threads, 1, Changes::default()).expect("a thread");
        let transport = Transport::new(TransportParts {
            identity: dir.identity().expect("established"),
            record: dir.record(),
            resolver: Arc::new(Alone),
            hooks: Arc::new(()),
            sink: Arc::new(Alone),
            shards: 1,
            queue_bytes_max: 64 << 20,
            tasks: Tasks::new(Handle::current(), fatal.clone()),
            metrics: NodeMetrics::default(),
            env: env.shared(),
        });
        let keep = [HANDLE].into();
        let files = SnapshotFiles::open(env.shared(), dir.snapshot_dir(), options().lsm, &keep);
        let jobs = Jobs {
            pool: pool.clone(),
            engine,
            files: files.expect("a folder"),
            snapshots: SnapshotSender::new(&transport, pool),
            shards: Arc::new(Shards::new(
                vec![Inbox::new(64 << 20, || ())],
                Arc::new(Throttle::new(1 << 20)),
                Arc::default(),
            )),
            directory: Arc::default(),
            checksums: Arc::default(),
            fatal_errors: FatalErrors::new(env.shared(), dir.path().to_owned(), fatal),
        };
        Bench {
            env,
            jobs,
            threads,
            _dir: dir,
            wal,
        }
    }

    /// Limits the disk's remaining space to `bytes`.
    fn leave_space(&self, bytes: u64) {
        self.env.set_capacity(Some(u64::MAX));
        let free = self.env.shared().available_space(Path::new("store"));
        let used = u64::MAX - free.expect("the disk answers");
        self.env.set_capacity(Some(used + bytes));
    }

    /// Waits until the thread has done what it was given, and says what the shard hears of it.
    async fn heard(&self) -> Vec<Event> {
        // The only thread comes to this after all else.
        self.jobs.pool.run(|| ()).await.expect("the pool runs");
        let mut items = Vec::new();
        self.jobs.shards.inboxes()[0].take(&mut items);
        let events = items.into_iter();
        events
            .map(|item| match item {
                Item::Event(event) => event,
                _ => panic!("something that is no event"),
            })
            .collect()
    }

    fn value(&self, key: &[u8]) -> Option<Bytes> {
        self.jobs.engine.lsm().snapshot().get(key).expect("read")
    }

    async fn end(self) {
        self.jobs.pool.close();
        let threads = self.threads;
        let joined = tokio::task::spawn_blocking(move || threads.join());
        joined.await.expect("joined");
    }
}

fn options() -> EngineOptions {
    let mut options = EngineOptions::default();
    options.wal.segment_bytes = 1 << 20;
    options.lsm.cache_bytes_max = 1 << 20;
    options
}

fn state() -> RegionState {
    RegionState {
        region: Region {
            id: GROUP,
            start: Bytes::new(),
            end: Bytes::new(),
            epoch: RegionEpoch::FIRST,
            peers: vec![Peer::voter(PeerId(20), StoreId(2)), learner()],
        },
        open: true,
        machine: Bytes::new(),
        ..RegionState::default()
    }
}

fn learner() -> Peer {
    Peer::learner(PEER, StoreId(1))
}

fn snapshot_dir(dir: &DataDir) -> PathBuf {
    dir.snapshot_dir().join(format!("{:016x}", HANDLE.0))
}

fn begin_installation(dir: &DataDir, wal: &mut Wal) {
    let folder = snapshot_dir(dir);
    dir.env().create_dir_all(&folder).expect("folder");
    let table = folder.join("000000.sst");
    let mut table = SstWriter::create(dir.env(), &table, &options().lsm).expect("table");
    table.add(b"r1", b"one").expect("add");
    table.finish().expect("finish");
    let birth = BirthRecord {
        peer: learner(),
        state: None,
        epoch: RegionEpoch::FIRST,
        start: Bytes::new(),
        parent: None,
        may_have_existed: false,
    };
    let record = InstallRecord {
        handle: HANDLE,
        before: None,
        after: state(),
        absorbed: Vec::new(),
    };
    let batch = Batch::from(vec![
        Record::Birth {
            group: GROUP,
            birth: birth.encode(),
            hard_state: HardState::default(),
            truncated: EntryId::default(),
        },
        Record::Installing {
            group: GROUP,
            snapshot: SNAPSHOT,
            payload: record.encode(),
        },
    ]);
    wal.append(&batch).expect("append");
    wal.sync().expect("sync");
}

fn installation() -> SnapshotInstall {
    SnapshotInstall {
        group: GROUP,
        peer: learner(),
        snapshot: SNAPSHOT,
        state: state().into(),
        drop: MapMachine::ranges(&state().region),
        handle: HANDLE,
    }
}

/// Returns the installation result that the shard received, or `None` if there is none yet.
fn outcome(heard: &[Event]) -> Option<Result<(), InstallError>> {
    match heard {
        [] => None,
        [
            Event::SnapshotInstalled {
                group: GROUP,
                peer: PEER,
                snapshot: SNAPSHOT,
                result,
            },
        ] => Some(result.clone()),
        other => panic!("unexpected: {other:?}"),
    }
}

#[tokio::test]
async fn a_snapshot_waits_for_space_wherever_it_ran_out() {
    let mut waits = 0;
    for space in (0..).step_by(100) {
        let bench = Bench::new();
        bench.leave_space(space);
        bench.jobs.install(installation());
        let at_once = outcome(&bench.heard().await);
        if at_once.is_none() {
            waits += 1;
            bench.jobs.pool.resume_all();
            assert_eq!(outcome(&bench.heard().await), None, "still no space");
            bench.env.set_capacity(None);
            bench.jobs.pool.resume_all();
            assert_eq!(outcome(&bench.heard().await), Some(Ok(())), "{space}");
        }
        assert_eq!(bench.value(b"r1").as_deref(), Some(&b"one"[..]));
        assert_eq!(bench.value(b"another").as_deref(), Some(&b"unflushed"[..]));
        assert_eq!(bench.jobs.engine.applied(GROUP), SNAPSHOT.index);
        bench.jobs.pool.resume_all();
        assert_eq!(outcome(&bench.heard().await), None, "it is over");
        bench.end().await;
        if let Some(at_once) = at_once {
            assert_eq!(at_once, Ok(()));
            break;
        }
    }
    assert!(waits > 5, "space ran out at {waits} points only");
}

#[tokio::test]
async fn data_of_a_removed_replica_waits_for_space_to_be_dropped() {
    let bench = Bench::new();
    bench.jobs.install(installation());
    assert_eq!(outcome(&bench.heard().await), Some(Ok(())));
    bench.leave_space(0);
    bench.jobs.destroy(DestroyRequest {
        group: GROUP,
        peer: PEER,
        region: None,
        drop: MapMachine::ranges(&state().region),
    });
    assert!(bench.heard().await.is_empty(), "there is no space");
    bench.env.set_capacity(None);
    bench.jobs.pool.resume_all();
    let heard = bench.heard().await;
    assert_matches!(
        heard[..],
        [Event::Destroyed {
            group: GROUP,
            peer: PEER
        }],
        "{heard:?}"
    );
    assert_eq!(bench.value(b"r1"), None);
    bench.end().await;
}

#[tokio::test]
async fn an_unreadable_snapshot_is_eventually_abandoned() {
    let bench = Bench::new();
    bench.jobs.files.discard(HANDLE).expect("removed");
    bench.jobs.install(installation());
    for _ in 1..ATTEMPTS_MAX {
        assert_eq!(outcome(&bench.heard().await), None);
        bench.jobs.pool.resume_all();
    }
    let outcome = outcome(&bench.heard().await);
    assert_matches!(outcome, Some(Err(InstallError::Damaged(_))));
    bench.end().await;
}

/// Longer than any other error is put up with.
async fn wait_in_vain(bench: &Bench) {
    for _ in 0..2 * ATTEMPTS_MAX {
        let heard = bench.heard().await;
        assert!(heard.is_empty(), "{heard:?}");
        bench.jobs.pool.resume_all();
    }
}

#[tokio::test]
async fn a_read_waits_out_a_resource_shortage_without_damage() {
    for error in [SystemError::ProcessDescriptors, SystemError::Memory] {
        let mut bench = Bench::new();
        bench.jobs.install(installation());
        assert_eq!(outcome(&bench.heard().await), Some(Ok(())));
        let entry = Entry {
            id: EntryId {
                term: SNAPSHOT.term,
                index: SNAPSHOT.index.next(),
            },
            payload: Payload::Empty,
        };
        let entries = Record::Entries {
            group: GROUP,
            entries: vec![entry.clone()],
        };
        bench
            .wal
            .append(&Batch::from(vec![entries]))
            .expect("append");

        // As if the table had to be opened and the files to be read from the disk.
        let lacking = Fault::from_nth(error, 1).at(&[Call::Open, Call::Read]);
        bench.env.inject(lacking);
        bench.jobs.fetch_entries(EntryFetch {
            group: GROUP,
            peer: PEER,
            fetch: Fetch {
                purpose: FetchPurpose::Apply,
                term: SNAPSHOT.term,
                from: entry.id.index,
                upto: entry.id.index,
                bytes_max: 1000,
            },
        });
        bench.jobs.fetch_values(ValueFetch {
            group: GROUP,
            entry: entry.id,
            keys: vec![Bytes::from_static(b"r1")],
            omits_payloads: false,
        });
        wait_in_vain(&bench).await;
        bench.env.clear_faults();
        bench.jobs.pool.resume_all();
        let heard = bench.heard().await;
        let is_good = |event: &Event| match event {
            Event::EntriesFetched { entries, .. } => *entries == Ok(vec![entry.clone()]),
            Event::ValuesFetched { values, .. } => values.is_ok(),
            _ => false,
        };
        assert!(heard.len() == 2 && heard.iter().all(is_good), "{heard:?}");
        bench.end().await;
    }
}

#[tokio::test]
async fn a_snapshot_waits_for_descriptors_as_long_as_it_takes() {
    let bench = Bench::new();
    let lacking = Fault::from_nth(SystemError::ProcessDescriptors, 1);
    bench.env.inject(lacking.at(&[Call::Open, Call::Create]));
    bench.jobs.install(installation());
    wait_in_vain(&bench).await;
    bench.env.clear_faults();
    bench.jobs.pool.resume_all();
    assert_eq!(outcome(&bench.heard().await), Some(Ok(())));
    bench.end().await;
}

#[test]
fn a_long_shortage_uses_up_no_attempts() {
    let error = |code: Errno| {
        let source = std::io::Error::from(code).into();
        EngineError::from(LsmError::Io { source })
    };
    let mut patience = RetryState::default();
    for _ in 0..2 * ATTEMPTS_MAX {
        assert!(patience.should_retry(GROUP, &error(Errno::ENOSPC)));
    }
    assert!(patience.should_retry(GROUP, &error(Errno::ENOENT)));
}
