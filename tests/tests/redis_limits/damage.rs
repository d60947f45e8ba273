//! `DEL` and `UNLINK` remove a large value that is damaged on the only replica.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;

use tinykv_env::Prng;
use tinykv_harness::Node;
use tinykv_harness::resp::{Answer, command};

use super::store::Store;

/// The length of each value. It is stored beside the tree.
const VALUE_BYTES: usize = 30_000;

/// The number of a value's leading bytes by which it is found in a file.
const MARK_BYTES: usize = 32;

/// Maximum number of further values that are written until the first ones are flushed.
const FILLERS_MAX: usize = 5_000;

#[test]
fn del_and_unlink_remove_damaged_values() {
    let (store, mut random) = (Store::start(), Prng::new(1));
    let mut client = store.connect();
    let mut set = |key: &str| {
        let mut value = vec![0; VALUE_BYTES];
        random.fill(&mut value);
        client
            .send(&command(&[b"SET", key.as_bytes(), &value]))
            .expect("it is open");
        assert_eq!(client.read().expect("a reply"), Answer::ok());
        value
    };
    let mut intact = Vec::from(["first", "second"].map(&mut set));
    for number in 0..FILLERS_MAX {
        set(&format!("filler:{}", number % 10));
        if number % 200 == 199 {
            intact.retain(|value| !damage(&store, &value[100..][..MARK_BYTES]));
        }
        if intact.is_empty() {
            break;
        }
    }
    for key in ["first", "second"] {
        let failed = store.cluster.ctl(&["get", key, "--timeout", "2"]);
        assert!(!failed.status.success(), "{key} is still readable");
    }

    let mut ask = |words: &[&str]| client.call(words).expect("a reply");
    assert_eq!(ask(&["DEL", "first"]), Answer::Integer(1));
    assert_eq!(
        ask(&["UNLINK", "second", "second", "filler:0", "missing"]),
        Answer::Integer(2)
    );
    assert_eq!(
        ask(&["MGET", "first", "second"]),
        Answer::Array(vec![Answer::Null; 2])
    );
}

/// Inverts the first byte of `mark` in the store's tables. Returns whether any has it.
fn damage(store: &Store, mark: &[u8]) -> bool {
    let tables = store.cluster.data_dir(Node::Store(0)).join("engine/lsm");
    let mut is_found = false;
    for entry in tables.read_dir().expect("a directory").flatten() {
        // The store may remove a table at any time.
        let bytes = fs::read(entry.path()).unwrap_or_default();
        if let Some(offset) = bytes.windows(mark.len()).position(|it| it == mark)
            && let Ok(file) = OpenOptions::new().write(true).open(entry.path())
        {
            file.write_all_at(&[!mark[0]], offset as u64)
                .expect("it is writable");
            is_found = true;
        }
    }
    is_found
}
