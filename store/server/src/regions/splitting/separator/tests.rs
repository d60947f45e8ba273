//! Splits by size, from the middle to the alignment with tags, on random keys of every kind.

use tinykv_env::{OsEnv, Prng};
use tinykv_lsm::{LsmOptions, WriteBatch};

use super::super::{middle, tag};
use super::*;

/// Returns the engine keys that an application writes for one secret id.
type Layout = fn(&str) -> Vec<Vec<u8>>;

/// The layouts, each with whether its boundaries must be encodings.
const LAYOUTS: [(Layout, bool); 7] = [
    (|id| raw([format!("login:{id}")]), false),
    (
        |id| raw(["", ":mail", ":name"].map(|it| format!("login:{id}{it}"))),
        false,
    ),
    // These groups are too large for a boundary to leave them, except as a tag.
    (
        |id| raw((0..80).map(|it| format!("login:{{{id}}}:{it}"))),
        false,
    ),
    (collection, false),
    (
        |id| {
            vec![engine::keyspace_raw(
                format!("r\0\0\0login:{id}").as_bytes(),
            )]
        },
        true,
    ),
    (|id| transactional(&format!("login:{id}")), true),
    (|id| transactional(&format!("x\0\0\0login:{id}")), true),
];

fn raw(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<Vec<u8>> {
    Vec::from_iter(keys.into_iter().map(|key| engine::raw(key.as_ref())))
}

fn collection(id: &str) -> Vec<Vec<u8>> {
    let key = format!("login:{id}");
    let pages = (0..20).map(|number| engine::page(key.as_bytes(), 1, number));
    pages.chain(raw([&key])).collect()
}

fn transactional(key: &str) -> Vec<Vec<u8>> {
    let past = (1..4).map(|start| engine::past(key.as_bytes(), start));
    past.chain([engine::newest(key.as_bytes())]).collect()
}

fn tree(engine_keys: &[Vec<u8>]) -> (Lsm, tempfile::TempDir) {
    let dir = tempfile::tempdir().expect("temp dir");
    let lsm = Lsm::open(OsEnv::shared(), dir.path(), LsmOptions::default()).expect("open");
    let mut batch = WriteBatch::new();
    for key in engine_keys {
        batch.put(Bytes::from(key.clone()), Bytes::from(vec![0; 100]));
    }
    lsm.write(&batch).expect("write");
    (lsm, dir)
}

/// Splits the whole key space by size until no part can be split, and returns the boundaries in order.
fn split_fully(engine_keys: &[Vec<u8>]) -> Vec<RoutingKey> {
    let (lsm, _dir) = tree(engine_keys);
    let (mut regions, mut boundaries) = (vec![Region::default()], Vec::new());
    while let Some(region) = regions.pop() {
        let middle = middle::find_split_key(&lsm, &region).expect("read");
        let aligned = middle.and_then(|it| tag::align_boundary(&lsm, &region, it).expect("read"));
        let Some(boundary) = aligned else { continue };
        assert!(space::bounds(&region).can_split_at(&boundary));
        let key = Bytes::copy_from_slice(boundary.as_bytes());
        regions.push(Region {
            end: key.clone(),
            ..region.clone()
        });
        regions.push(Region {
            start: key,
            ..region
        });
        boundaries.push(boundary);
    }
    boundaries.sort();
    boundaries
}

#[test]
fn each_boundary_is_the_shortest_between_two_secret_ids() {
    for seed in 0..70 {
        let mut random = Prng::new(seed);
        let (layout, is_encoded) = LAYOUTS[seed as usize % LAYOUTS.len()];
        let count = random.between(1, 24);
        let mut ids = Vec::from_iter((0..count).map(|_| format!("{:016x}", random.next_u64())));
        ids.sort();
        let engine_keys = Vec::from_iter(ids.iter().flat_map(|id| layout(id)));
        let shown = split_fully(&engine_keys).into_iter().map(|boundary| {
            let decoded = memcomparable::decode(boundary.as_bytes());
            assert_eq!(decoded.is_some(), is_encoded, "seed {seed}: {boundary}");
            let key = String::from_utf8(decoded.unwrap_or(boundary.into_bytes())).expect("text");
            let (_, id) = key.split_once("login:").expect("the common prefix");
            id.trim_start_matches('{').to_owned()
        });
        // The keys of one id are divided only in a region that has no others, and never with a tag.
        let is_divisible = seed as usize % LAYOUTS.len() == 1;
        let shown = Vec::from_iter(shown.filter(|it| !(is_divisible && it.contains(':'))));
        let expected = ids.array_windows().map(|[lower, upper]| {
            let common = lower.bytes().zip(upper.bytes()).take_while(|(a, b)| a == b);
            upper[..=common.count()].to_owned()
        });
        assert_eq!(shown, Vec::from_iter(expected), "seed {seed}");
    }
}

#[test]
fn a_boundary_leaves_the_keys_of_one_id_unless_that_saves_little() {
    let first = |keys: &[&str], boundary: &str| {
        let (lsm, _dir) = tree(&raw(keys));
        let found = find(&lsm, &Region::default(), &RoutingKey::from_stored(boundary));
        found.expect("read").map(|it| it.to_string())
    };
    let logins = ["s:1f00aa3c7e", "s:9c41d07be2", "s:9c41d07be2:mail"];
    assert_eq!(first(&logins, logins[2]).as_deref(), Some("s:9"));
    let counters = ["order:000099", "order:000100", "order:000101"];
    assert_eq!(first(&counters, counters[2]).as_deref(), Some(counters[2]));
    assert_eq!(first(&counters, counters[0]), None, "nothing is below");
    assert_eq!(first(&counters, "p"), None, "nothing is above");
}
