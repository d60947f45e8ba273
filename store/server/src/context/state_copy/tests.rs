use std::path::Path;

use tinykv_env::{CrashMode, SimEnv};
use tinykv_process::identity::write_checked;
use tinykv_proto::pdpb::{StateCopy, StateRow};

use super::*;

fn open(env: &SimEnv) -> StateCopyFile {
    StateCopyFile::open(&MetadataFiles::new(env.shared(), Path::new("")))
}

fn response(timestamp_bound_ms: u64, generation: Option<u64>) -> StoreHeartbeatResponse {
    let rows = vec![StateRow {
        key: "?".into(),
        value: (0..=u8::MAX).collect(),
    }];
    StoreHeartbeatResponse {
        timestamp_bound_ms,
        state_copy: generation.map(|generation| StateCopy {
            generation,
            revision: 7,
            rows,
            leadership: 3,
        }),
        ..StoreHeartbeatResponse::default()
    }
}

#[test]
fn the_copy_and_the_fence_survive_a_power_loss() {
    let (env, first) = (SimEnv::new(1), response(50_000, Some(0)));
    let file = open(&env);
    assert!(file.on_response(&first));
    assert!(file.raise_generation(2) && !file.raise_generation(2));
    file.on_response(&response(50_000, Some(1)));
    file.save().expect("written");
    env.advance(Duration::from_mins(1));
    assert_eq!(file.report().timestamp_bound_ms, 110_000);

    env.crash(CrashMode::DropUnsynced);
    let report = open(&env).report();
    assert_eq!((report.generation, report.copy), (2, first.state_copy));
    assert!(report.uses_wall_clock && report.timestamp_bound_ms >= 110_000);
}

#[test]
fn only_a_change_or_a_failed_write_causes_a_write() {
    let env = SimEnv::new(1);
    let file = open(&env);
    assert!(!file.on_response(&response(50_000, None)), "no copy yet");
    assert!(file.on_response(&response(50_000, Some(0))));
    assert!(!file.on_response(&response(50_000, None)), "under way");
    env.set_capacity(Some(0));
    file.save().expect_err("the disk is full");
    env.set_capacity(None);
    assert!(file.on_response(&response(50_000, None)));
    file.save().expect("written");
    env.advance(Duration::from_mins(1));
    assert!(!file.on_response(&response(112_000, None)));
    assert!(file.on_response(&response(120_000, None)), "a jump");
}

#[test]
fn an_older_copy_does_not_replace_a_newer_one() {
    let (file, mut older) = (open(&SimEnv::new(1)), response(50_000, Some(0)));
    file.on_response(&older);
    older.state_copy.as_mut().expect("a copy").revision -= 1;
    file.on_response(&older);
    assert_eq!(file.mark().revision, 7);
}

#[test]
fn an_unfinished_replacement_survives_a_restart() {
    let env = SimEnv::new(1);
    for replicas_to_replace in [3, 0] {
        let file = open(&env);
        assert!(file.on_response(&StoreHeartbeatResponse {
            replicas_to_replace,
            ..response(50_000, None)
        }));
        file.save().expect("written");
        assert_eq!(open(&env).replicas_to_replace(), replicas_to_replace);
    }
}

#[test]
fn a_damaged_file_counts_as_missing() {
    let env = SimEnv::new(1);
    for text in ["0", "zz", "ff", "aé0"] {
        write_checked(&env, Path::new(""), STATE_COPY_FILE, text).expect("written");
        assert_eq!(open(&env).mark().revision, 0);
    }
}
