//! Damaged records and extreme arguments. `TINYKV_TYPES_MUTATIONS` sets the number of cases.

use std::assert_matches;

use super::*;
use crate::random::Random;
use crate::verify::{VerifyError, verify};

const KEY: Bytes = Bytes::from_static(b"k");

/// For each type: commands that add element `#`, and commands that use the collection.
const TYPES: [(&str, &str); 5] = [
    (
        "RPUSH k # a-value-that-is-long-enough-#",
        "LRANGE k 0 -1; LPUSH k v; LSET k 7 v; LREM k 0 3; LTRIM k 5 -5; RPOP k 9; \
         LPOS k 4 RANK -1 COUNT 2 MAXLEN 50; SORT k ALPHA LIMIT 1 5; BLMPOP 1 1 k LEFT COUNT 2",
    ),
    (
        "SADD k # a-member-that-is-long-enough-#",
        "SMEMBERS k; SADD k v; SPOP k 9; SSCAN k 1 COUNT 5; SINTERSTORE k k k; \
         SRANDMEMBER k -3; SINTERCARD 1 k LIMIT 3",
    ),
    (
        "HSET k # # f# a-value-that-is-long-enough; HPEXPIRE k 1# FIELDS 1 #",
        "HGETALL k; HLEN k; HSET k 3 v; HDEL k 1 9 f1; HRANDFIELD k 9 WITHVALUES; \
         HEXPIRE k 5 FIELDS 1 f2; HTTL k FIELDS 1 9; HSCAN k 1; HINCRBY k 9 1",
    ),
    (
        "ZADD k # # 1 a-member-that-is-long-enough-#",
        "ZRANGE k 0 -1 REV; ZADD k 5 3; ZREVRANK k 7; ZPOPMAX k 3; ZREMRANGEBYSCORE k 1 5; \
         ZLEXCOUNT k [3 +; ZUNION 2 k k; ZREM k 2; ZRANGEBYSCORE k 1 9 LIMIT 1 2; \
         GEOADD k 1 1 3; GEOHASH k 3; GEORADIUSBYMEMBER k 3 9 km COUNT 3 STOREDIST k; \
         GEOSEARCH k FROMLONLAT -180 -85 BYBOX 99 99 km WITHCOORD; \
         ZREMRANGEBYRANK k 1 -2",
    ),
    (
        "XADD k 1# f #; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >",
        "XINFO STREAM k FULL COUNT 3; XADD k MINID ~ 15 LIMIT 0 * f v; XDEL k 13; \
         XREADGROUP GROUP g c STREAMS k 0; XAUTOCLAIM k g d 0 0 COUNT 3; XPENDING k g; \
         XGROUP DELCONSUMER k g c; XGROUP DESTROY k g; XTRIM k MAXLEN 2; \
         XCLAIM k g d 0 12 IDLE 1 RETRYCOUNT 1; XGROUP SETID k g 0 ENTRIESREAD 1; \
         XREADGROUP GROUP g c BLOCK 1 STREAMS k >; XSETID k 999 ENTRIESADDED 99",
    ),
];

const STRING: (&str, &str) = (
    "APPEND k #",
    "GETRANGE k 1 2; SETRANGE k 1 v; BITCOUNT k 1 2 BIT; BITPOS k 0 1 2; \
         BITFIELD k INCRBY i64 1 1 SET u63 1 1; SET k 1 EX 1; DECRBY k 1; PEXPIREAT k 9999; \
         EXPIRE k 1; TTL k; INCRBYFLOAT k 1; MOVE k 1",
);

fn cases() -> u64 {
    std::env::var("TINYKV_TYPES_MUTATIONS").map_or(400, |text| text.parse().expect("a number"))
}

fn filled(add: &str, page_bytes: usize) -> Store {
    let mut store = Store::new(page_bytes);
    for number in 0..12 {
        store.say(&add.replace('#', &number.to_string()));
    }
    store.memory.now.0 += 15;
    store
}

fn mutate(record: &mut Bytes, random: &mut Random) {
    let (mut bytes, at) = (record.to_vec(), random.below(record.len() as u64) as usize);
    match random.below(6) {
        0 => bytes.truncate(at),
        1 => drop(bytes.splice(at..at, [0xff; 9])),
        2 => bytes[at] = random.below(30) as u8,
        _ => bytes[at] ^= 1 << random.below(8),
    }
    *record = bytes.into();
}

