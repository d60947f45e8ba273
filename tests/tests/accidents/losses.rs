//! Regions whose only replica is away, lost or damaged (D11).

use tinykv_env::Prng;
use tinykv_harness::rot::damage_table;

use super::*;

const MEMBER: Node = Node::Placement(0);
const STORES: [Node; 3] = [Node::Store(0), Node::Store(1), Node::Store(2)];
/// The store with the only replica of `cache/`.
const HOLDER: Node = STORES[2];
/// The number of regions that the rule for `cache/` covers.
const CACHE_REGIONS: u64 = 3;

/// Starts a cluster with the keys `cache/a` and `orders/a`.
fn with_single_replica() -> Deployment {
    let mut site = Deployment::planned(1, 3);
    for (store, zone) in STORES.into_iter().zip(["zone=a", "zone=b", "zone=c"]) {
        site.0.add_arguments(store, &["--labels", zone]);
    }
    // The holder gets this value in a snapshot, and so in a table.
    site.0.start_stores(1);
    let mut random = Prng::new(1);
    let value = Vec::from_iter((0..2_000).map(|_| random.next_u64().to_string())).concat();
    site.run(&format!("put cache/a-large {value}"));
    site.0.start_stores(3);
    site.run_until_copied(
        "rule set --prefix cache/ --replicas 1 --require zone=c",
        "cache/",
        STORES[0],
    );
    site.until("the rule is met", |it| {
        let regions = it.0.json("region list");
        let regions = regions.as_array().expect("a list").iter();
        let is_alone = |region: &&Value| {
            region["peers"][1].is_null() && region["peers"][0]["store_id"] == it.id(HOLDER)
        };
        regions.filter(is_alone).count() as u64 == CACHE_REGIONS
    });
    site.until("the other replicas are gone", |it| {
        let regions = it.output("status")["regions"].as_u64().expect("a number");
        STORES[..2].iter().all(|store| {
            let page = within_limit(http::get(it.0.address(*store), "/metrics"));
            page.lines()
                .any(|it| it == format!("tinykv_regions {}", regions - CACHE_REGIONS))
        })
    });
    site.run("status");
    site.run("put cache/a 1");
    site.run("put orders/a 1");
    site
}

/// Checks that `cache/` is empty and writable, and that everything else works.
fn assert_given_up(site: &mut Deployment) {
    site.run("status");
    site.run("put cache/b 2");
    let keys = site.0.ctl_ok(&["scan"]);
    assert!(
        !keys.contains("cache/a") && keys.contains("cache/b") && keys.contains("orders/a"),
        "{keys}"
    );
    assert_eq!(
        site.0.json("backup create later --wait")["missing"],
        Value::Array(Vec::new())
    );
}

#[test]
fn a_lost_region_is_skipped_by_a_backup_and_then_given_up() {
    let mut site = with_single_replica();
    let whole = site.0.json("backup create backups --wait")["id"].clone();
    let region = site.0.json("region find cache/a")["id"].clone();
    site.0.assert_refused(
        &format!("region give-up {region} --yes"),
        "has a leader and a good replica",
    );
    site.unmount(HOLDER, "lost");
    site.start(&[HOLDER]);
    site.until_reported("have no good replica");

    // The replacement is incomplete, and remembers that without placement.
    site.until_readiness(HOLDER, 503, &format!("replicas left: {CACHE_REGIONS})"));
    site.kill(&[MEMBER, HOLDER]);
    site.start(&[HOLDER]);
    site.until_readiness(HOLDER, 503, "replacing the former store");
    site.start(&[MEMBER]);
    site.until_reported("have no good replica");

    // A whole backup waits for the lost keys, and must not delay the partial one.
    site.run("backup create backups --per-region --no-wait");
    site.run("backup create backups --skip-unavailable --wait");
    for line in ["backup verify backups", "restore backups --dry-run"] {
        let partial = site.0.json(line);
        let missing = serde_json::json!({"start_key": "cache/", "end_key": "cache0"});
        assert_eq!(
            (&partial["missing"][0], &partial["keys"]),
            (&missing, &1.into()),
            "{line}"
        );
    }
    site.run("backup keep backups --last 1 --yes");

    site.0
        .assert_refused("region give-up", "nothing was changed");
    assert_eq!(
        site.0.json("region give-up --yes")["regions"][0]["id"],
        region
    );
    assert_given_up(&mut site);
    site.run(&format!(
        "restore backups {}",
        whole.as_str().expect("an id")
    ));
    assert_eq!(site.get("cache/a"), "1");
}

#[test]
fn recover_gives_up_a_region_that_only_a_replaced_store_had() {
    let mut site = with_single_replica();
    site.unmount(HOLDER, "lost");
    site.start(&[HOLDER]);
    site.until_readiness(HOLDER, 503, &format!("replicas left: {CACHE_REGIONS})"));
    site.until_reported("have no good replica");
    site.kill(&STORES);
    let plan = site
        .0
        .json("recover --data-dir store-1 --data-dir store-2 --data-dir store-3 --yes");
    assert_eq!(plan["given_up"][0]["start_key"], "cache/");
    site.start(&STORES);
    assert_given_up(&mut site);
}

/// Rebuilds placement without the only replica, while an empty store takes its address.
fn rebuilt_without_the_holder() -> Deployment {
    let mut site = with_single_replica();
    site.unmount(MEMBER, "lost");
    site.unmount(HOLDER, "unmounted");
    site.rebuild(STORES[0], Some(HOLDER));
    site.start(&[HOLDER]);
    site.until_reported("no store has reported a region");
    site
}

#[test]
fn a_store_returns_with_the_only_replica_after_a_rebuild_without_it() {
    let mut site = rebuilt_without_the_holder();
    site.until_readiness(HOLDER, 200, "");
    // A drain ends ten seconds after its last known replica is gone.
    let end = tokio::time::Instant::now() + Duration::from_secs(12);
    site.until("a drain would have ended", |_| {
        end.elapsed() > Duration::ZERO
    });
    site.mount(HOLDER, "unmounted");
    site.start(&[HOLDER]);
    site.run("status");
    assert_eq!(site.get("cache/a"), "1");
}

#[test]
fn keys_without_a_region_can_be_given_up() {
    let mut site = rebuilt_without_the_holder();
    site.run("region give-up --yes");
    assert_given_up(&mut site);
}

#[test]
fn a_region_with_only_damaged_replicas_can_be_given_up() {
    let mut site = with_single_replica();
    site.kill(&[HOLDER]);
    damage_table(&site.0, HOLDER, 50).expect("a table");
    site.0.add_arguments(HOLDER, &["--verify-every-s=1"]);
    site.start(&[HOLDER]);
    site.until_reported("every replica of region");
    let partial = site
        .0
        .json("backup create backups --skip-unavailable --wait");
    assert_eq!(partial["missing"][0]["end_key"], "cache0");
    let region = site.0.json("region find cache/a")["id"].clone();
    site.0.json(&format!("region give-up {region} --yes"));
    assert_given_up(&mut site);
}
