//! `admin()` on a playground that starts with splits.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use tinykv_client::admin::{AdminError, KeyKind, Region, Rule, Selection};
use tinykv_client::blocking::Admin;
use tinykv_client::testing::{Playground, PlaygroundOptions};

use crate::{TIME_LIMIT, binary};

const STORES: usize = 4;
const TRANSACTIONAL: KeyKind = KeyKind::Transactional;

type Outcome = Result<(), Box<dyn std::error::Error>>;

#[test]
fn a_program_splits_scatters_moves_and_sets_rules() -> Outcome {
    let options = PlaygroundOptions::new().program(binary()).stores(STORES);
    let playground = Playground::start_with(options.split_at(["tenants/acme/", "tenants/acme0"]))?;
    let builder = playground.builder().deadline(TIME_LIMIT);
    let admin = builder.clone().connect_blocking()?.admin();
    let found = admin.find(KeyKind::Any, "tenants/acme/")?;
    let kinds = Vec::from_iter(found.iter().map(Region::kind));
    assert_eq!(kinds, [KeyKind::Raw, TRANSACTIONAL]);
    assert_matches!(
        admin.find(KeyKind::Any, "tenants/acme/1"),
        Err(AdminError::Ambiguous { .. })
    );

    a_range_is_spread_over_all_stores(&admin)?;
    a_move_can_be_repeated_and_is_pinned(&admin)?;

    assert!(admin.set_rule(Rule::new("tenants/acme/").replicas(3))?);
    assert!(!admin.set_rule(Rule::new("tenants/acme/"))?);
    assert_eq!(admin.rules()?[0].rule.replicas, Some(3));
    assert_matches!(
        admin.set_rule(Rule::new("a").replicas(2)),
        Err(AdminError::Refused { .. })
    );
    assert!(admin.remove_rule("tenants/acme/")? && !admin.remove_rule("tenants/acme/")?);

    // A client of a keyspace means that keyspace's keys.
    let in_keyspace = builder
        .keyspace("DEFAULT")
        .connect_transactional_blocking()?
        .admin();
    in_keyspace.split(TRANSACTIONAL, ["k"])?;
    let found = admin.in_keyspace("DEFAULT")?.find(TRANSACTIONAL, "k")?;
    assert_eq!(found[0].start(), b"x\0\0\0k");
    Ok(())
}

fn a_range_is_spread_over_all_stores(admin: &Admin) -> Outcome {
    let keys = (1..=8).map(|it| format!("events/2027-{it:02}"));
    admin.split(TRANSACTIONAL, keys.chain(["events0".to_owned()]))?;
    admin.scatter(KeyKind::Any, Selection::prefix("events/"))?;
    let regions = admin.regions(TRANSACTIONAL, Selection::range("events/2027-01", "events0"))?;
    assert_eq!(regions.len(), 8);
    let mut replicas = BTreeMap::<_, usize>::new();
    for store in regions.iter().flat_map(Region::stores) {
        *replicas.entry(store).or_default() += 1;
    }
    assert_eq!(replicas.len(), STORES, "{regions:?}");
    assert!(
        replicas.values().all(|it| it.abs_diff(6) <= 1),
        "{replicas:?}"
    );
    let leaders = BTreeSet::from_iter(regions.iter().filter_map(Region::leader));
    assert!(leaders.len() >= STORES - 1, "{regions:?}");
    assert_eq!(
        admin
            .unpin(KeyKind::Any, Selection::prefix("events/"))?
            .len(),
        8
    );
    Ok(())
}

fn a_move_can_be_repeated_and_is_pinned(admin: &Admin) -> Outcome {
    let key = "tenants/acme/1";
    let before = admin.find(TRANSACTIONAL, key)?.remove(0);
    let mut stores = admin.stores()?.into_iter().map(|it| it.id);
    let spare = stores
        .find(|it| !before.stores().contains(it))
        .ok_or("no spare store")?;
    for _ in 0..2 {
        let moved = admin.move_replica(TRANSACTIONAL, key, spare)?;
        assert!(
            moved[0].id() == before.id() && moved[0].stores().contains(&spare),
            "{moved:?}"
        );
        assert_eq!(
            admin.transfer_leader(TRANSACTIONAL, key, spare)?[0].leader(),
            Some(spare)
        );
    }
    let mut pins = admin.pins()?;
    pins.retain(|it| it.region == Some(before.id()));
    assert_eq!(
        (&pins[0].stores[..], pins[0].leader),
        (&[spare][..], Some(spare))
    );
    assert_eq!(admin.unpin(TRANSACTIONAL, Selection::keys([key]))?, []);
    assert_eq!(
        admin.unpin(TRANSACTIONAL, Selection::keys(["tenants/acme/"]))?[0].bound,
        pins[0].bound
    );
    assert!(admin.pins()?.iter().all(|it| it.bound != pins[0].bound));
    Ok(())
}
