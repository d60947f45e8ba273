use proptest::prelude::*;

use super::*;

fn read(env: &dyn Env, path: &Path) -> Vec<u8> {
    let file = env.open(path).expect("a file");
    let mut bytes = vec![0; file.len().expect("a length") as usize];
    file.read_exact_at(&mut bytes, 0).expect("read");
    bytes
}

#[test]
fn the_overlay_never_modifies_the_disk() {
    let dir = tempfile::tempdir().expect("a directory");
    let (old, gone, new) = (
        dir.path().join("old"),
        dir.path().join("gone"),
        dir.path().join("new"),
    );
    fs::write(&old, b"as it was").expect("written");
    fs::write(&gone, b"here").expect("written");
    let env = Overlay::new_shared();
    env.open(&old)
        .expect("open")
        .write_at(b"is", 3)
        .expect("written");
    env.remove_file(&gone).expect("removed");
    env.create(&new)
        .expect("created")
        .write_at(b"new", 0)
        .expect("written");
    env.rename(&new, &dir.path().join("renamed"))
        .expect("renamed");
    env.hard_link(&old, &dir.path().join("linked"))
        .expect("linked");
    let names = |env: &dyn Env| -> Vec<(String, u64)> {
        let entries = env.list_dir(dir.path()).expect("listed");
        entries
            .into_iter()
            .map(|entry| (entry.name, entry.len))
            .collect()
    };
    let seen =
        [("linked", 9), ("old", 9), ("renamed", 3)].map(|(name, len)| (name.to_owned(), len));
    assert_eq!(names(&*env), seen);
    assert_eq!(read(&*env, &dir.path().join("linked")), b"as is was");
    assert!(!env.exists(&gone).expect("known"));
    assert_eq!(
        env.create(&old).expect_err("taken").kind(),
        ErrorKind::AlreadyExists
    );
    assert_eq!(
        env.open(&gone).expect_err("removed").kind(),
        ErrorKind::NotFound
    );
    let on_disk = [("gone", 4), ("old", 9)].map(|(name, len)| (name.to_owned(), len));
    assert_eq!(names(&*OsEnv::shared()), on_disk);
    assert_eq!(fs::read(&old).expect("read"), b"as it was");
}

#[test]
fn a_directory_in_use_is_not_locked_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let env = Overlay::new_shared();
    drop(env.lock_dir(dir.path()).expect("never used"));
    let lock = OsEnv::shared().lock_dir(dir.path()).expect("free");
    let refused = env.lock_dir(dir.path()).expect_err("in use");
    assert_eq!(refused.kind(), ErrorKind::WouldBlock);
    drop(lock);
    env.lock_dir(dir.path()).expect("free again");
}

#[derive(Clone, Debug)]
enum Change {
    Write(usize, Vec<u8>),
    SetLen(usize),
}

fn any_change() -> impl Strategy<Value = Change> {
    let bytes = (0..3u8, 1..9_000usize).prop_map(|(byte, len)| vec![byte; len]);
    prop_oneof![
        4 => (0..20_000usize, bytes).prop_map(|(at, bytes)| Change::Write(at, bytes)),
        1 => (0..20_000usize).prop_map(Change::SetLen),
    ]
}

proptest! {
    #[test]
    fn a_file_reads_as_it_was_written(
        base in 0..15_000usize,
        changes in proptest::collection::vec(any_change(), 0..12),
        from in 0..20_000u64,
    ) {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("file");
        let mut expected = vec![7; base];
        fs::write(&path, &expected).expect("written");
        let env = Overlay::new_shared();
        let file = env.open(&path).expect("open");
        for change in changes {
            match change {
                Change::Write(at, bytes) => {
                    file.write_at(&bytes, at as u64).expect("written");
                    let end = at + bytes.len();
                    expected.resize(expected.len().max(end), 0);
                    expected[at..end].copy_from_slice(&bytes);
                }
                Change::SetLen(len) => {
                    file.set_len(len as u64).expect("cut");
                    expected.resize(len, 0);
                }
            }
        }
        prop_assert_eq!(read(&*env, &path), &expected[..]);
        let mut rest = vec![0; 30_000];
        let count = file.read_at(&mut rest, from).expect("read");
        prop_assert_eq!(&rest[..count], expected.get(from as usize..).unwrap_or(&[]));
    }
}
