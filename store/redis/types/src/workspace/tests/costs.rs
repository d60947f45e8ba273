//! The records, work and memory that commands need.

use std::assert_matches;

use tinykv_keys::VALUE_BYTES_MAX;

use super::*;
use crate::unit::Limit;

/// Returns the size of a large collection. `TINYKV_TYPES_ELEMENTS=1000000` tests the promised size.
fn large() -> u64 {
    std::env::var("TINYKV_TYPES_ELEMENTS").map_or(20_000, |text| text.parse().expect("a number"))
}

/// Returns the share of [`BUDGET`] that corresponds to [`large`], if the whole is for a million.
fn scaled_budget() -> Budget {
    let bytes = BUDGET.memory_bytes * large() as usize / 1_000_000;
    Budget {
        work: BUDGET.work * large() / 1_000_000,
        memory_bytes: bytes,
        written_bytes: bytes,
    }
}

/// Returns the numbers of records that commands read and write.
fn records(store: &mut Store, commands: &str) -> (u64, u64) {
    let (reads, writes) = (store.memory.reads, store.memory.writes);
    store.say(commands);
    (store.memory.reads - reads, store.memory.writes - writes)
}

#[test]
fn record_reads_grow_slowly_with_collection_size() {
    for (add, element, read) in [
        ("ZADD k", "# m#", "ZRANK k m500"),
        ("RPUSH k", "v#", "LINDEX k 500"),
        ("HSET k", "f# v#", "HGET k f500"),
    ] {
        let [few, many] = [1_000, large()].map(|count| {
            let mut store = Store::new(PAGE_BYTES);
            store.fill(add, element, count);
            assert!(store.say(read).ends_with("500"));
            let (reads, _) = records(&mut store, read);
            assert_matches!(records(&mut store, "DEL k"), (1, ..=17));
            reads
        });
        assert!(many <= 3 * few, "{read}: {few} and {many}");
    }
}

#[test]
fn push_and_pop_costs_do_not_grow_with_queue_turnover() {
    let mut store = Store::new(PAGE_BYTES);
    let turn_over = |store: &mut Store, thousands| {
        for _ in 0..thousands {
            store.fill("LPUSH q", "some-job", 1_000);
            store.say("RPOP q 1000");
        }
        let costs = (0..300).map(|_| records(store, "LPUSH q some-job; RPOP q"));
        costs.fold((0, 0), |most, cost| {
            (cost.0.max(most.0), cost.1.max(most.1))
        })
    };
    store.fill("LPUSH q", "some-job", 1_000);
    let (new, old) = (
        turn_over(&mut store, 1),
        turn_over(&mut store, large() / 1_000),
    );
    assert!(old.0 <= new.0 && old.1 <= new.1, "{new:?} and {old:?}");
    assert!(store.memory.pages.len() <= 21);
}

#[test]
fn removed_leaves_are_not_read() {
    let mut store = Store::new(PAGE_BYTES);
    store.fill("RPUSH k", "value-#", 10_000);
    let (reads, writes) = records(&mut store, "LTRIM k 5000 5001");
    assert!(reads < 10 && writes > 200, "{reads} {writes}");
    assert!(store.memory.pages.is_empty());
    store.fill("RPUSH small", "value-#", 500);
    assert_eq!(records(&mut store, "SET small v").0, 1);
    assert!(store.memory.pages.is_empty());
}

#[test]
fn large_replies_fit_the_budget() {
    for (add, read) in [("RPUSH k", "LRANGE k 0 -1"), ("SADD k", "SMEMBERS k")] {
        let mut store = Store::new(PAGE_BYTES);
        store.fill(add, "element-#", large());
        store.budget = scaled_budget();
        assert_eq!(store.say(read).split(' ').count() as u64, large());
    }
}

#[test]
fn large_transactions_fit_the_budget() {
    for command in [
        "SET key:# value EX 9",
        "HSET k f# v",
        "HSET k# f v",
        "LPUSH k #",
        "ZADD k # m#",
        "XADD k * f #",
        "APPEND k 0123456789",
    ] {
        let mut store = Store {
            budget: scaled_budget(),
            ..Store::new(PAGE_BYTES)
        };
        let commands: Vec<String> = (0..large() / 10)
            .map(|number| command.replace('#', &number.to_string()))
            .collect();
        assert!(
            !store.say(&commands.join("; ")).contains("ERR"),
            "{command}"
        );
    }
}

