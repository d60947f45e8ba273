//! After a split at any key of any kind, the key begins a region, and each command picks that region.
//!
//! The clients' own routing is the reference.

use std::collections::BTreeSet;

use serde_json::Value;
use tinykv_client::routing::RegionId;
use tinykv_harness::Cluster;

use super::{encoded_route, raw_route, started};

/// The flags of each set of keys, and the prefix behind which its keys are encoded, if they are.
const SETS: [(&str, Option<&[u8]>); 4] = [
    ("--raw", None),
    ("--txn", Some(b"")),
    ("--txn --keyspace DEFAULT", Some(b"x\0\0\0")),
    ("--raw --keyspace DEFAULT", Some(b"r\0\0\0")),
];

/// The bytes of the keys. Markers and padding consist of the first two.
const BYTES: [u8; 4] = [0x00, 0xFF, b'a', b'/'];

/// The commands that show which region they took, and the place of its id in their output. They take turns.
const COMMANDS: [(&str, &str); 7] = [
    ("region find KEY", "/id"),
    ("region show KEY", "/id"),
    ("region move KEY --to STORE", "/regions/0/id"),
    ("region transfer-leader KEY --to STORE", "/regions/0/id"),
    ("region add-peer KEY --store STORE", "/regions/0/id"),
    ("region merge KEY KEY", "/regions/0/id"),
    ("check KEY", "/0/id"),
];

#[test]
fn a_key_of_any_kind_begins_its_region_and_each_command_picks_it() {
    let cluster = started(1);
    let store = cluster.stores().remove(0);
    let mut commands = COMMANDS.iter().cycle();
    for (seed, (flags, prefix)) in (0..).zip(SETS) {
        let route = |key: &[u8]| match prefix {
            Some(prefix) => encoded_route(&cluster, &[prefix, key].concat()),
            None => raw_route(&cluster, key),
        };
        let keys = Vec::from_iter((1..=20).map(|length| random_key(seed, length)));
        let words = Vec::from_iter(keys.iter().map(|it| escaped(it)));
        let line = format!("region split --wait {flags} {}", words.join(" "));
        cluster.ctl_ok(&Vec::from_iter(line.split(' ')));

        let routes = Vec::from_iter(keys.iter().map(|it| route(it)));
        assert_eq!(BTreeSet::from_iter(&routes).len(), keys.len(), "{line}");
        for ((key, word), id) in keys.iter().zip(&words).zip(&routes) {
            assert_ne!(
                route(&predecessor(key)),
                *id,
                "{flags} {word} begins no region"
            );
            let (command, pointer) = commands.next().expect("a cycle is endless");
            let line = format!("{command} {flags}")
                .replace("KEY", word)
                .replace("STORE", &store);
            assert_eq!(
                cluster.json(&line).pointer(pointer),
                Some(&Value::from(id.0)),
                "{line}"
            );
        }
        assert_reports_are_about(&cluster, &format!("{flags} {}", words[19]), routes[19]);
    }
}

/// Checks the commands whose output has no field with the region's id.
fn assert_reports_are_about(cluster: &Cluster, key: &str, id: RegionId) {
    let explanation = cluster.json(&format!("explain region {key}"));
    let first = explanation["notes"][0].as_str().expect("a note");
    assert!(
        first.starts_with(&format!("region {id} ")),
        "{key}: {first}"
    );
    let first_event =
        |region: &str| cluster.json(&format!("timeline region {region}"))[0]["text"].take();
    assert_eq!(first_event(key), first_event(&id.to_string()), "{key}");
    let released = cluster.json(&format!("region unpin {key}"));
    let start = &cluster.json(&format!("region show {id}"))["start_key"];
    assert_eq!(released["released"][0]["start_key"], *start, "{key}");
}

/// Returns a key from a linear congruential generator.
fn random_key(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed * 100 + length as u64;
    let bytes = std::iter::repeat_with(|| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        BYTES[(state >> 62) as usize]
    });
    bytes.skip(1).take(length).collect()
}

/// Returns a key below `key`, and above all others of the test.
fn predecessor(key: &[u8]) -> Vec<u8> {
    match key.split_last().expect("a key is not empty") {
        (0, rest) => rest.to_vec(),
        (last, rest) => [rest, &[last - 1], &[0xFF; 32]].concat(),
    }
}

fn escaped(key: &[u8]) -> String {
    Vec::from_iter(key.iter().map(|it| format!(r"\x{it:02x}"))).concat()
}
