use tinykv_keys::bootstrap_regions;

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
            "- to <keys after r>",
            "<raw keyspace DEFAULT> to <end of keyspace>, built in",
            "<keys after r> to <keys after x>, built in",
            "<txn keyspace DEFAULT> to <end of keyspace>, built in",
            "<keys after x, Redis db 1-15> to <highest keys>, built in",
            "<highest keys> to -, built in",
        ]
    );
}

#[test]
fn a_region_from_a_users_split_is_not_built_in() {
    let [_, after_r, keyspace, after_x, _] = bootstrap_edges().map(|it| it.into_bytes());
    let cart = memcomparable::encode(b"x\0\0\0carts/17");
    assert_eq!(describe(&after_r, b"users"), "<keys after r> to -");
    assert_eq!(describe(b"users", &keyspace), "- to <keys after x>");
    assert_eq!(describe(&after_x, b"zebra"), "<keys after x> to -");
    assert_eq!(
        describe(&memcomparable::encode(b"xylophone"), b""),
        "- to -"
    );
    assert_eq!(
        describe(&cart, &after_x),
        "<txn keyspace DEFAULT>carts/17 to <end of keyspace>"
    );
}

#[test]
fn a_rules_ranges_in_the_keyspace_are_built_in() {
    assert_eq!(
        describe_rule(b"shop/"),
        [
            "- to -",
            "<raw keyspace DEFAULT>shop/ to <raw keyspace DEFAULT>shop0, built in",
            "<txn keyspace DEFAULT>shop/ to <txn keyspace DEFAULT>shop0, built in",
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
