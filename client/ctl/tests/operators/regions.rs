//! The table of `region list`, and the requests of the commands that change regions.

use tinykv_proto::placement::RegionStatus;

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
    fake.world().regions = regions_between(&BOUNDS);
    fake
}

/// Returns regions with these bounds, whose ids count from 1.
fn regions_between(bounds: &[&'static [u8]]) -> Vec<RegionStatus> {
    let regions = bounds.windows(2).zip(1..).map(|(bounds, id)| {
        let mut status = region(id, "", "");
        let region = status.region.as_mut().expect("it was just set");
        (region.start_key, region.end_key) = (bounds[0].into(), bounds[1].into());
        status
    });
    regions.collect()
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

#[tokio::test]
async fn a_change_with_a_goal_is_pinned_or_warns_that_it_is_not() {
    let fake = Fake::start().await;
    for (line, pins) in [
        ("split j", true),
        ("split j --no-pin", false),
        ("move 2 --to 5", true),
        ("move 2 --to 5 --no-pin", false),
        ("move 2", false),
        ("transfer-leader 2 --to 4", true),
        ("add-peer 2 --store 5", false),
    ] {
        for lacks_pins in [false, true] {
            fake.world().lacks_pins = lacks_pins;
            let arguments = Vec::from_iter(["region"].into_iter().chain(line.split(' ')));
            let ran = fake.ctl(&arguments).await;
            assert_eq!(ran.code, Some(0), "{ran:?}");
            assert_eq!(
                fake.world().orders.pop().map(|it| it.pin),
                Some(pins),
                "{line}"
            );
            assert_eq!(
                ran.err.contains("may undo"),
                pins && lacks_pins,
                "{line}: {ran:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_scatter_takes_the_regions_that_begin_in_its_range_one_kind_at_a_time() {
    let fake = Fake::start().await;
    let bounds: [&[u8]; 7] = [
        b"",
        b"tenants/1",
        b"tenants/2",
        b"tenants/\xff1",
        b"tenants/\xff2",
        b"tenants0",
        b"",
    ];
    fake.world().regions = regions_between(&bounds);
    for (flags, groups) in [
        ("--prefix tenants/", &[&[2, 3][..], &[4, 5]][..]),
        ("--prefix tenants/ --txn", &[&[4, 5]]),
        ("--from tenants/2 --to tenants0", &[&[3], &[5]]),
        ("tenants/1 tenants/2", &[&[2, 3], &[4, 5]]),
        ("--prefix tenants/1x --raw", &[&[2]]),
    ] {
        let arguments = ["region", "scatter", "--no-wait"]
            .into_iter()
            .chain(flags.split(' '));
        let ran = fake.ctl(&Vec::from_iter(arguments)).await;
        assert_eq!(ran.code, Some(0), "{ran:?}");
        let requests = std::mem::take(&mut fake.world().scatters);
        let requested: Vec<&[u64]> = requests.iter().map(|it| &it.region_ids[..]).collect();
        assert_eq!(requested, groups, "{flags}");
    }
}

#[tokio::test]
async fn a_scatter_that_ends_without_its_goal_fails_with_the_reason() {
    let fake = Fake::start().await;
    fake.world().scatter_failure = "store 4 has no room";
    let ran = fake.ctl(&["region", "scatter", "2"]).await;
    assert_eq!((ran.code, ran.out.as_str()), (Some(1), ""), "{ran:?}");
    assert!(
        ran.err.ends_with("cannot be spread: store 4 has no room\n"),
        "{ran:?}"
    );
}
