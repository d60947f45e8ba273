//! Full disks, failed syncs, full logs, bad options: one typed answer each, and nothing half done
//! (D4, D8).

use std::assert_matches;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tinykv_env::{Call, CrashMode, DirEntry, Env, Fault, SystemError};
use tinykv_raft::{Entry, EntryId, GroupId, HardState, LogIndex, Payload, Term};
use tinykv_wal::{Batch, Position, ReadError, Record, Wal, WalError, WalOptions};

use crate::trace::{DIR, Life, small_options};

pub(crate) const GROUP: GroupId = GroupId(9);

pub(crate) fn birth(group: GroupId) -> Batch {
    Batch::from(vec![Record::Birth {
        group,
        birth: Bytes::from_static(b"birth"),
        hard_state: HardState::default(),
        truncated: EntryId::default(),
    }])
}

fn entry(index: u64, bytes: usize) -> Entry {
    Entry {
        id: EntryId {
            term: Term(1),
            index: LogIndex(index),
        },
        payload: Payload::Command(Bytes::from(vec![7; bytes])),
    }
}

pub(crate) fn entries(group: GroupId, first: u64, count: u64, bytes: usize) -> Batch {
    Batch::from(vec![Record::Entries {
        group,
        entries: (first..first + count).map(|i| entry(i, bytes)).collect(),
    }])
}

pub(crate) fn open(life: &Life) -> (Wal, tinykv_wal::Recovered) {
    Wal::open(life.env.shared(), Path::new(DIR), life.options.clone()).expect("open")
}

/// Appends an entry like [`entry`]'s with `append_command`.
fn append_command(wal: &mut Wal, index: u64, bytes: usize) -> Result<Position, WalError> {
    let command = |out: &mut Vec<u8>| out.resize(out.len() + bytes, 7);
    wal.append_command(GROUP, entry(index, 0).id, bytes, &command)
}

#[test]
fn appending_a_command_equals_appending_a_one_entry_batch() {
    let written = |append: fn(&mut Wal, u64, usize) -> Result<Position, WalError>| {
        let life = Life::new(1);
        let (mut wal, _) = open(&life);
        wal.append(&birth(GROUP)).expect("append");
        for index in (1..150).chain(140..200) {
            append(&mut wal, index, index as usize - 1).expect("append");
        }
        let refused = append(&mut wal, 200, 1 << 20).expect_err("too large");
        wal.sync().expect("sync");
        let read = |file: DirEntry| {
            let mut bytes = vec![0; file.len as usize];
            let opened = life.env.open(&Path::new(DIR).join(file.name));
            let read = opened.and_then(|file| file.read_exact_at(&mut bytes, 0));
            read.expect("read");
            bytes
        };
        let files = life.env.list_dir(Path::new(DIR)).expect("list");
        let files = Vec::from_iter(files.into_iter().map(read));
        (refused.to_string(), wal.reader().extent(GROUP), files)
    };
    let by_batches = written(|wal, index, bytes| wal.append(&entries(GROUP, index, 1, bytes)));
    assert!(written(append_command) == by_batches);
}

#[test]
#[should_panic(expected = "do not follow a log")]
fn appending_a_command_after_a_gap_panics() {
    let (mut wal, _) = open(&Life::new(1));
    wal.append(&birth(GROUP)).expect("append");
    append_command(&mut wal, 2, 10).expect("it panics first");
}

#[test]
fn a_failed_sync_is_fatal_and_marks_the_directory() {
    let mut probe = Life::new(1);
    probe.live(40);
    let syncs = probe.env.sync_count();
    let mut marked = 0;
    for n in 1..=syncs {
        let life = Life::new(1);
        life.env.break_promise_from(life.env.sync_count() + n);
        let opened = Wal::open(life.env.shared(), Path::new(DIR), life.options.clone());
        let (mut wal, _) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                let io = matches!(error, WalError::Failed(_) | WalError::Io(_));
                assert!(io, "sync {n}: {error}");
                continue;
            }
        };
        wal.append(&birth(GROUP)).expect("append");
        let mut failed = None;
        for index in 1..200 {
            let result = wal
                .append(&entries(GROUP, index, 1, 300))
                .and_then(|_| wal.sync())
                .and_then(|_| wal.maintain());
            if let Err(error) = result {
                failed = Some(error);
                break;
            }
        }
        let Some(error) = failed else { continue };
        assert_matches!(error, WalError::Failed(_), "sync {n}: {error}");
        assert!(wal.is_failed());
        for result in [
            wal.append(&birth(GroupId(3))).map(|_| ()),
            wal.sync().map(|_| ()),
            wal.maintain().map(|_| ()),
        ] {
            let again = result.expect_err("the writer refuses everything");
            assert_matches!(again, WalError::Failed(_), "{again}");
        }
        drop(wal);
        life.env.crash(CrashMode::DropUnsynced);
        let (wal, recovered) = open(&life);
        for group in recovered.groups.values() {
            assert!(group.damaged, "sync {n}: a fsync failed, so nobody votes");
            marked += 1;
        }
        drop(wal);
        life.env.crash(CrashMode::DropUnsynced);
        let (_, recovered) = open(&life);
        assert_eq!(recovered.damaged, vec![], "it is on record");
        assert!(recovered.groups.values().all(|group| group.damaged));
    }
    assert!(marked > 5, "only {marked} groups were marked");
}

