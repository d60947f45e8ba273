use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tinykv_engine::{Engine, EngineOptions, LsmOptions, WalOptions};
use tinykv_env::{Prng, SimEnv};
use tinykv_lsm::{Ingest, OriginId, WriteBatch};
use tinykv_raft::{Entry, EntryId, GroupId, HardState, LogIndex, Payload, Term};
use tinykv_wal::{Batch, Record, Wal};

use super::*;
use crate::storage::reserve::{Reserve, WAITING_PORTIONS_MAX};

const MIB: u64 = 1 << 20;
/// The size of a table. All sizes are a 128th of those of a real store.
const TABLE_BYTES: u64 = MIB / 2;
const GROUP: GroupId = GroupId(1);

/// A follower on a small disk, whose leader does not need it.
struct Follower {
    env: SimEnv,
    engine: Engine,
    wal: Wal,
    reserve: Reserve,
    intake: Intake,
    /// The accepted commands that wait for the log.
    queue: VecDeque<Bytes>,
    last: u64,
    random: Prng,
}

impl Follower {
    fn new(seed: u64) -> Follower {
        let (env, mut random) = (SimEnv::new(seed), Prng::new(seed));
        let options = EngineOptions {
            wal: WalOptions {
                segment_bytes: TABLE_BYTES as u32 / 4,
                ..WalOptions::default()
            },
            lsm: LsmOptions {
                memtable_bytes_max: TABLE_BYTES >> random.below(4),
                table_bytes_max: TABLE_BYTES,
                level_base_bytes: 4 * TABLE_BYTES,
                manifest_bytes_max: TABLE_BYTES / 32,
                ..LsmOptions::default()
            },
        };
        let dir = Path::new("data");
        let reserve = Reserve::new(env.shared(), dir, 2 * TABLE_BYTES, options.wal.clone());
        env.set_capacity(Some(random.between(8 * TABLE_BYTES, 10 * TABLE_BYTES)));
        let (engine, recovery) = Engine::open(env.shared(), dir, options).expect("open");
        let mut wal = recovery.writer;
        let birth = Record::Birth {
            group: GROUP,
            birth: Bytes::new(),
            hard_state: HardState::default(),
            truncated: EntryId::default(),
        };
        wal.append(&Batch::from(vec![birth])).expect("appended");
        Follower {
            env,
            engine,
            wal,
            reserve,
            intake: Intake::default(),
            queue: VecDeque::new(),
            last: 0,
            random,
        }
    }

    /// Checks the disk, receives a burst of up to `burst_bytes`, and then works as the node's threads do.
    fn run_interval(&mut self, burst_bytes: u64) -> DiskState {
        self.env.advance(Duration::from_millis(100));
        let disk = self.reserve.check(&self.engine, false);
        let queued = self.queue.iter().map(|it| it.len() as u64).sum();
        self.intake.on_check(disk, queued);
        self.wal.set_short_of_space(disk.is_short);

        let mut offered = self.random.below(burst_bytes);
        while offered > 0 && self.engine.lsm().waiting_portions() < WAITING_PORTIONS_MAX {
            let bytes = self.random.between(2_000, 8_000);
            offered = offered.saturating_sub(bytes);
            if self.intake.admit(bytes) {
                let mut command = vec![0; bytes as usize];
                self.random.fill(&mut command);
                self.queue.push_back(command.into());
            }
        }

        // The log and the flushes sometimes lag. A failure for lack of space is retried in the next interval.
        if !self.random.chance(4) {
            self.write_queue();
        }
        let _retried = self.engine.maintain(&mut self.wal);
        if !self.random.chance(4) {
            while self.engine.plan().is_some_and(|job| job.run().is_ok()) {}
        }
        disk
    }