#[test]
fn corruption_never_panics_and_verify_detects_it_if_commands_do() {
    for (add, uses) in TYPES {
        let (wholes, mut stops) = (
            [64, PAGE_BYTES].map(|page_bytes| filled(add, page_bytes)),
            0,
        );
        for seed in 0..cases() {
            let (mut store, mut random) = (wholes[seed as usize % 2].clone(), Random::new(seed));
            let Memory { values, pages, .. } = &mut store.memory;
            let index = random.below(pages.len() as u64 * 3 / 2 + 1) as usize;
            let head = &mut values.get_mut(&KEY).expect("a head").payload;
            mutate(pages.values_mut().nth(index).unwrap_or(head), &mut random);
            let verdict = verify(&mut store.memory, &KEY);
            for command in uses.split("; ").chain(["RENAME k other", "DUMP k"]) {
                let mut workspace = store.workspace();
                if let Err(stop) = store.run_in(&mut workspace, &unit(command)).result {
                    assert_eq!(
                        (stop, verdict.is_err()),
                        (Stop::Damaged(KEY), true),
                        "seed {seed}: {command}"
                    );
                    stops += 1;
                }
                workspace.finish();
            }
        }
        assert!(stops > cases());
    }
}

#[test]
fn a_damaged_payload_with_a_valid_checksum_gives_a_valid_key_or_changes_nothing() {
    for (add, uses) in TYPES.into_iter().chain([STRING]) {
        let mut whole = filled(add, 64);
        let payload = whole.dump("k");
        for seed in 0..cases() / 2 {
            let (mut store, mut body) = (whole.clone(), payload.slice(..payload.len() - 10));
            mutate(&mut body, &mut Random::new(seed));
            let reply = store.restore("k", crate::rdb::payload::seal(body.into(), 12));
            if reply.expect("it runs") == "+OK" {
                assert!(verify(&mut store.memory, &KEY).is_ok(), "seed {seed}");
                store.say(&format!("DUMP k; {uses}"));
            } else {
                assert_eq!(store.memory.writes, whole.memory.writes, "seed {seed}");
            }
        }
    }
}

#[test]
fn verify_finds_every_missing_page() {
    for (add, _) in TYPES {
        let whole = filled(add, 64).memory;
        for page in whole.pages.keys() {
            let mut memory = whole.clone();
            memory.pages.remove(page);
            assert_eq!(verify(&mut memory, &KEY), Err(VerifyError::Pages));
        }
    }
}

#[test]
fn extreme_arguments_leave_trees_valid_and_errors_write_nothing() {
    let extremes = [
        "",
        "0",
        "-1",
        "9223372036854775807",
        "-9223372036854775808",
        "-9223372036854775807",
        "4294967295",
        "1e308",
        "18446744073709551615-18446744073709551615",
    ];
    for (add, uses) in TYPES.into_iter().chain([STRING]) {
        let (whole, commands) = (filled(add, 64), unit(uses).commands);
        for seed in 0..cases() / 2 {
            let (mut store, mut random) = (whole.clone(), Random::new(seed));
            for _ in 0..6 {
                let mut words = commands[random.below(commands.len() as u64) as usize].clone();
                for word in &mut words[1..] {
                    if crate::number::parse(word).is_some()
                        && let Some(extreme) = extremes.get(random.below(16) as usize)
                    {
                        *word = Bytes::from(*extreme);
                    }
                }
                let (writes, unit) = (
                    store.memory.writes,
                    Unit {
                        commands: vec![words],
                        ..Unit::default()
                    },
                );
                let has_succeeded = store
                    .run(&unit)
                    .is_ok_and(|result| result.replies[0][0] != b'-');
                assert!(has_succeeded || store.memory.writes == writes, "{unit:?}");
            }
            assert!(verify(&mut store.memory, &KEY).is_ok(), "seed {seed}");
        }
    }
}

#[test]
fn no_command_panics_on_any_argument_count() {
    for spec in commands::all() {
        for count in 0..10 {
            let unit = unit(&format!("{}{}", spec.name, " 2".repeat(count)));
            assert!(
                spec.key_positions(&unit.commands[0])
                    .iter()
                    .all(|at| (1..=count).contains(at))
            );
            assert!(unit.declared_keys().all(|key| key.ends_with(b"2")));
            assert_matches!(
                Store::new(64).run(&unit),
                Ok(_) | Err(Stop::NeedsListing(_))
            );
        }
    }
}