#[test]
fn failed_creation_of_a_spare_segment_is_retried() {
    let calls: [&[Call]; 5] = [
        &[Call::Create],
        &[Call::SyncDir],
        &[Call::SetLen],
        &[Call::Write],
        &[Call::Sync],
    ];
    for at in calls {
        let life = Life::new(11);
        let (mut wal, _) = open(&life);
        wal.append(&birth(GROUP)).expect("append");
        let files = wal.status().files;
        // The log itself was written to just now, so it is not synced here.
        life.env.inject(Fault::nth(SystemError::Io, 1).at(at));
        let maintenance = wal.maintain().expect("nothing is final");
        assert!(maintenance.postponed.is_some(), "{at:?}");
        assert!(!wal.is_failed());
        let maintenance = wal.maintain().expect("it passes");
        assert_eq!(maintenance.postponed, None, "{at:?}");
        assert_eq!(wal.status().files, files + 1, "{at:?}");
        let marker = Path::new(DIR).join("FSYNC_FAILED");
        assert!(!life.env.exists(&marker).expect("exists"));
    }
}

/// The page of the tombstone never reached the disk, and the cache that says otherwise goes with the power.
#[test]
fn a_tombstone_recovered_after_a_failed_sync_stays_durable() {
    let life = Life::new(3);
    let (mut wal, _) = open(&life);
    wal.append(&birth(GROUP)).expect("append");
    wal.append(&entries(GROUP, 1, 5, 300)).expect("append");
    wal.sync().expect("sync");
    wal.append(&Batch::from(vec![Record::Tombstone {
        group: GROUP,
        payload: Bytes::from_static(b"tombstone"),
    }]))
    .expect("append");
    life.env.fail_sync_at(life.env.sync_count() + 1);
    wal.sync().expect_err("it fails");
    drop(wal);
    life.env.crash(CrashMode::KeepAll);
    for _ in 0..2 {
        let (wal, recovered) = open(&life);
        assert_eq!(recovered.groups.keys().next(), None);
        assert_eq!(recovered.tombstones[&GROUP], "tombstone");
        drop(wal);
        life.env.crash(CrashMode::DropUnsynced);
    }
}

#[test]
fn a_full_disk_is_reported_before_writing_and_is_recoverable() {
    let life = Life::new(2);
    let (mut wal, _) = open(&life);
    wal.append(&birth(GROUP)).expect("append");
    wal.maintain().expect("reserve");
    life.env.set_capacity(Some(0));
    let mut index = 1;
    let full = loop {
        match wal.append(&entries(GROUP, index, 1, 1000)) {
            Ok(_) => index += 1,
            Err(error) => break error,
        }
    };
    wal.sync().expect("what was reserved is there");
    assert_matches!(full, WalError::DiskFull(_), "{full}");
    assert!(index > 20, "the reserved segment was used: {index}");
    assert!(
        wal.maintain()
            .expect("no error of the maintenance")
            .low_on_space
    );
    let reader = wal.reader();
    let last = reader.extent(GROUP).expect("there").last.index;
    assert_eq!(last, LogIndex(index - 1), "nothing of it was written");
    reader
        .entries(GROUP, LogIndex(1), last, 10_000)
        .expect("reads go on");

    life.env.set_capacity(None);
    wal.append(&entries(GROUP, index, 1, 1000))
        .expect("space came back by itself");
    wal.sync().expect("sync");
    drop(wal);
    life.env.crash(CrashMode::DropUnsynced);
    let (_, recovered) = open(&life);
    assert_eq!(recovered.groups[&GROUP].last.index, LogIndex(index));
}

