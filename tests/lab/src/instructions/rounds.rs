//! Puts that are alone in their Raft rounds: 64 callers write to 1,000 regions on three stores.
//!
//! The stores take turns on one thread. Each has a real shard, log, tree and directory, and messages pass
//! through the codec. There are no sockets, and time is simulated, so every run does the same work.

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::value::PlacementTime;
use tinykv_command::{Command, Operation, Write};
use tinykv_engine::{Engine, EngineOptions};
use tinykv_env::{OsEnv, Prng};
use tinykv_machine::apply::StoreMachine;
use tinykv_machine::space::Space;
use tinykv_node::regions::directory::Directory;
use tinykv_node::transport::{decode_messages, encode_messages};
use tinykv_raft::{GroupId, PeerId, SupportEpoch};
use tinykv_replica::{
    BirthParams, Effect, Event, LogWrite, LsmReader, Outcome, Peer, PeerMessage, Proposal, Region,
    RegionEpoch, RegionState, Shard, ShardConfig, StoreId, SupportChange, WaiterId,
};
use tinykv_wal::Wal;

use super::counted;

const STORES: [StoreId; 3] = [StoreId(0), StoreId(1), StoreId(2)];
const REGIONS: u64 = 1_000;
const KEYS_PER_REGION: u64 = 100;
const CALLERS: u32 = 64;
/// A flags byte of zero, and a value of 100 bytes.
const STORED_VALUE: [u8; 101] = [0; 101];
/// The simulated time of a put.
const PUT_TIME: Duration = Duration::from_micros(100);
const TICK: Duration = Duration::from_millis(50);
/// Ticks in which all regions elect their leaders.
const ELECTION_TICKS: u32 = 45;
const WARM_UP_PUTS: u32 = 3_000;

/// The work that is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// All work of the three stores, except flushes.
    All,
    /// The work of one store's log thread, if the shards encode their records.
    Log,
    /// The flush of one store's memtable.
    Flush,
}

/// Counts a part of `puts` puts.
pub(super) fn measure(puts: u32, part: Part) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = Cluster::start(dir.path());
    if part != Part::Flush {
        cluster.put(WARM_UP_PUTS);
    }
    match part {
        Part::All => counted(|| cluster.put(puts)),
        Part::Log => {
            cluster.stores[0].counts_log = true;
            cluster.put(puts);
        }
        Part::Flush => {
            cluster.put(puts);
            counted(|| cluster.stores[0].engine.lsm().flush().expect("flushed"));
        }
    }
}

struct Cluster {
    stores: [Store; 3],
    network: Network,
    /// The position of each region's leader in `stores`.
    leaders: Vec<usize>,
    random: Prng,
    now: Duration,
    ticked_at: Duration,
}

struct Store {
    shard: Shard<StoreMachine>,
    engine: Engine,
    wal: Wal,
    directory: Directory,
    counts_log: bool,
}

/// The input of each store's next run.
#[derive(Default)]
struct Network {
    inboxes: [Vec<Event>; 3],
    outgoing: [Vec<PeerMessage>; 3],
}

impl Cluster {
    fn start(dir: &Path) -> Cluster {
        let mut cluster = Cluster {
            stores: STORES.map(|id| Store::open(id, &dir.join(id.to_string()))),
            network: Network::default(),
            leaders: vec![usize::MAX; REGIONS as usize],
            random: Prng::new(1),
            now: Duration::ZERO,
            ticked_at: Duration::ZERO,
        };
        for (at, inbox) in cluster.network.inboxes.iter_mut().enumerate() {
            inbox.extend((0..REGIONS).map(|number| Event::Create(birth(number, at))));
            for other in STORES.into_iter().filter(|it| *it != STORES[at]) {
                inbox.push(Event::Support(other, SupportChange::Given(SupportEpoch(1))));
                inbox.push(Event::Support(
                    other,
                    SupportChange::Received(SupportEpoch(1)),
                ));
            }
        }
        for _ in 0..ELECTION_TICKS {
            cluster.advance(TICK);
            while cluster.network.inboxes.iter().any(|it| !it.is_empty()) {
                cluster.run_stores();
            }
        }
        for (at, store) in cluster.stores.iter().enumerate() {
            for group in store.shard.led_groups() {
                cluster.leaders[group.0 as usize - 1] = at;
            }
        }
        cluster
    }

    /// Completes `count` puts. Each caller begins its next put when the last one is answered.
    fn put(&mut self, count: u32) {
        let (mut begun, mut answered) = (0, 0);
        while answered < count {
            while begun < count.min(answered + CALLERS) {
                self.propose(WaiterId(begun.into()));
                begun += 1;
            }
            let replies = self.run_stores();
            answered += replies;
            self.advance(PUT_TIME * replies);
        }
    }

    fn propose(&mut self, waiter: WaiterId) {
        let number = self.random.below(REGIONS * KEYS_PER_REGION);
        let region = number / KEYS_PER_REGION;
        let command = Command {
            now: PlacementTime(0),
            operation: Operation::Put(Write {
                key: Space::Plain.engine_key(&key(number)),
                stored: Bytes::from_static(&STORED_VALUE),
                ttl_ms: 0,
            }),
        };
        let encode = |out: &mut _| command.encode_into(out);
        let proposal = Proposal {
            group: GroupId(region + 1),
            peer: None,
            term: None,
            command: tinykv_replica::Command::build(
                RegionEpoch::FIRST,
                command.encoded_len(),
                encode,
            ),
            deadline: Duration::MAX,
            answer_by: Duration::MAX,
            waiter,
        };
        self.network.inboxes[self.leaders[region as usize]].push(Event::Propose(proposal));
    }

