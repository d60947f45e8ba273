//! Damage to the last sync, which no frame's watermark covers, is corrected or reported (D5, D7).

use std::path::{Path, PathBuf};

use tinykv_env::{CrashMode, Env, Fault, FileHandle, Prng, SimEnv, SystemError};
use tinykv_raft::GroupId;
use tinykv_wal::{Position, Recovered, Wal};

use crate::limits::{GROUP, birth, entries, open};
use crate::model::Model;
use crate::trace::{DIR, Life};

/// A log whose process has died right after a sync.
struct Stopped {
    life: Life,
    /// The file of the last frame.
    path: PathBuf,
    /// The offsets of the last frame's first byte, and of the end of its payload.
    start: u64,
    end: u64,
}

impl Stopped {
    /// Lives long enough to reuse files, and then syncs an entry of `bytes` bytes.
    fn new(seed: u64, bytes: usize) -> Stopped {
        let mut life = Life::new(seed);
        life.live(150);
        let cut = life.history.last().expect("never empty").truncate_all();
        assert!(life.append_batch(&cut) && life.maintain());
        let group = GroupId(1_000);
        assert!(life.append_batch(&birth(group)) && life.sync());
        assert!(life.append_batch(&entries(group, 1, 1, bytes)) && life.sync());
        let mut wal = life.wal.take().expect("open");
        wal.record_watermark();
        life.env.crash(CrashMode::KeepAll);
        let (path, start, end) = find_frame(&life.env, wal.durable());
        Stopped {
            life,
            path,
            start,
            end,
        }
    }

    /// Returns a copy of the machine after `damage` has changed the last frame's file.
    fn damaged(&self, damage: impl FnOnce(&FileHandle)) -> SimEnv {
        let env = self.life.env.duplicate();
        env.crash(CrashMode::KeepAll);
        let file = env.open(&self.path).expect("open");
        damage(&file);
        file.sync_data().expect("sync");
        env
    }

    fn recover(&self, env: &SimEnv, mode: CrashMode) -> (Model, Recovered) {
        env.crash(mode);
        let opened = Wal::open(env.shared(), Path::new(DIR), self.life.options.clone());
        let (wal, recovered) = opened.expect("open");
        (Model::of(&recovered, &wal.reader()), recovered)
    }

    /// Asserts that the next recovery reports damage, and that the one after it finds that on record.
    fn assert_damaged(&self, env: &SimEnv, mode: CrashMode) {
        for is_first in [true, false] {
            env.crash(mode);
            let opened = Wal::open(env.shared(), Path::new(DIR), self.life.options.clone());
            let (wal, recovered) = opened.expect("open");
            assert_eq!(
                recovered.damaged.is_empty(),
                !is_first,
                "{:?}",
                recovered.damaged
            );
            assert!(recovered.groups.values().all(|group| group.damaged));
            assert!(wal.was_damaged());
        }
    }
}

/// Returns the file, start and unpadded end of the frame that ends at `end`.
fn find_frame(env: &SimEnv, end: Position) -> (PathBuf, u64, u64) {
    for entry in env.list_dir(Path::new(DIR)).expect("list") {
        let (path, mut bytes) = (Path::new(DIR).join(entry.name), vec![0; entry.len as usize]);
        let file = env.open(&path).expect("open");
        file.read_exact_at(&mut bytes, 0).expect("read");
        for header in bytes
            .as_chunks::<64>()
            .0
            .iter()
            .filter(|it| it[4..8] == *b"TKWL")
        {
            let payload = u32::from_le_bytes(header[12..16].try_into().expect("four bytes"));
            let position = u64::from_le_bytes(header[16..24].try_into().expect("eight bytes"));
            let (start, len) = (u64::from(position as u32), 64 + u64::from(payload));
            if position + len.next_multiple_of(64) == end.0 {
                return (path, start, start + len);
            }
        }
    }
    panic!("no frame ends at {end}");
}

fn flip(file: &FileHandle, offset: u64, mask: u8) {
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("read");
    file.write_at(&[byte[0] ^ mask], offset).expect("write");
}

