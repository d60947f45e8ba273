use tinykv_command::value::PlacementTime;

use super::*;
use crate::memory::{Memory, NoScripts};
use crate::random::Random;
use crate::unit::Unit;
use crate::workspace::PAGE_BYTES;

const KEYS: [&str; 3] = ["a", "b", "c"];

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|it| it.to_owned().into()).collect()
}

fn run(memory: &mut Memory, database: Database, words: Vec<Bytes>) -> Bytes {
    let unit = Unit {
        commands: vec![words],
        database,
        ..Unit::default()
    };
    memory
        .run(&unit, &NoScripts, PAGE_BYTES)
        .expect("no stop")
        .replies
        .remove(0)
}

fn at(ms: u64) -> Memory {
    Memory {
        now: PlacementTime(ms),
        ..Memory::default()
    }
}

fn replay(memory: &mut Memory, line: &str) -> Bytes {
    let replay = Replay {
        wall_ms: memory.now.0,
        has_field_expiry: true,
    };
    run(memory, Database::default(), replay.command(&words(line)))
}

fn is_stale(memory: &mut Memory, key: &str) -> bool {
    run(
        memory,
        state_database(),
        words(&format!("SISMEMBER {STALE_KEYS} \0{key}")),
    ) == ":1\r\n"
}

#[test]
fn only_keys_in_doubt_become_stale() {
    for (lines, expected) in [
        ("SET b 1; INCR b; RPUSH a z; DEL c; HDEL c f", ""),
        ("RENAME a b; COPY b c", ""),
        ("SET b 1 PXAT 5; PEXPIREAT b 5000", "b"),
        ("RPOPLPUSH a b", "b"),
        ("RPUSH b x; RPOPLPUSH b a", "ab"),
        ("SORT a ALPHA STORE c", "c"),
        ("INCR a", "a"),
    ] {
        let memory = &mut at(100);
        run(memory, Database::default(), words("RPUSH a x y"));
        lines
            .split("; ")
            .for_each(|line| drop(replay(memory, line)));
        let stale: String = KEYS.into_iter().filter(|it| is_stale(memory, it)).collect();
        assert_eq!(stale, expected, "{lines}");
    }
}

#[test]
fn only_plain_writes_are_replayed() {
    for line in ["GET a", "nothing", "replay.apply 1 0 SET a b"] {
        assert_eq!(replay(&mut at(100), line), "-ERR syntax error\r\n");
    }
}

/// The source runs at time 10 and the target at 100, so the expiry 50 has passed only on the target.
#[test]
fn a_late_target_differs_only_in_stale_keys() {
    const COMMON: &str =
        "PEXPIREAT K T;PERSIST K;DEL K;RENAME K K;RENAMENX K K;COPY K K;COPY K K REPLACE";
    let families = [
        (
            "SET K 1;SET K 2 PXAT T;SET K 3 XX;SET K 4 KEEPTTL;SET K 5 NX;INCR K;MSETNX K 6 K 7;BITOP OR K K K",
            "GET K",
        ),
        (
            "RPUSH K F F;LPOP K;RPOPLPUSH K K;SORT K ALPHA STORE K",
            "LRANGE K 0 -1",
        ),
        (
            "SADD K F F;SMOVE K K F;SUNIONSTORE K K K;SDIFFSTORE K K K",
            "SMEMBERS K",
        ),
        (
            "HSET K f 1 g 2;HINCRBY K F 1;HSETNX K F 5;HDEL K F;HPEXPIREAT K T FIELDS 1 F;HPERSIST K FIELDS 1 F",
            "HMGET K f g",
        ),
    ];
    for (seed, (writes, read)) in (0..1_000).zip(families.iter().cycle()) {
        let templates = Vec::from_iter(
            [writes, writes, COMMON]
                .into_iter()
                .flat_map(|it| it.split(';')),
        );
        let (mut random, mut source, mut lines) = (Random::new(seed), at(10), Vec::new());
        let mut pick =
            |choices: &[&'static str]| choices[random.below(choices.len() as u64) as usize];
        for key in KEYS {
            run(
                &mut source,
                Database::default(),
                words(&templates[0].replace('K', key)),
            );
        }
        let mut target = Memory {
            now: PlacementTime(100),
            ..source.clone()
        };
        for _ in 0..8 {
            let line = pick(&templates).split(' ').map(|word| match word {
                "K" => pick(&KEYS),
                "F" => pick(&["f", "g"]),
                "T" => pick(&["50", "50", "500"]),
                word => word,
            });
            let (line, before) = (Vec::from_iter(line).join(" "), source.writes);
            run(&mut source, Database::default(), words(&line));
            if source.writes > before {
                replay(&mut target, &line);
                lines.push(line);
            }
        }
        source.now = target.now;
        for key in KEYS {
            let [expected, found] = [&mut source, &mut target].map(|memory| {
                [read, "PEXPIRETIME K"]
                    .map(|it| run(memory, Database::default(), words(&it.replace('K', key))))
            });
            assert!(
                found == expected || is_stale(&mut target, key),
                "{key} after {lines:?}"
            );
        }
    }
}
