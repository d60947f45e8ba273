//! Commands without a flag choose the kind of a key by the stored keys, or refuse.

use std::collections::BTreeSet;

use serde_json::json;
use tinykv_harness::{Cluster, pause_between_polls};
use tokio::time::Instant;

use super::{encoded_route, items, raw_route, started, texts};
use crate::TIME_LIMIT;

#[test]
fn commands_without_a_flag_take_the_region_of_the_stored_keys() {
    let cluster = started(1);
    a_split_divides_both_kinds(&cluster);
    the_stored_keys_choose_the_region(&cluster);
    a_change_in_doubt_is_refused(&cluster);
    a_split_and_a_rule_share_their_bounds(&cluster);
    a_flag_makes_digits_a_key(&cluster);
    notes_name_what_a_command_leaves_alone(&cluster);
    pins_keep_splits_until_they_are_released(&cluster);
}

fn a_split_divides_both_kinds(cluster: &Cluster) {
    let before = items(&cluster.json("region list")).len();
    let tenants = ["a", "b", "c", "d"].map(|it| format!("shop/tenants/{it}/"));
    let line = format!("region split --wait {}", tenants.join(" "));
    let output = cluster.ctl(&Vec::from_iter(line.split(' ')));
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(
        notes.contains("two cuts are needed for 4 keys"),
        "{output:?}"
    );
    let keys = tenants.map(|it| format!("{it}order/1").into_bytes());
    let routes = keys
        .iter()
        .flat_map(|it| [raw_route(cluster, it), encoded_route(cluster, it)]);
    assert_eq!(BTreeSet::from_iter(routes).len(), 8);
    assert_eq!(cluster.json(&line), json!({ "skipped": 4 }));
    assert_eq!(items(&cluster.json("region list")).len(), before + 8);

    let listed = cluster.json("region list --txn --prefix shop/tenants/b/");
    assert_eq!(items(&listed).len(), 1, "{listed}");
    assert_eq!(listed[0]["id"], encoded_route(cluster, &keys[1]).0);
    let table = cluster.ctl_ok(&["region", "list", "-o", "table"]);
    assert!(
        table.contains(" <txn> shop/tenants/b/ ") && !table.contains('\\'),
        "{table}"
    );
}

fn the_stored_keys_choose_the_region(cluster: &Cluster) {
    for line in [
        "txn put shop/tenants/a/order/1 paid",
        "put shop/tenants/b/order/1 paid",
        "txn put shop/tenants/c/order/1 paid",
        "put shop/tenants/c/order/1 paid",
    ] {
        cluster.ctl_ok(&Vec::from_iter(line.split(' ')));
    }
    let store = cluster.stores().remove(0);
    for (key, kind, route) in [
        (
            "shop/tenants/a/order/1",
            "transactional",
            encoded_route as fn(_, _) -> _,
        ),
        ("shop/tenants/a/", "transactional", encoded_route),
        ("shop/tenants/b/order/", "raw", raw_route),
    ] {
        let id = route(cluster, key.as_bytes()).0;
        let found = cluster.json(&format!("region find {key}"));
        assert!(
            found["id"] == id && found["kind"] == kind && found["also"].is_null(),
            "{found}"
        );
        // The only store meets each goal already.
        for command in ["move", "transfer-leader"] {
            let met = cluster.json(&format!("region {command} {key} --to {store} --no-pin"));
            assert!(
                met["regions"][0]["id"] == id && met["operator"].is_null(),
                "{met}"
            );
        }
    }
    // Both kinds have keys of the third tenant. The fourth has none, but both of its regions begin at it.
    for key in ["shop/tenants/c/", "shop/tenants/d/"] {
        let found = cluster.json(&format!("region find {key}"));
        assert_eq!(found["id"], raw_route(cluster, key.as_bytes()).0);
        assert_eq!(
            found["also"]["id"],
            encoded_route(cluster, key.as_bytes()).0
        );
        cluster.assert_refused(
            &format!("region merge {key} shop/tenants/a/"),
            "takes one region",
        );
    }
}

fn a_change_in_doubt_is_refused(cluster: &Cluster) {
    let (key, store) = ("shop/tenants/a/absent", cluster.stores().remove(0));
    for command in [
        format!("region move {key}"),
        format!("region transfer-leader {key} --to {store}"),
        format!("region add-peer {key} --store {store}"),
        format!("region remove-peer {key} --store {store}"),
        format!("region merge {key} shop/tenants/a/"),
        format!("region scatter {key}"),
        format!("region split --region {key}"),
        format!("operator cancel --region {key}"),
    ] {
        cluster.assert_refused(&command, "choose the kind with --raw or --txn");
    }
    let ids = [raw_route, encoded_route].map(|route| route(cluster, key.as_bytes()).0);
    let found = cluster.json(&format!("region find {key}"));
    assert!(
        found["id"] == ids[0] && found["also"]["id"] == ids[1],
        "{found}"
    );
    let notes = cluster.json(&format!("explain region {key}"))["notes"].to_string();
    assert!(
        ids.iter()
            .all(|id| notes.contains(&format!("region {id} is"))),
        "{notes}"
    );
    cluster.assert_refused("region find key --keyspace other", "there is no keyspace");
}

