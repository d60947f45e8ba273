//! Behaviour that depends on time, chance or the stored format, and so cannot be compared with Redis.

use std::collections::BTreeSet;

use super::*;

fn distinct(reply: &str) -> BTreeSet<String> {
    reply.split_whitespace().map(str::to_owned).collect()
}

#[test]
fn expired_fields_are_hidden_and_a_fully_expired_hash_is_removed() {
    let mut store = Store::new(64);
    store.say("HSET h a 1 b 2 c 3; HPEXPIRE h 10 FIELDS 1 a; HPEXPIRE h 20 FIELDS 1 b");
    store.memory.now.0 += 10;
    assert_eq!(
        store.say("HLEN h; HGETALL h; HPTTL h FIELDS 3 a b c"),
        ":2 b 2 c 3 :-2 :10 :-1"
    );
    assert_eq!(distinct(&store.say("HRANDFIELD h -50")), distinct("b c"));
    assert_eq!(
        store.say("HINCRBY h a 5; HKEYS h; HDEL h a c"),
        ":5 b c a :2"
    );
    store.memory.now.0 += 10;
    assert_eq!(store.say("EXISTS h"), ":0");
    for number in 0..40 {
        store.say(&format!(
            "HSET h live v {number} v; HPEXPIRE h 1 FIELDS 1 {number}"
        ));
    }
    store.memory.now.0 += 1;
    assert_eq!(
        store.say("HRANDFIELD h 5; HDEL h live; EXISTS h"),
        "live :1 :0"
    );
}

#[test]
fn only_stored_expiries_that_a_unit_reads_limit_its_validity() {
    let mut store = Store::new(64);
    store.say("HSET h a 1 b 2 c 3; HPEXPIRE h 10 FIELDS 1 a; HPEXPIRE h 20 FIELDS 1 b");
    store.memory.now.0 += 15;
    let (past, future) = (Some(PlacementTime(1_010)), Some(PlacementTime(1_020)));
    for (commands, expected) in [
        ("HGET h c", (None, None)),
        ("HGET h a", (past, None)),
        ("HGET h b", (None, future)),
        ("HLEN h", (past, future)),
        ("HPEXPIRE h 1 FIELDS 1 c; HGET h c; HLEN h", (past, future)),
    ] {
        let mut workspace = store.workspace();
        store.run_in(&mut workspace, &unit(commands));
        let changes = workspace.finish();
        assert_eq!(
            (changes.valid_from, changes.valid_until),
            expected,
            "{commands}"
        );
    }
}

#[test]
fn a_scan_returns_each_continuously_present_element_once() {
    for (add, element, scan, remove) in [
        ("SADD k", "m#", "SSCAN", "SREM"),
        ("HSET k", "m# v", "HSCAN", "HDEL"),
        ("ZADD k", "1 m#", "ZSCAN", "ZREM"),
    ] {
        let (mut store, mut cursor, mut seen) = (Store::new(64), "0".to_owned(), BTreeSet::new());
        store.fill(add, element, 300);
        for page in 1..=30 {
            let reply = store.say(&format!("{scan} k {cursor}"));
            for member in reply.split(' ').filter(|word| word.starts_with('m')) {
                assert!(seen.insert(member.to_owned()));
                if seen.len() % 3 > 0 {
                    store.say(&format!("{remove} k {member}"));
                }
            }
            cursor = reply.split(' ').next().expect("a cursor").to_owned();
            assert_eq!((seen.len(), cursor == "0"), (10 * page, page == 30));
        }
    }
}

#[test]
fn members_with_colliding_hashes_are_distinct_and_share_a_page() {
    let mut store = Store::new(64);
    assert_eq!(store.say("SADD k 22533359 9517755"), ":2");
    assert_eq!(
        distinct(&store.say("SSCAN k 85638121101922 COUNT 1")),
        distinct("0 22533359 9517755")
    );
    assert_eq!(store.say("SREM k 22533359; SMEMBERS k"), ":1 9517755");
}

#[test]
fn random_choices_reach_every_element() {
    let mut store = Store::new(64);
    store.fill("SADD k", "#", 12);
    let all = store.say("SMEMBERS k");
    assert_eq!(all, "0 1 2 3 4 5 6 7 8 9 10 11");
    assert_eq!(distinct(&store.say("SRANDMEMBER k 11")).len(), 11);
    for commands in [
        "SRANDMEMBER k -300",
        "SRANDMEMBER k 99",
        "SPOP k 7; SPOP k; SPOP k 9",
    ] {
        assert_eq!(distinct(&store.say(commands)), distinct(&all));
    }
}

#[test]
fn stream_ids_follow_the_clock_and_approximate_trims_remove_hundreds() {
    let mut store = Store::new(64);
    assert_eq!(
        store.say("TIME; XADD x * f v; XADD x * f v"),
        "1 0 1000-0 1000-1"
    );
    store.say("XGROUP CREATE x g 0; XREADGROUP GROUP g c COUNT 1 STREAMS x >");
    store.memory.now.0 += 7;
    assert_eq!(
        store.say("XCLAIM x g d 8 1000; XPENDING x g - + 9"),
        "1000-0 c :7 :1"
    );
    assert_eq!(
        store.say("XCLAIM x g d 7 1000; XPENDING x g - + 9"),
        "1000-0 f v 1000-0 d :0 :2"
    );
    store.say(&"XADD x * f v; ".repeat(348));
    assert_eq!(
        store.say(
            "XTRIM x MAXLEN ~ 251; XTRIM x MAXLEN ~ 9 LIMIT 150; XTRIM x MAXLEN ~ 9; \
         XTRIM x MAXLEN ~ 0"
        ),
        ":0 :100 :200 :50"
    );
}

/// Existing data must stay readable, so a different digest calls for a new format byte.
#[test]
fn the_stored_format_is_stable() {
    let mut store = Store::new(64);
    for number in 0..20 {
        let commands = "RPUSH l #; SADD s #; ZADD z -1.5 #; HSET h # #; HEXPIRE h 9 FIELDS 1 #; XADD x * f #; \
         XGROUP CREATE x g 0; XREADGROUP GROUP g # STREAMS x >";
        store.memory.reads = number as u64;
        store.say(&commands.replace('#', &"ab".repeat(number)));
    }
    let heads = store.memory.values.values().map(|head| head.encode());
    let records: Vec<Bytes> = heads.chain(store.memory.pages.into_values()).collect();
    assert_eq!(
        xxhash_rust::xxh3::xxh3_64(&records.concat()),
        11_357_135_681_998_080_087
    );
}
