use std::cell::Cell;
use std::num::NonZeroUsize;

use bytes::Bytes;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use tinykv_keys::Bounds;
use tinykv_proto::backup::{Family, Manifest, Pair, Part};
use tinykv_test_environment as _;

use crate::lock::Holder;
use crate::{Keys, Location, Removal, SystemRuntime, file, manifest};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn files_and_manifests_round_trip_and_detect_corruption(
        pairs in btree_map(vec(any::<u8>(), 1..9), (prop_oneof![0..9_usize, 0..700_000_usize], any::<u64>()), 1..12),
        at: usize,
        is_encrypted: bool,
        flip in 1..=u8::MAX,
    ) {
        let pair = |(key, (len, expires_at_ms))| Pair { key: Bytes::from(key), value: vec![7; len].into(), expires_at_ms, offset: 0 };
        let pairs: Vec<Pair> = pairs.into_iter().map(pair).collect();
        let keys = &if is_encrypted { Keys::parse(&"7".repeat(64)).expect("a key") } else { Keys::default() };
        let mut writer = file::Writer::default();
        pairs.iter().for_each(|pair| writer.add(pair.clone()));
        let (described, contents) = writer.finish(Family::Raw, keys).expect("it has pairs");
        let blocks = file::verified_blocks(&described, contents.clone(), keys).expect("its key").expect("whole");
        prop_assert!(blocks.iter().flat_map(|it| file::decode_pairs(it).expect("whole")).eq(pairs));

        let spoiled = |whole: &Bytes| {
            let mut flipped = whole.to_vec();
            flipped[at % whole.len()] ^= flip;
            [flipped.into(), whole.slice(..at % whole.len())]
        };
        prop_assert_eq!(spoiled(&contents).map(|it| file::verified_blocks(&described, it, keys)), [Ok(None), Ok(None)]);
        let parts = vec![Part { files: vec![described], ..Part::default() }];
        let whole = Manifest { parts, ..Manifest::default() };
        let stored = manifest::encode(&whole, keys);
        prop_assert_eq!(manifest::decode(&stored, "", keys), Ok(Manifest { key_id: keys.first_id(), ..whole }));
        prop_assert!(spoiled(&stored).iter().all(|it| manifest::decode(it, "", keys).is_err()));
    }

    #[test]
    fn each_key_is_in_a_part_or_in_a_gap(is_done in vec(any::<bool>(), 4)) {
        let borders: [&[u8]; 5] = [b"", b"b", b"d", b"f", b""];
        let done = (0..4).rev().filter(|at| is_done[*at]).map(|at| Bounds::new(borders[at], borders[at + 1]));
        let all: Vec<_> = manifest::gaps(done.clone()).into_iter().chain(done).collect();
        for key in b'a'..b'h' {
            prop_assert_eq!(all.iter().filter(|it| it.contains(&[key])).count(), 1);
        }
    }
}

#[tokio::test]
async fn backups_and_removals_exclude_each_other() {
    let (place, removal) = (Location::in_memory(), Removal::AllBut(NonZeroUsize::MIN));
    place.claim(1).await.expect("it is empty");
    let refused = place
        .with_lock(&SystemRuntime, Holder::Backup, place.remove(&removal))
        .await;
    assert!(
        refused
            .expect_err("locked")
            .to_string()
            .starts_with("a backup is in progress")
    );
    let backup = || place.with_lock(&SystemRuntime, Holder::Backup, async { Ok(()) });
    assert!(
        place
            .with_lock(&SystemRuntime, Holder::Removal, backup())
            .await
            .is_err()
    );
    assert_eq!(
        place
            .with_lock(&SystemRuntime, Holder::Backup, backup())
            .await,
        Ok(())
    );
    let protected = |error| panic!("{error}");
    let refused = place.while_reading(protected, place.remove(&removal)).await;
    let refused = refused.expect("no removal runs").expect_err("it is read");
    assert!(refused.to_string().starts_with("a restore is in progress"));
    assert_eq!(place.while_reading(protected, backup()).await, Ok(Ok(())));
    assert!(place.remove(&removal).await.is_ok());
}

#[tokio::test]
async fn backups_and_restores_wait_for_a_removal() {
    let (place, is_removed) = (Location::in_memory(), Cell::new(false));
    let removal = async {
        // Storage in memory never waits, so one turn takes the others to their check of the locks.
        tokio::task::yield_now().await;
        Ok(is_removed.replace(true))
    };
    let outcomes = tokio::join!(
        biased;
        place.with_lock(&SystemRuntime, Holder::Removal, removal),
        place.while_reading(|error| panic!("{error}"), async { is_removed.get() }),
        place.while_writing(&SystemRuntime, async { Ok(is_removed.get()) }),
    );
    assert_eq!(outcomes, (Ok(false), Ok(true), Ok(true)));
}
