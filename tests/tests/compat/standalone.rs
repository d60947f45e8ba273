//! Opens the embedded stores written by released versions.

use tinykv_engine::{Direction, Standalone, StandaloneOptions};
use tinykv_env::OsEnv;

use super::{archive, versions_with};

#[test]
fn an_embedded_store_of_every_version_opens_whole() {
    let versions = versions_with("standalone.tar.zst");
    assert!(versions.len() >= 2, "{versions:?}");
    for version in versions {
        let dir = tempfile::tempdir().expect("a directory");
        archive::unpack(&version.join("standalone.tar.zst"), dir.path()).expect("an archive");
        let expected = archive::read(&version.join("standalone.tsv.zst")).expect("its content");
        // Open twice, to verify that the data written by the first start is readable.
        for start in 1..=2 {
            let found = content(&dir.path().join("data"));
            let first = found.iter().zip(expected.split_inclusive(|b| *b == b'\n'));
            for (found, expected) in first {
                assert_eq!(
                    found.as_bytes(),
                    expected,
                    "start {start} of {}",
                    version.display()
                );
            }
            assert_eq!(found.concat().len(), expected.len(), "start {start}");
        }
    }
}

/// Returns all key-value pairs, one line each.
fn content(dir: &std::path::Path) -> Vec<String> {
    let store = Standalone::open(OsEnv::shared(), dir, StandaloneOptions::small()).expect("opens");
    let scan = store.scan(b"", b"", Direction::Forward).expect("a scan");
    let lines = scan.map(|record| {
        let (key, value) = record.expect("a record");
        format!("{}\t{}\n", key.escape_ascii(), value.escape_ascii())
    });
    let lines = lines.collect();
    store.close().expect("closes");
    lines
}