    fn write_queue(&mut self) {
        while let Some(command) = self.queue.front().cloned() {
            let entry = Entry {
                id: EntryId {
                    term: Term(1),
                    index: LogIndex(self.last + 1),
                },
                payload: Payload::Command(command.clone()),
            };
            let record = Record::Entries {
                group: GROUP,
                entries: vec![entry],
            };
            if self.wal.append(&Batch::from(vec![record])).is_err() {
                return;
            }
            self.wal.sync().expect("the segment is allocated");
            self.queue.pop_front();
            self.last += 1;
            let mut batch = WriteBatch::new();
            batch.put(format!("k{:08}", self.last), command);
            batch.applied(OriginId(GROUP.0), self.last);
            self.engine.write(&batch).expect("applied");
        }
    }
}

#[test]
fn a_follower_that_has_filled_its_disk_can_drop_its_data() {
    for seed in 0..24 {
        let mut follower = Follower::new(seed);
        let burst_bytes = [TABLE_BYTES / 32, TABLE_BYTES / 4, TABLE_BYTES][seed as usize % 3];

        // Flushes for other reasons must not let more entries in.
        let mut intervals_without_room = 0;
        for interval in 0.. {
            assert!(interval < 5_000, "seed {seed}: the disk does not fill");
            let disk = follower.run_interval(burst_bytes);
            intervals_without_room += u32::from(disk.spare_bytes == 0);
            if intervals_without_room == 100 {
                break;
            }
            if follower.random.chance(10) {
                follower.engine.flush_soon().expect("sealed");
            }
        }

        // An empty snapshot is installed in the same two steps.
        let lsm = follower.engine.lsm();
        let drop_all = Ingest {
            drop: vec![(Bytes::from_static(b"k"), Bytes::from_static(b"l"))],
            ..Ingest::default()
        };
        let dropped = lsm.flush().and_then(|()| lsm.ingest(&drop_all));
        assert!(dropped.is_ok(), "seed {seed}: {dropped:?}");
        lsm.settle().expect("the files are removed");
        let disk = follower.reserve.check(&follower.engine, false);
        assert!(!disk.is_low, "seed {seed}: {disk:?}");
    }
}

fn disk_with(spare_bytes: u64) -> DiskState {
    DiskState {
        reserve_bytes: 128 * MIB,
        grace_bytes: 2 * MIB,
        spare_bytes,
        ..DiskState::default()
    }
}

#[test]
fn a_large_entry_passes_alone_if_it_fits() {
    let mut intake = Intake::default();
    intake.on_check(disk_with(10 * MIB), 0);
    assert!(!intake.admit(11 * MIB));
    assert!(intake.admit(9 * MIB));
    assert!(!intake.admit(1));
    intake.on_check(disk_with(10 * MIB), 9 * MIB);
    assert!(!intake.admit(9 * MIB));
}

#[test]
fn the_grace_is_granted_once_for_each_shortage() {
    let mut intake = Intake::default();
    for _ in 0..2 {
        for is_admitted in [true, true, false, false] {
            intake.on_check(disk_with(0), 0);
            assert_eq!(intake.admit(MIB), is_admitted);
        }
        intake.on_check(disk_with(MIB), 0);
    }
}

#[test]
fn a_snapshot_never_takes_the_room_for_its_installation() {
    // In MiB: received, replaced, spare. Then whether the disk counts as full, and the verdict.
    for (received, replaced, spare, is_out_of_space, is_taken) in [
        (50, None, 200, false, true),
        (50, None, 100, true, false),
        (50, None, 10, false, false),
        (50, Some(40), 100, true, true),
        (50, Some(90), 10, false, false),
        (1, Some(90), 0, true, true),
        (1, Some(0), 0, true, false),
    ] {
        let room = SnapshotRoom {
            received_bytes: received * MIB,
            replaced_bytes: replaced.map(|it| it * MIB),
            spare_bytes: spare * MIB,
            is_out_of_space,
        };
        assert_eq!(room.takes_more(), is_taken, "{room:?}");
    }
}