#[test]
fn a_full_log_accepts_the_end_of_an_installation() {
    let life = Life::new(3);
    let (mut wal, _) = open(&life);
    let (group, snapshot) = (GroupId(10), entry(5, 0).id);
    let payload = Bytes::from(vec![1; 3500]);
    let installing = Record::Installing {
        group,
        snapshot,
        payload: payload.clone(),
    };
    for batch in [birth(GROUP), birth(group), Batch::from(vec![installing])] {
        wal.append(&batch).expect("append");
    }
    let full = (1..1_000).find_map(|index| wal.append(&entries(GROUP, index, 1, 3000)).err());
    assert_matches!(full, Some(WalError::Full { .. }));

    // The record is larger than the refused entry.
    let installed = Record::Installed {
        group,
        snapshot,
        payload,
    };
    wal.append(&Batch::from(vec![installed]))
        .expect("it may use the reserved segments");
}

#[test]
fn a_full_log_is_freed_by_a_truncation() {
    let life = Life::new(3);
    let (mut wal, _) = open(&life);
    wal.append(&birth(GROUP)).expect("append");
    let mut index = 0;
    let full = loop {
        match wal.append(&entries(GROUP, index + 1, 1, 3000)) {
            Ok(_) => index += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(
        full.to_string(),
        "the log is full: all 10 segments are in use"
    );
    assert!(wal.status().files <= 10);
    let pinned = wal.maintain().expect("maintain").pinned;
    assert_eq!(pinned.len(), 1);
    assert_eq!(pinned[0].0, GROUP);
    wal.append(&Batch::from(vec![Record::Truncated {
        group: GROUP,
        upto: entry(index, 0).id,
    }]))
    .expect("a truncation is never refused");
    assert!(wal.maintain().expect("maintain").recycled > 5);
    wal.append(&entries(GROUP, index + 1, 1, 3000))
        .expect("there is room");
    let error = wal
        .reader()
        .entries(GROUP, LogIndex(1), LogIndex(2), 100)
        .expect_err("cut off");
    assert_matches!(error, ReadError::Truncated { .. }, "{error}");
}

#[test]
fn an_idle_log_and_one_on_a_short_disk_return_their_space() {
    for is_idle in [true, false] {
        let life = Life::new(3);
        let (mut wal, _) = open(&life);
        wal.append(&birth(GROUP)).expect("append");
        let appended = (1..).take_while(|it| wal.append(&entries(GROUP, *it, 1, 3000)).is_ok());
        let last = appended.count() as u64;
        let upto = entry(last, 0).id;
        let truncated = Record::Truncated { group: GROUP, upto };
        wal.append(&Batch::from(vec![truncated])).expect("append");
        let segments = |wal: &mut Wal| {
            for _ in 0..20 {
                wal.maintain().expect("maintain");
            }
            let files = life.env.list_dir(Path::new(DIR)).expect("list");
            let bytes: u64 = files.iter().map(|it| it.len).sum();
            assert_eq!(bytes >> 14, wal.reader().file_bytes() >> 14);
            bytes >> 14
        };
        assert!(segments(&mut wal) >= 8);
        if is_idle {
            life.env.advance(Duration::from_secs(120));
        } else {
            wal.set_short_of_space(true);
        }
        assert!(segments(&mut wal) <= 4);

        // The emptied files are no damage, and are filled again when they are needed.
        drop(wal);
        let (mut wal, _) = open(&life);
        for index in 1..25 {
            wal.append(&entries(GROUP, last + index, 1, 3000))
                .expect("append");
        }
    }
}

#[test]
fn every_batch_fits_once_pinning_groups_are_truncated() {
    // Entries of about half a segment take as many segments after they were copied as before.
    let sizes = (500..12_000)
        .step_by(1_500)
        .chain((8_000..8_200).step_by(20));
    for (bytes, count) in sizes.flat_map(|bytes| [1, 4, 30].map(|count| (bytes, count))) {
        let life = Life::new(5);
        let (mut wal, _) = open(&life);
        wal.append(&birth(GROUP)).expect("append");
        for number in 0..20 {
            let batch = entries(GROUP, 1 + number * count, count, bytes);
            let is_written = (0..100).any(|_| {
                if wal.append(&batch).is_ok() {
                    return true;
                }
                for (group, index) in wal.maintain().expect("maintain").pinned {
                    let upto = entry(index.0, 0).id;
                    let cut = Batch::from(vec![Record::Truncated { group, upto }]);
                    wal.append(&cut).expect("a truncation is never refused");
                }
                false
            });
            assert!(is_written, "batch {number} of {count} × {bytes} bytes");
        }
    }
}

#[test]
fn an_idle_group_does_not_pin_old_segments() {
    let life = Life::new(4);
    let (mut wal, _) = open(&life);
    let idle = GroupId(1);
    wal.append(&birth(idle)).expect("append");
    wal.append(&entries(idle, 1, 3, 100)).expect("append");
    wal.append(&birth(GROUP)).expect("append");
    for index in 1..2000 {
        wal.append(&entries(GROUP, index, 1, 500)).expect("append");
        if index % 10 == 0 {
            wal.append(&Batch::from(vec![Record::Truncated {
                group: GROUP,
                upto: entry(index, 0).id,
            }]))
            .expect("append");
            wal.sync().expect("sync");
            wal.maintain().expect("maintain");
        }
    }
    let status = wal.status();
    assert!(status.files <= 6, "{status:?}");
    drop(wal);
    life.env.crash(CrashMode::DropUnsynced);
    let (wal, recovered) = open(&life);
    assert_eq!(recovered.groups[&idle].birth, Bytes::from_static(b"birth"));
    let kept = wal
        .reader()
        .entries(idle, LogIndex(1), LogIndex(3), 10_000)
        .expect("copied forward");
    assert_eq!(kept, (1..=3).map(|i| entry(i, 100)).collect::<Vec<_>>());
}

#[test]
fn a_group_that_cannot_commit_does_not_fill_the_shared_log() {
    let life = Life::new(10);
    let (mut wal, _) = open(&life);
    let stuck = GroupId(1);
    wal.append(&birth(stuck)).expect("append");
    wal.append(&entries(stuck, 1, 4, 2500)).expect("append");
    wal.append(&birth(GROUP)).expect("append");
    for index in 1..1000 {
        wal.append(&entries(GROUP, index, 1, 500)).expect("append");
        if index % 10 == 0 {
            wal.append(&Batch::from(vec![Record::Truncated {
                group: GROUP,
                upto: entry(index, 0).id,
            }]))
            .expect("append");
            wal.maintain().expect("maintain");
        }
    }
    let kept = wal
        .reader()
        .entries(stuck, LogIndex(1), LogIndex(4), 100_000)
        .expect("copied forward");
    assert_eq!(kept, (1..=4).map(|i| entry(i, 2500)).collect::<Vec<_>>());
}

#[test]
fn a_reader_keeps_its_segment() {
    // A recycled file is overwritten, so its readers must finish first. This test alternates reads
    // and recycling, and checks that every read returns the right entry.
    let life = Life::new(5);
    let (mut wal, _) = open(&life);
    wal.append(&birth(GROUP)).expect("append");
    let reader = wal.reader();
    let mut from = 1;
    for index in 1..600u64 {
        wal.append(&entries(GROUP, index, 1, 400)).expect("append");
        if index % 20 == 0 {
            let read = reader
                .entries(GROUP, LogIndex(from), LogIndex(index), usize::MAX)
                .expect("readable");
            assert_eq!(read.len() as u64, index - from + 1);
            from = index + 1;
            wal.append(&Batch::from(vec![Record::Truncated {
                group: GROUP,
                upto: entry(index, 0).id,
            }]))
            .expect("append");
            wal.maintain().expect("maintain");
        }
    }
}

#[test]
fn large_batches_are_split_and_oversized_entries_refused() {
    let life = Life::new(6);
    let (mut wal, _) = open(&life);
    wal.append(&birth(GROUP)).expect("append");
    let before = wal.status().end;
    let error = wal
        .append(&entries(GROUP, 1, 1, 20_000))
        .expect_err("larger than a segment");
    let WalError::TooLarge { bytes, bytes_max } = error else {
        panic!("{error}");
    };
    assert!(bytes > 20_000 && bytes_max == wal.record_bytes_max());
    assert_eq!(wal.status().end, before, "nothing was written");

    let two = Batch::from(
        (0..2)
            .flat_map(|i| entries(GROUP, 1 + 3 * i, 3, 4000).records)
            .collect::<Vec<_>>(),
    );
    wal.append(&two).expect("a batch may span segments");
    let many = entries(GROUP, 7, 100, 500);
    assert!(100 * 500 > wal.record_bytes_max());
    wal.append(&many).expect("a run of entries may, too");
    wal.sync().expect("sync");
    drop(wal);
    life.env.crash(CrashMode::DropUnsynced);
    let (wal, recovered) = open(&life);
    assert_eq!(recovered.groups[&GROUP].last.index, LogIndex(106));
    let read = wal
        .reader()
        .entries(GROUP, LogIndex(2), LogIndex(6), 9000)
        .expect("readable");
    assert_eq!(read.len(), 2, "cut by bytes");
    let one = wal
        .reader()
        .entries(GROUP, LogIndex(2), LogIndex(6), 1)
        .expect("readable");
    assert_eq!(one.len(), 1, "never empty");
}

#[test]
fn invalid_options_are_refused_with_an_explanation() {
    let life = Life::new(7);
    let cases = [
        (
            WalOptions {
                segment_bytes: 5000,
                ..small_options()
            },
            "segment_bytes",
        ),
        (
            WalOptions {
                segments_target: 1,
                ..small_options()
            },
            "segments_target",
        ),
        (
            WalOptions {
                segments_max: 4,
                ..small_options()
            },
            "segments_max",
        ),
    ];
    for (options, name) in cases {
        let error = Wal::open(life.env.shared(), Path::new(DIR), options).expect_err("refused");
        assert_matches!(error, WalError::InvalidOptions(_));
        assert!(error.to_string().contains(name), "{error}");
    }
    assert!(!life.env.exists(Path::new(DIR)).expect("exists"));
}

#[test]
fn a_log_may_be_reopened_with_another_segment_size() {
    let mut life = Life::new(8);
    for segment_bytes in [16 << 10, 32 << 10, 16 << 10, 64 << 10] {
        life.options.segment_bytes = segment_bytes;
        assert!(life.open());
        for _ in 0..30 {
            assert!(life.append() && life.sync() && life.maintain());
        }
        life.wal = None;
        life.env.crash(CrashMode::DropUnsynced);
    }
    assert!(life.open());
}

#[test]
#[should_panic(expected = "do not follow a log")]
fn appending_entries_after_a_gap_panics() {
    let life = Life::new(9);
    let (mut wal, _) = open(&life);
    wal.append(&birth(GROUP)).expect("append");
    let _ = wal.append(&entries(GROUP, 2, 1, 10));
}

/// Writes `batches` to segments of 128 KiB, and then recycles the whole log twice with segments of 16 KiB. The
/// machine stops at each I/O of that in turn.
fn recycle_with_smaller_segments(batches: &[Batch]) {
    const BUSY: GroupId = GroupId(10);
    let mut first = Life::new(10);
    first.options.segment_bytes = 128 << 10;
    assert!(first.open());
    for batch in batches.iter().chain([&birth(BUSY)]) {
        assert!(first.append_batch(batch) && first.sync());
    }
    first.wal = None;
    first.options = small_options();
    for (steps, mode) in (0..).zip(CrashMode::ALL.into_iter().cycle()) {
        let mut life = first.fork(first.env.duplicate());
        life.env.crash(mode);
        life.crash_at(life.env.io_count() + steps);
        let has_ended = life.open()
            && (1..=12).all(|index| {
                let upto = entry(index, 0).id;
                let truncated = Batch::from(vec![Record::Truncated { group: BUSY, upto }]);
                life.append_batch(&entries(BUSY, index, 1, 9_000))
                    && life.append_batch(&truncated)
                    && life.sync()
                    && life.maintain()
            });
        life.wal = None;
        life.env.crash(mode);
        assert!(life.fork(life.env.clone()).open());
        if has_ended {
            return assert!(life.recycled > 8, "{}", life.recycled);
        }
    }
}

#[test]
fn an_entry_larger_than_a_segment_is_copied_forward() {
    recycle_with_smaller_segments(&[birth(GROUP), entries(GROUP, 1, 1, 20_000)]);
}

#[test]
fn a_state_larger_than_a_segment_is_copied_forward() {
    let (group, payload) = (GROUP, Bytes::from(vec![7; 10_000]));
    let installing = |index| Record::Installing {
        group,
        snapshot: entry(index, 0).id,
        payload: payload.clone(),
    };
    let installed = Record::Installed {
        group,
        snapshot: entry(5, 0).id,
        payload: payload.clone(),
    };
    let records = vec![installing(5), installed, installing(9)];
    recycle_with_smaller_segments(&[birth(GROUP), Batch::from(records)]);
}
