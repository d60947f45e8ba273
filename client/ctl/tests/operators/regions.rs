//! The table of `region list`.

use super::{Fake, region};

/// The bounds of a new cluster's regions.
const BOUNDS: [&[u8]; 7] = [
    b"",
    b"r\0\0\0\0\0\0\0\xfb",
    b"r\0\0\x01\0\0\0\0\xfb",
    b"x\0\0\0\0\0\0\0\xfb",
    b"x\0\0\x01\0\0\0\0\xfb",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0\0\0\0\0\xf7",
    b"",
];

/// Starts a cluster with the regions of a new one, whose ids are 1 to 6.
async fn new_cluster() -> Fake {
    let fake = Fake::start().await;
    let regions = BOUNDS.windows(2).zip(1..).map(|(bounds, id)| {
        let mut status = region(id, "", "");
        let region = status.region.as_mut().expect("it was just set");
        (region.start_key, region.end_key) = (bounds[0].into(), bounds[1].into());
        status
    });
    fake.world().regions = regions.collect();
    fake
}

/// Returns the ids in the table, and the text on standard error.
async fn list(fake: &Fake, flags: &[&str]) -> (String, String) {
    let ran = fake.ctl(&[&["region", "list"], flags].concat()).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert!(!ran.out.contains('\\'), "{ran:?}");
    let rows = ran.out.lines().skip(1);
    let ids = Vec::from_iter(rows.filter_map(|it| it.split_whitespace().next()));
    (ids.join(" "), ran.err.trim().to_owned())
}

#[tokio::test]
async fn only_the_unfiltered_table_folds_empty_regions() {
    let fake = new_cluster().await;
    let note = "not shown: 5 empty built-in regions; --all lists every region";
    assert_eq!(list(&fake, &[]).await, ("1".into(), note.into()));
    for flags in [&["--all"][..], &["--from", "a"]] {
        let all = ("1 2 3 4 5 6".into(), String::new());
        assert_eq!(list(&fake, flags).await, all);
    }
    let json = fake.ctl(&["region", "list", "-o", "json"]).await;
    assert_eq!(json.out.matches("start_key").count(), 6, "{json:?}");
    assert!(json.out.contains(r#""r\\x00\\x00\\x01"#), "{json:?}");
}

#[tokio::test]
async fn a_region_with_data_or_a_problem_is_never_folded() {
    let fake = new_cluster().await;
    {
        let mut world = fake.world();
        world.regions[1].approximate_size = 1;
        world.regions[3].approximate_keys = 1;
        world.regions[4].complete = false;
        world.regions[5].state = "unavailable".to_owned();
    }
    assert_eq!(list(&fake, &[]).await.0, "1 2 4 5 6");
    assert_eq!(list(&fake, &["--limit", "3"]).await.0, "1 2 4");
}
