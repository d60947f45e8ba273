//! A narrowed snapshot reads its ranges unchanged, and pins only their tables.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use tinykv_env::{Prng, SimEnv};
use tinykv_lsm::Snapshot;

use crate::support::{Driver, cases, history, key, replay, tiny, with_value_files};

const KEYS: u64 = 400;

fn scan(snapshot: &Snapshot, (lower, upper): &(Bytes, Bytes)) -> Vec<(Bytes, Bytes)> {
    let (mut iter, mut pairs) = (snapshot.iter(lower, upper).expect("iter"), Vec::new());
    while iter.next().expect("next") {
        pairs.push((Bytes::copy_from_slice(iter.key()), iter.value()));
    }
    pairs
}

#[test]
fn a_narrowed_snapshot_outlasts_later_writes_and_pins_less() {
    let (mut whole_bytes, mut narrow_bytes) = (0, 0);
    for seed in 0..cases(30) {
        let (env, random) = (SimEnv::new(seed).shared(), &mut Prng::new(seed));
        let options = [tiny, with_value_files][seed as usize % 2]();
        let mut driver = Driver::open(&env, Path::new("/tree"), options).expect("open");
        let earlier = history(seed, 300, KEYS);
        earlier.iter().for_each(|it| driver.step(it).expect("step"));
        let model = replay(&earlier, u64::MAX, u64::MAX).map;
        let mut borders = [(); 4].map(|()| key(random, KEYS));
        borders.sort();
        let [first, second, third, fourth] = borders;
        let ranges = [(first, second), (third, fourth)];
        let whole = driver.lsm.snapshot();
        let narrow = whole.narrowed(&ranges);
        assert_eq!(whole.pinned_files(), BTreeMap::new(), "seed {seed}");

        let later = history(seed + 1_000, 300, KEYS);
        later.iter().for_each(|it| driver.step(it).expect("step"));
        driver.release().expect("release");
        whole_bytes += whole.pinned_files().values().sum::<u64>();
        narrow_bytes += narrow.pinned_files().values().sum::<u64>();
        drop(whole);
        driver.lsm.settle().expect("settle");
        for range in &ranges {
            let expected = model.range(range.0.clone()..range.1.clone());
            let expected = Vec::from_iter(expected.map(|(k, v)| (k.clone(), v.clone())));
            assert_eq!(scan(&narrow, range), expected, "seed {seed}");
            for (key, value) in expected {
                assert_eq!(narrow.get(&key).expect("get"), Some(value), "seed {seed}");
            }
        }
    }
    assert!(
        0 < narrow_bytes && narrow_bytes < whole_bytes,
        "{narrow_bytes} of {whole_bytes} bytes"
    );
}