#[test]
fn every_flipped_bit_of_the_last_frame_is_corrected_after_a_power_cut() {
    for (bytes, step, begins_file) in [(40, 1, true), (40, 1, false), (5_000, 61, false)] {
        let mut logs = (0..50).map(|seed| Stopped::new(seed, bytes));
        let stopped = logs
            .find(|it| (it.start == 0) == begins_file)
            .expect("a log");
        let header = stopped.start * 8..(stopped.start + 64) * 8;
        for bit in header
            .clone()
            .chain((header.end..stopped.end * 8).step_by(step))
        {
            let env = stopped.damaged(|file| flip(file, bit / 8, 1 << (bit % 8)));
            // The second power cut shows that the correction is durable.
            for is_first in [true, false] {
                let (found, recovered) = stopped.recover(&env, CrashMode::DropUnsynced);
                assert_eq!(recovered.damaged, vec![], "{bytes} bytes, bit {bit}");
                assert_eq!(
                    recovered.corrected.map(|it| it.offset),
                    is_first.then_some(bit / 8)
                );
                assert_eq!(Some(&found), stopped.life.history.last());
            }
        }
    }
}

#[test]
fn any_damage_to_the_last_frame_is_reported_after_the_death_of_the_process() {
    for seed in 0..40 {
        let mut random = Prng::new(seed);
        let stopped = Stopped::new(seed, random.below(16_000) as usize);
        let at = random.between(stopped.start, stopped.end - 1);
        let zeros = vec![0; (stopped.end - stopped.start) as usize];
        for env in [
            stopped.damaged(|file| flip(file, at, 0xff)),
            stopped.damaged(|file| file.write_at(&zeros, stopped.start).expect("write")),
            stopped.damaged(|file| file.set_len(at).expect("cut")),
        ] {
            stopped.assert_damaged(&env, CrashMode::KeepAll);
        }
    }
}

#[test]
fn a_cut_file_is_reported_after_a_power_cut() {
    let mut cuts = 0;
    for seed in 0..12 {
        let stopped = Stopped::new(seed, 500);
        if stopped.start == 0 {
            // The size is recorded in the frames, so one of them must remain.
            continue;
        }
        for len in [
            stopped.start,
            stopped.start + 100,
            stopped.end,
            (16 << 10) - 1,
        ] {
            let env = stopped.damaged(|file| file.set_len(len).expect("cut"));
            stopped.assert_damaged(&env, CrashMode::DropUnsynced);
            cuts += 1;
        }
    }
    assert!(cuts >= 16, "only {cuts} cuts");
}

#[test]
fn a_longer_file_or_another_segment_size_is_no_damage() {
    let mut stopped = Stopped::new(1, 500);
    let env = stopped.damaged(|file| file.write_at(&[1; 5_000], 16 << 10).expect("write"));
    stopped.life.options.segment_bytes *= 4;
    let (found, recovered) = stopped.recover(&env, CrashMode::KeepAll);
    assert_eq!(recovered.damaged, vec![]);
    assert_eq!(Some(&found), stopped.life.history.last());
}

#[test]
fn a_damaged_watermark_file_is_ignored() {
    let stopped = Stopped::new(1, 500);
    for offset in 0..12 {
        let env = stopped.damaged(|_| {});
        env.flip(&Path::new(DIR).join("WATERMARK"), offset, 0x40)
            .expect("flip");
        assert_eq!(stopped.recover(&env, CrashMode::KeepAll).1.damaged, vec![]);
    }
}

#[test]
fn the_watermark_needs_no_sync_and_is_written_again_after_an_error() {
    let life = Life::new(1);
    let (mut wal, _) = open(&life);
    wal.append(&birth(GROUP)).expect("append");
    wal.sync().expect("sync");
    let (syncs, path) = (life.env.sync_count(), Path::new(DIR).join("WATERMARK"));
    life.env.inject(Fault::nth(SystemError::DiskFull, 1));
    for exists in [false, true] {
        wal.record_watermark();
        assert_eq!(life.env.exists(&path).expect("look"), exists);
    }
    assert_eq!(life.env.sync_count(), syncs);
}