    fn advance(&mut self, time: Duration) {
        self.now += time;
        if self.now >= self.ticked_at + TICK {
            self.ticked_at = self.now;
            for inbox in &mut self.network.inboxes {
                inbox.push(Event::Tick);
            }
        }
    }

    /// Runs each store once. Returns the number of puts that they have answered.
    fn run_stores(&mut self) -> u32 {
        let stores = self.stores.iter_mut().enumerate();
        stores
            .map(|(at, store)| store.run(at, &mut self.network, self.now))
            .sum()
    }
}

impl Store {
    fn open(id: StoreId, dir: &Path) -> Store {
        let opened = Engine::open(OsEnv::shared(), dir, EngineOptions::default());
        let (engine, recovery) = opened.expect("a new engine");
        let config = ShardConfig {
            uses_support: true,
            defers_commit_notices: true,
            observe: true,
            hibernate_after_ticks: Some(ShardConfig::HIBERNATE_AFTER_TICKS),
            ..ShardConfig::new(id, id.0)
        };
        Store {
            shard: Shard::new(config, Box::new(|_| StoreMachine)),
            engine,
            wal: recovery.writer,
            directory: Directory::new::<StoreMachine>(),
            counts_log: false,
        }
    }

    /// Runs the shard and then the log. Returns the number of puts that were answered.
    fn run(&mut self, at: usize, network: &mut Network, now: Duration) -> u32 {
        let reader = LsmReader::new(self.engine.lsm(), &|_, _| false);
        let mut effects = self.shard.run_once(&mut network.inboxes[at], now, &reader);
        let (mut replies, mut log_write) = (0, None);
        let Ok(()) = effects.execute::<!>(|effect| {
            match effect {
                Effect::Send(messages) => network.send(messages),
                Effect::Write(batch) => drop(self.engine.write(batch).expect("applied")),
                Effect::Persist(write) => log_write = Some(write),
                Effect::Reply(_, outcome) => {
                    assert_matches!(outcome, Outcome::Ok(_));
                    replies += 1;
                }
                Effect::ListCommits(commits) => network.list_commits(commits.as_slice()),
                Effect::Publish(change) => self.directory.apply(&change),
                Effect::PublishCommit(progress) => self.directory.publish_commit(progress),
                Effect::PublishApplied(progress) => self.directory.publish_applied(progress),
                Effect::GrantLease(lease) => drop(self.directory.grant_lease(&lease)),
                Effect::RevokeLease(group) => self.directory.revoke_lease(group),
                _ => {}
            }
            Ok(())
        });
        self.shard.recycle(effects);
        if let Some(write) = log_write {
            self.persist(write, at, network);
        }
        replies
    }

    fn persist(&mut self, write: LogWrite, at: usize, network: &mut Network) {
        let batch = write.batch;
        let log = self.engine.log_reader();
        let encodings = Vec::from_iter(self.counts_log.then(|| log.encode(&batch)));
        let log_thread = || {
            let appended = self.wal.append_encoded(&batch, &encodings);
            appended.and_then(|_| self.wal.sync()).expect("durable");
            self.wal.record_watermark();
            drop((batch, encodings));
        };
        if self.counts_log {
            counted(log_thread);
        } else {
            log_thread();
        }
        network.send(write.messages);
        network.inboxes[at].push(Event::Persisted(write.token));
    }
}

impl Network {
    /// Encodes one frame for each store, and delivers its decoded messages.
    fn send(&mut self, messages: impl IntoIterator<Item = PeerMessage>) {
        for message in messages {
            self.outgoing[message.to.store.0 as usize].push(message);
        }
        for (outgoing, inbox) in self.outgoing.iter_mut().zip(&mut self.inboxes) {
            if !outgoing.is_empty() {
                let decoded = decode_messages(&encode_messages(outgoing)).expect("as encoded");
                inbox.extend(decoded.into_iter().map(Event::Message));
                outgoing.clear();
            }
        }
    }

    fn list_commits(&mut self, commits: &[(StoreId, GroupId, tinykv_raft::EntryId)]) {
        for (store, inbox) in STORES.into_iter().zip(&mut self.inboxes) {
            let listed = commits.iter().filter(|it| it.0 == store);
            inbox.push(Event::Committed(listed.map(|it| (it.1, it.2)).collect()));
        }
    }
}

/// Returns a key of 16 bytes, without the cost of formatting.
fn key(number: u64) -> Vec<u8> {
    [*b"counted/", number.to_be_bytes()].concat()
}

/// Returns the first state of a region's peer on the store at position `at`.
fn birth(number: u64, at: usize) -> BirthParams {
    let peers = STORES.map(|store| Peer::voter(PeerId(3 * number + store.0 + 1), store));
    let region = Region {
        id: GroupId(number + 1),
        start: key(number * KEYS_PER_REGION).into(),
        end: key((number + 1) * KEYS_PER_REGION).into(),
        epoch: RegionEpoch::FIRST,
        peers: peers.into(),
    };
    BirthParams {
        peer: peers[at],
        state: RegionState::new(region, true, Bytes::new()),
    }
}
