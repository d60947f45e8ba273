//! Directories as people name them, on a real disk: a name alone, with a slash at its end, below
//! others that are not there yet.

use std::path::Path;
use std::process::Command;

use tinykv_engine::{Durability, ErrorKind, Standalone, StandaloneOptions};
use tinykv_env::OsEnv;

/// Set in the process that has a current directory of its own.
const INSIDE: &str = "TINYKV_TEST_INSIDE";

fn open(dir: &str) -> Standalone {
    let opened = Standalone::open(OsEnv::shared(), Path::new(dir), StandaloneOptions::small());
    opened.unwrap_or_else(|error| panic!("{dir}: {error}"))
}

#[test]
fn relative_paths_work_for_stores_and_checkpoints() {
    if std::env::var_os(INSIDE).is_none() {
        let dir = tempfile::tempdir().expect("a directory");
        let this = std::env::current_exe().expect("this program");
        let ran = Command::new(this)
            .args([
                "--exact",
                "paths::relative_paths_work_for_stores_and_checkpoints",
            ])
            .env(INSIDE, "1")
            .current_dir(dir.path())
            .output()
            .expect("runs");
        let told = String::from_utf8_lossy(&ran.stdout);
        assert!(ran.status.success() && told.contains("1 passed"), "{told}");
        return;
    }
    for (name, copy) in [
        ("db", "copy"),
        ("./db2", "./copy2"),
        ("db3/", "copy3/"),
        ("a/b/db", "c/d/copy"),
    ] {
        let store = open(name);
        store.put("key", name, Durability::Synced).expect("put");
        store.checkpoint(Path::new(copy)).expect(copy);
        drop(store);
        for dir in [name, copy] {
            let value = open(dir).get(b"key").expect("get");
            assert_eq!(value.as_deref(), Some(name.as_bytes()), "{dir}");
        }
    }
}

#[test]
fn a_path_without_a_name_is_refused() {
    let empty = Standalone::open(OsEnv::shared(), Path::new(""), StandaloneOptions::small());
    let error = empty.expect_err("no path");
    assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
    assert_eq!(format!("{error:?}"), error.to_string(), "as main prints it");
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path().to_str().expect("a plain name"));
    for copy in ["", "nowhere/.."] {
        let error = store.checkpoint(Path::new(copy)).expect_err(copy);
        assert_eq!(error.kind(), ErrorKind::Refused, "{copy}: {error}");
    }
}
