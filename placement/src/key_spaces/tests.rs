use proptest::prelude::*;
use tinykv_keys::{KeySet, bootstrap_regions};

use super::*;
use crate::state::PlacementRule;

fn describe(start: &[u8], end: &[u8]) -> String {
    let names = name_bounds(start, end).map(|name| match name {
        Some(BoundName { space, key }) => format!("<{space}>{}", key.escape_ascii()),
        None => "-".to_owned(),
    });
    let kind = if is_built_in(start, end) {
        ", built in"
    } else {
        ""
    };
    names.join(" to ") + kind
}

fn describe_rule(prefix: &[u8]) -> Vec<String> {
    let ranges = PlacementRule::parse(prefix, 0, "", "").ranges();
    Vec::from_iter(ranges.iter().map(|[start, end]| describe(start, end)))
}

#[test]
fn the_regions_of_a_new_cluster_have_names() {
    assert_eq!(
        bootstrap_regions().map(|it| describe(&it.start, &it.end)),
        [
            "- to <fixed>r",
            "<raw keyspace DEFAULT> to <end of keyspace>, built in",
            "<fixed>r to <fixed>x, built in",
            "<txn keyspace DEFAULT> to <end of keyspace>, built in",
            "<fixed>x to <highest keys>, built in",
            "<highest keys> to -, built in",
        ]
    );
}

#[test]
fn a_region_from_a_users_split_is_not_built_in() {
    let [_, after_r, keyspace, after_x, _] = bootstrap_edges().map(|it| it.into_bytes());
    let cart = memcomparable::encode(b"x\0\0\0carts/17");
    assert_eq!(describe(&after_r, b"users"), "<fixed>r to -");
    assert_eq!(describe(b"users", &keyspace), "- to <fixed>x");
    assert_eq!(describe(&after_x, b"zebra"), "<fixed>x to -");
    assert_eq!(
        describe(&memcomparable::encode(b"xylophone"), b""),
        "<txn>xylophone to -"
    );
    assert_eq!(
        describe(&cart, &after_x),
        "<txn keyspace DEFAULT>carts/17 to <end of keyspace>"
    );
}

#[test]
fn a_rules_ranges_have_its_prefix_and_are_not_built_in() {
    assert_eq!(
        describe_rule(b"shop/"),
        [
            "- to -",
            "<raw keyspace DEFAULT>shop/ to <raw keyspace DEFAULT>shop0",
            "<txn keyspace DEFAULT>shop/ to <txn keyspace DEFAULT>shop0",
        ]
    );
    assert_eq!(
        describe_rule(b"shop/acme/")[..3],
        [
            "- to -",
            "<txn>shop/acme/ to <txn>shop/acme0",
            "<raw keyspace DEFAULT>shop/acme/ to <raw keyspace DEFAULT>shop/acme0",
        ]
    );
}

#[test]
fn the_keys_of_redis_databases_have_names() {
    assert_eq!(
        describe_rule(b"\xff\xffredis-db/03/"),
        ["<Redis db 3> to <keys after Redis db 3>"]
    );
    assert_eq!(
        describe_rule(b"\xff\xffredis-db/15/cart:"),
        ["<Redis db 15>cart: to <Redis db 15>cart;"]
    );
    assert_eq!(
        describe(Database::FUNCTIONS, b"\xff\xffredis-db/16/"),
        "<Redis functions> to -"
    );
}

proptest! {
    #[test]
    fn the_bound_of_a_split_shows_its_key(
        rest in prop::collection::vec(prop::sample::select(vec![0_u8, 1, b'a', 0xff]), 0..20),
    ) {
        let key = [b"k", &rest[..]].concat();
        let in_default = |mode| KeySet::in_keyspace(mode, 0).expect("a keyspace");
        for (keys, space) in [
            (KeySet::TRANSACTIONAL, "txn"),
            (in_default(KeyspaceMode::Raw), RAW_KEYSPACE),
            (in_default(KeyspaceMode::Transactional), TRANSACTIONAL_KEYSPACE),
        ] {
            let bound = keys.cut_before(&key).into_bytes();
            // A short key has one bound for both kinds, which needs no name.
            let expected = (bound != key).then(|| BoundName::new(space, &key));
            prop_assert_eq!(name_bounds(&bound, &bound), [expected.clone(), expected]);
        }
    }
}