#[test]
fn expensive_commands_stop_at_the_budget() {
    let (mut store, long) = (Store::new(PAGE_BYTES), "a".repeat(2_000));
    store.say(&format!(
        "SADD s {long}{long}; SET t {long}; SETRANGE big 2000000 x"
    ));
    store.budget = Budget {
        work: 1_000_000,
        memory_bytes: 1 << 20,
        written_bytes: 1_000,
    };
    for (command, limit) in [
        ("SRANDMEMBER s -9223372036854775807", Limit::Memory),
        ("SRANDMEMBER s -1000", Limit::Memory),
        ("LCS t t", Limit::Memory),
        ("SETBIT k 60000000 1", Limit::Memory),
        ("GET big", Limit::Memory),
        (&format!("MGET{}", " t".repeat(600)), Limit::Memory),
        (&format!("SSCAN s 0 MATCH *{long}b"), Limit::Work),
        ("COPY s k", Limit::Written),
    ] {
        assert_eq!(
            store.run(&unit(command)),
            Err(Stop::Exceeded(limit)),
            "{command}"
        );
    }
    assert!(
        store
            .say("TYPE big; TTL big; LLEN big; SET big v")
            .ends_with("+OK")
    );
}

#[test]
fn a_union_is_charged_for_finding_each_member_in_its_result() {
    let mut store = Store::new(PAGE_BYTES);
    store.fill("SADD s", "member-#", 4_096);
    // A difference with a missing key visits the same members, and builds no map.
    store.budget.work = 4_096 * 1_100;
    assert_matches!(store.run(&unit("SDIFF s missing")), Ok(_));
    for union in ["SUNION s missing", "ZUNIONSTORE z 2 s missing"] {
        assert_eq!(
            store.run(&unit(union)),
            Err(Stop::Exceeded(Limit::Work)),
            "{union}"
        );
    }
}

#[test]
fn a_unit_stops_soon_after_its_caller_has_left() {
    let mut store = Store::new(PAGE_BYTES);
    store.fill("SADD s", "member-#", 1_000);
    let long = unit(&format!("SINTER{}", " s".repeat(100)));
    let [waited_for, abandoned] = [false, true].map(|has_left| {
        let mut workspace = store.workspace();
        let environment = Environment {
            source: &mut store.memory,
            interpreter: &Relay,
            grants: None,
            budget: BUDGET,
        };
        let state = StoreState {
            is_abandoned: Some(&|| has_left),
            ..StoreState::default()
        };
        workspace.run_within(&long, environment, state)
    });
    assert_matches!(waited_for.result, Ok(_));
    assert_eq!(abandoned.result, Err(Stop::Exceeded(Limit::Work)));
    assert!(abandoned.work < waited_for.work / 4, "{}", waited_for.work);
}

#[test]
fn elements_and_records_are_bounded() {
    let (mut store, longest) = (
        Store::new(PAGE_BYTES),
        Bytes::from(vec![b'x'; VALUE_BYTES_MAX]),
    );
    for (command, expected) in [
        ("HSET h # #", ":1"),
        ("ZADD z 1 #", ":1"),
        ("XADD x 1 f #", "$3"),
        ("XADD x 2 # #", "-ERR the element"),
        ("APPEND s #", ":8388608"),
        ("APPEND s x", "-ERR string exceeds"),
    ] {
        let mut unit = unit(command);
        unit.commands[0]
            .iter_mut()
            .filter(|word| *word == "#")
            .for_each(|word| *word = longest.clone());
        assert!(
            store.run(&unit).expect("it runs").replies[0].starts_with(expected.as_bytes()),
            "{command}"
        );
    }
    assert!(
        store
            .memory
            .pages
            .values()
            .all(|page| page.len() <= VALUE_BYTES_MAX + 4096)
    );
}
