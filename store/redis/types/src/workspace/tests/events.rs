//! The keyspace events that the comparison with Redis 7.0 does not cover.

use super::*;

/// Runs units on one key in one workspace, and returns the key's events.
fn events(units: &[&str]) -> String {
    let mut store = Store::new(PAGE_BYTES);
    let mut workspace = store.workspace();
    for text in units {
        assert!(store.run_in(&mut workspace, &unit(text)).result.is_ok());
    }
    String::from_utf8_lossy(&workspace.finish().keys[0].1.events).into_owned()
}

#[test]
fn events_of_several_units_are_recorded_in_order() {
    let units = [
        "HSET h f v; HPEXPIRE h 9 FIELDS 1 f",
        "LPUSH h wrong-type",
        "HPERSIST h FIELDS 1 f; HEXPIRE h 0 FIELDS 1 f",
    ];
    assert_eq!(events(&units), "hset hexpire hpersist hdel del");
}

#[test]
fn a_full_event_list_drops_its_oldest_duplicates() {
    let repeats = "RPUSH l x; LPOP l; ".repeat(100) + &"RPUSH l x; ".repeat(100);
    let events = events(&["LPUSH l x; EXPIRE l 9", &repeats, "DEL l"]);
    assert_eq!(
        events.len().div_ceil(8),
        KeyChange::EVENTS_BYTES_MAX.div_ceil(8)
    );
    assert!(
        events.starts_with("lpush expire ") && events.ends_with(" lpop rpush del"),
        "{events}"
    );
}
