//! Tests of new, existing, foreign and damaged data directories.

use std::fs;

use tinykv_env::{Call, Fault, OsEnv, SimEnv, SystemError};

use super::*;

fn open(path: &Path, role: Role) -> Result<DataDir, String> {
    DataDir::open(OsEnv::shared(), path, role).map_err(|failure| {
        assert_eq!(failure.exit_code(), 3, "{failure}");
        failure.to_string()
    })
}

fn established(path: &Path) -> Identity {
    let mut dir = open(path, Role::Store).expect("a new directory");
    dir.establish(7, 11).expect("establish")
}

#[test]
fn each_start_raises_the_start_number_and_nothing_else() {
    let temp = tempfile::tempdir().expect("temp dir");
    let path = temp.path().join("deep/data");
    let first = established(&path);
    assert_eq!(
        (first.cluster_id, first.member_id, first.start_number),
        (7, 11, 1)
    );
    for start_number in 2..5 {
        let dir = open(&path, Role::Store).expect("our own directory");
        assert_eq!(
            dir.identity(),
            Some(Identity {
                start_number,
                ..first
            })
        );
    }
}

#[test]
fn a_wiped_directory_gets_another_incarnation() {
    let temp = tempfile::tempdir().expect("temp dir");
    let first = established(&temp.path().join("a"));
    let second = established(&temp.path().join("b"));
    assert_ne!(first.incarnation, second.incarnation);
}

#[test]
fn a_crash_before_the_rename_leaves_a_directory_that_can_be_set_up() {
    let temp = tempfile::tempdir().expect("temp dir");
    fs::write(temp.path().join("IDENTITY.new"), "half").expect("write");
    assert_eq!(established(temp.path()).start_number, 1);
}

#[test]
fn foreign_used_newer_and_damaged_directories_are_refused() {
    let temp = tempfile::tempdir().expect("temp dir");
    let foreign = temp.path().join("foreign");
    fs::create_dir(&foreign).expect("mkdir");
    fs::write(foreign.join("thesis.tex"), "").expect("write");
    let refusal = open(&foreign, Role::Store).expect_err("foreign");
    assert!(
        refusal.contains("it holds `thesis.tex` but no identity; give an empty directory"),
        "{refusal}"
    );

    let path = temp.path().join("ours");
    established(&path);
    let held = open(&path, Role::Store).expect("ours");
    let refusal = open(&path, Role::Store).expect_err("in use");
    assert!(
        refusal.ends_with("is in use by another process"),
        "{refusal}"
    );
    drop(held);
    let refusal = open(&path, Role::Placement).expect_err("another role");
    assert!(
        refusal.contains("belongs to a store, not to a placement member: give"),
        "{refusal}"
    );

    let newer = CLUSTER_VERSION_MAX + 1;
    let body = format!("{{\"format\": {newer}, \"identity\": \"unheard of\"}}");
    let newer = format!("{body}\n{}\n", files::checksum_line(&body));
    fs::write(path.join(IDENTITY), newer).expect("write");
    let refusal = open(&path, Role::Store).expect_err("newer");
    assert!(
        refusal.contains("was written by a newer version (format"),
        "{refusal}"
    );

    for broken in [&b""[..], b"\n\n", b"\xff\xfe", b"{}\ncrc32c 00000000\n"] {
        fs::write(path.join(IDENTITY), broken).expect("write");
        let refusal = open(&path, Role::Store).expect_err("damaged");
        assert!(
            refusal.contains("is damaged: its checksum is wrong; mount the right volume"),
            "{refusal}"
        );
    }
}

#[test]
fn the_marker_of_a_failed_sync_is_seen_at_the_next_start() {
    let temp = tempfile::tempdir().expect("temp dir");
    established(temp.path());
    leave_marker(&OsEnv, temp.path(), "wal/0001: Input/output error").expect("marker");
    let dir = open(temp.path(), Role::Store).expect("ours");
    assert_eq!(
        dir.failed_sync_marker(),
        Some("wal/0001: Input/output error")
    );
}

#[test]
fn a_file_system_without_links_or_locks_is_refused_with_the_reason() {
    for (call, need) in [
        (&[Call::Link], "with hard links"),
        (&[Call::Lock], "with file locks"),
    ] {
        let env = SimEnv::new(1);
        env.inject(Fault::from_nth(SystemError::Unsupported, 1).at(call));
        let refused = DataDir::open(env.shared(), Path::new("data"), Role::Store);
        let failure = refused.expect_err("it cannot work there");
        assert_eq!(failure.exit_code(), 2, "{failure}");
        assert!(failure.to_string().contains(need), "{failure}");
    }
}

#[test]
fn a_file_or_a_read_only_directory_is_refused_with_the_reason() {
    let temp = tempfile::tempdir().expect("temp dir");
    let file = temp.path().join("file");
    fs::write(&file, "").expect("write");
    for path in [file.clone(), file.join("data")] {
        let refusal = open(&path, Role::Store).expect_err("a file");
        assert!(refusal.contains("is, or lies below, a file"), "{refusal}");
    }
    // Root may write everywhere, so the error is made up.
    let denied = unusable_directory(&file, &io::ErrorKind::PermissionDenied.into());
    let sentence = "cannot be written by this process (permission denied)";
    assert!(denied.to_string().ends_with(sentence), "{denied}");
}

#[test]
fn the_marker_of_a_failed_sync_needs_no_descriptor() {
    let env = SimEnv::new(1);
    let mut dir = DataDir::open(env.shared(), Path::new("data"), Role::Store).expect("new");
    dir.establish(7, 11).expect("establish");
    drop(dir);
    env.inject(Fault::from_nth(SystemError::ProcessDescriptors, 1));
    leave_marker(&env, Path::new("data"), "broken").expect_err("the directory is not synced");
    env.clear_faults();
    let dir = DataDir::open(env.shared(), Path::new("data"), Role::Store).expect("ours");
    assert!(dir.failed_sync_marker().is_some());
}

#[test]
fn a_process_that_stopped_before_it_had_an_identity_starts_again() {
    let temp = tempfile::tempdir().expect("temp dir");
    for name in ["audit.log", "MEMBERS"] {
        std::fs::write(temp.path().join(name), "").expect("written");
    }
    let dir = DataDir::open(tinykv_env::OsEnv::shared(), temp.path(), Role::Placement);
    assert_eq!(dir.expect("accepted").identity(), None);
}