fn a_split_and_a_rule_share_their_bounds(cluster: &Cluster) {
    cluster.json("rule set --prefix shop/tenants/b/");
    cluster.poll_until(&["rule", "list"], |it| it.contains(r#""is_met": true"#));
    let listed = cluster.json("region list");
    let of_tenant = texts(&listed, "start_key")
        .into_iter()
        .filter(|it| it.starts_with("shop/"));
    let of_tenant = Vec::from_iter(of_tenant.filter(|it| it.contains("ants/b/")));
    assert_eq!(of_tenant, ["shop/tenants/b/", r"shop/ten\xffants/b/"]);
    assert_eq!(
        cluster.json("region split shop/tenants/b0"),
        json!({ "skipped": 1 })
    );
    cluster.json("rule remove --prefix shop/tenants/b/");
}

fn a_flag_makes_digits_a_key(cluster: &Cluster) {
    let id = raw_route(cluster, b"shop/tenants/c/").0;
    let of_key = raw_route(cluster, id.to_string().as_bytes()).0;
    assert_ne!(id, of_key);
    assert_eq!(cluster.json(&format!("region show {id}"))["id"], id);
    assert_eq!(
        cluster.json(&format!("region show --raw {id}"))["id"],
        of_key
    );
    assert_eq!(
        cluster.json(&format!("region unpin --raw {id}"))["released"],
        json!([])
    );
    let line = format!(
        "region move --raw {id} --to {} --no-pin",
        cluster.stores()[0]
    );
    assert_eq!(cluster.json(&line)["regions"][0]["id"], of_key);
    // The two spaces enclose an empty argument.
    cluster.assert_refused("region split  --wait", "the key is empty");
}

fn notes_name_what_a_command_leaves_alone(cluster: &Cluster) {
    let notes = |line: &str| {
        let output = cluster.ctl(&Vec::from_iter(line.split(' ')));
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy_owned(output.stderr)
    };
    let store = cluster.stores().remove(0);
    let moved = notes(&format!(
        "region move --txn shop/tenants/ --to {store} --no-pin"
    ));
    assert!(moved.contains("further regions"), "{moved}");

    // A key inside a region does not release its pin, even if that names a store.
    cluster.json(&format!("region move --txn shop/tenants/a/ --to {store}"));
    let id = encoded_route(cluster, b"shop/tenants/a/");
    let hint = notes("region unpin --txn shop/tenants/a/order/");
    assert!(hint.contains(&format!("`region unpin {id}`")), "{hint}");
    let end = notes("region unpin --prefix shop/tenants/b/");
    assert!(end.contains("shop/tenants/b0, stays pinned"), "{end}");

    notes("txn put tenant/one/k1 value --keyspace DEFAULT");
    let began = Instant::now();
    while !notes("region find tenant/one/").contains("--txn --keyspace DEFAULT") {
        assert!(began.elapsed() < TIME_LIMIT, "no hint at the keyspace");
        pause_between_polls();
    }
}

fn pins_keep_splits_until_they_are_released(cluster: &Cluster) {
    cluster.json("region split --no-pin --wait t/1 t/3");
    cluster.ctl_ok(&["region", "split", "--wait", "t/2", "t/4"]);
    let pinned = || {
        let rows = cluster.json("region list --pinned --prefix t/");
        // The region before the first key of the prefix is listed too.
        let mut starts = texts(&rows, "start_key");
        starts.retain(|it| it.starts_with("t/"));
        Vec::from_iter(starts.into_iter().map(str::to_owned))
    };
    assert_eq!(pinned(), ["t/2", "t/4"]);
    // A key inside a region does not release the split at another key.
    assert_eq!(cluster.json("region unpin t/2/x")["released"], json!([]));
    assert_eq!(cluster.json("region split t/3"), json!({ "skipped": 1 }));
    assert_eq!(
        texts(&cluster.json("region unpin t/2")["released"], "start_key"),
        ["t/2"]
    );
    assert_eq!(pinned(), ["t/3", "t/4"]);

    cluster.json("config set split_merge_interval_ms 0");
    let starts = |text: &str| text.matches(r#""start_key": "t/"#).count();
    cluster.poll_until(&["region", "list"], |it| starts(it) == 2);
    assert_eq!(pinned(), ["t/3", "t/4"]);
    assert_eq!(
        items(&cluster.json("region unpin --prefix t/")["released"]).len(),
        2
    );
    cluster.poll_until(&["region", "list"], |it| starts(it) == 0);
    assert!(cluster.json("region merge t/1 t/4")["operator"].is_null());
}
